//! Reads a manifest list of any format version. A field that version 1 lacks gets the specification's default.

use iceberg::spec::{ByteBuf, FieldSummary, ManifestContentType, ManifestFile, Snapshot};
use nilas_iceberg::manifest::{Value, read_records};

use super::record::{Decoded, Record, boolean, bytes, integer, text};
use super::unreadable;
use crate::error::Result;

/// The manifests of one snapshot.
pub(crate) struct ManifestList(Vec<ManifestFile>);

impl ManifestList {
    /// In the order of the file.
    pub(crate) fn entries(&self) -> &[ManifestFile] {
        &self.0
    }

    /// The list of `snapshot`, and its heap size.
    pub(in crate::lakehouse) fn parse(bytes: &[u8], snapshot: &Snapshot) -> Result<(Self, usize)> {
        let mut files = Vec::new();
        read_records(snapshot.manifest_list(), bytes, &mut |fields| {
            files.push(manifest_file(Record(fields), snapshot)?);
            Ok(())
        })
        .map_err(unreadable)?;
        files.shrink_to_fit();
        let heap_bytes = files.iter().map(heap_bytes).sum();
        Ok((Self(files), heap_bytes))
    }
}

fn manifest_file(record: Record<'_>, snapshot: &Snapshot) -> Decoded<ManifestFile> {
    let content = |value| ManifestContentType::try_from(integer::<i32>(value)?).ok();
    let added_snapshot_id = record.optional((503, "added_snapshot_id"), integer)?;
    Ok(ManifestFile {
        manifest_path: record.required((500, "manifest_path"), text)?.to_owned(),
        manifest_length: record.required((501, "manifest_length"), integer)?,
        partition_spec_id: record.required((502, "partition_spec_id"), integer)?,
        content: record.optional((517, "content"), content)?.unwrap_or_default(),
        sequence_number: record.optional((515, "sequence_number"), integer)?.unwrap_or(0),
        min_sequence_number: record.optional((516, "min_sequence_number"), integer)?.unwrap_or(0),
        added_snapshot_id: added_snapshot_id.unwrap_or(snapshot.snapshot_id()),
        added_files_count: record.count((504, "added_files_count"))?,
        existing_files_count: record.count((505, "existing_files_count"))?,
        deleted_files_count: record.count((506, "deleted_files_count"))?,
        added_rows_count: record.count((512, "added_rows_count"))?,
        existing_rows_count: record.count((513, "existing_rows_count"))?,
        deleted_rows_count: record.count((514, "deleted_rows_count"))?,
        partitions: record.list((507, "partitions"), summary)?,
        key_metadata: record.optional((519, "key_metadata"), bytes)?.map(<[u8]>::to_vec),
        first_row_id: record.count((520, "first_row_id"))?,
    })
}

fn summary(value: &Value<'_>) -> Option<FieldSummary> {
    let record = Record::of(value)?;
    let bound = |key| Some(record.optional(key, bytes).ok()?.map(ByteBuf::from));
    Some(FieldSummary {
        contains_null: record.optional((509, "contains_null"), boolean).ok()?.unwrap_or(true),
        contains_nan: record.optional((518, "contains_nan"), boolean).ok()?,
        lower_bound: bound((510, "lower_bound"))?,
        upper_bound: bound((511, "upper_bound"))?,
    })
}

fn heap_bytes(file: &ManifestFile) -> usize {
    let summaries = file.partitions.iter().flatten().map(|summary| {
        let bounds = summary.lower_bound.iter().chain(&summary.upper_bound);
        size_of_val(summary) + bounds.map(|bound| bound.len()).sum::<usize>()
    });
    size_of_val(file) + file.manifest_path.len() + summaries.sum::<usize>()
}
