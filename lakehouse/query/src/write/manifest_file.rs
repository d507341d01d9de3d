//! Encodes one manifest in the table's format version, and describes it for the manifest list.
//! `iceberg`'s writer refuses valid partition specs, and for others writes schemas that no other reader accepts.

mod partition;
mod schema;

use iceberg::spec::{
    DataContentType, DataFile, Datum, FormatVersion, ManifestContentType, ManifestFile,
    ManifestStatus, PartitionSpec, UNASSIGNED_SEQUENCE_NUMBER,
};
use nilas_iceberg::manifest::{AvroWriter, Encoder};
use serde_json::json;

use self::partition::{Tuples, binary_form};
use self::schema::entry_schema;
use super::manifests::Entry;
use super::random;
use crate::error::{ErrorKind, Result};
use crate::lakehouse::{Table, schemas_newest_first};

/// Version 1 requires a block size, which no reader uses.
const BLOCK_SIZE_BYTES: i64 = 64 << 20;

/// A manifest that the snapshot `snapshot_id` adds. `entries` are all data files or all delete files of `spec`.
pub(crate) fn encode(
    table: &Table,
    spec: &PartitionSpec,
    entries: &[Entry<'_>],
    snapshot_id: i64,
    location: &str,
) -> Result<(ManifestFile, Vec<u8>)> {
    let version = table.format_version;
    let is_data = entries.iter().all(|entry| entry.file().content_type() == DataContentType::Data);
    let content = if is_data { ManifestContentType::Data } else { ManifestContentType::Deletes };
    let partitions: Vec<_> = entries.iter().map(|entry| entry.file().partition()).collect();
    let tuples = Tuples::new(table, spec, &partitions)?;
    let schema = entry_schema(version, &tuples.schema()?);
    let mut writer = AvroWriter::new(&schema, &header(table, spec, &tuples, content), random()?);
    for (index, entry) in entries.iter().enumerate() {
        writer.append(|output| -> Result<()> {
            encode_status(*entry, snapshot_id, version, output)?;
            let file = entry.file();
            if version > FormatVersion::V1 {
                output.long(file.content_type() as i64);
            }
            output.bytes(file.file_path().as_bytes());
            output.bytes(file.file_format().to_string().to_uppercase().as_bytes());
            tuples.encode(index, output)?;
            encode_details(file, version, output);
            Ok(())
        })?;
    }
    let bytes = writer.finish();

    let with = |wanted| entries.iter().filter(move |entry| status(**entry) == wanted);
    let files = |status| Some(with(status).count() as u32);
    let rows = |status| Some(with(status).map(|entry| entry.file().record_count()).sum());
    let sequence_numbers = entries.iter().filter_map(|entry| match entry {
        Entry::Existing(entry) => entry.sequence_number,
        Entry::Added(_, sequence) => *sequence,
        Entry::Deleted(_) => None,
    });
    let file = ManifestFile {
        manifest_path: location.to_owned(),
        manifest_length: bytes.len() as i64,
        partition_spec_id: spec.spec_id(),
        content,
        sequence_number: UNASSIGNED_SEQUENCE_NUMBER,
        min_sequence_number: sequence_numbers.min().unwrap_or(UNASSIGNED_SEQUENCE_NUMBER),
        added_snapshot_id: snapshot_id,
        added_files_count: files(ManifestStatus::Added),
        existing_files_count: files(ManifestStatus::Existing),
        deleted_files_count: files(ManifestStatus::Deleted),
        added_rows_count: rows(ManifestStatus::Added),
        existing_rows_count: rows(ManifestStatus::Existing),
        deleted_rows_count: rows(ManifestStatus::Deleted),
        partitions: tuples.summaries(),
        key_metadata: None,
        first_row_id: None,
    };
    Ok((file, bytes))
}

fn status(entry: Entry<'_>) -> ManifestStatus {
    match entry {
        Entry::Added(..) => ManifestStatus::Added,
        Entry::Existing(_) => ManifestStatus::Existing,
        Entry::Deleted(_) => ManifestStatus::Deleted,
    }
}

/// Some readers bind the spec to the header's schema, so that is one which has the spec's columns.
fn header(
    table: &Table,
    spec: &PartitionSpec,
    tuples: &Tuples,
    content: ManifestContentType,
) -> Vec<(&'static str, String)> {
    let mut schemas = schemas_newest_first(&table.metadata).into_iter();
    let schema = schemas.find(|schema| spec.partition_type(schema).is_ok());
    let schema = schema.unwrap_or(table.metadata.current_schema());
    vec![
        ("schema", json!(**schema).to_string()),
        ("schema-id", schema.schema_id().to_string()),
        ("partition-spec", tuples.header().to_string()),
        ("partition-spec-id", spec.spec_id().to_string()),
        ("format-version", (table.format_version as u8).to_string()),
        ("content", content.to_string()),
    ]
}

/// The fields of an entry before its file. A new file inherits its sequence numbers from the manifest list.
fn encode_status(
    entry: Entry<'_>,
    snapshot_id: i64,
    version: FormatVersion,
    output: &mut Encoder,
) -> Result<()> {
    output.long(status(entry) as i64);
    let snapshot_id = match entry {
        Entry::Existing(old) => old.snapshot_id.unwrap_or(snapshot_id),
        _ => snapshot_id,
    };
    if version == FormatVersion::V1 {
        output.long(snapshot_id);
        return Ok(());
    }
    let (sequence, file_sequence) = match entry {
        Entry::Added(_, sequence) => (sequence, None),
        Entry::Existing(old) | Entry::Deleted(old) => {
            let sequence = old.sequence_number.ok_or_else(|| {
                let path = old.file_path();
                ErrorKind::Internal.error(format!("the entry of {path} has no sequence number"))
            })?;
            // Early writers of version 2 left out the file's own sequence number.
            (Some(sequence), old.file_sequence_number.or(Some(sequence)))
        }
    };
    for number in [Some(snapshot_id), sequence, file_sequence] {
        output.optional(number, Encoder::long);
    }
    Ok(())
}

/// The fields of a file after its partition, in the order of the schema.
fn encode_details(file: &DataFile, version: FormatVersion, output: &mut Encoder) {
    output.long(file.record_count() as i64);
    output.long(file.file_size_in_bytes() as i64);
    if version == FormatVersion::V1 {
        output.long(BLOCK_SIZE_BYTES);
    }
    for counts in [
        file.column_sizes(),
        file.value_counts(),
        file.null_value_counts(),
        file.nan_value_counts(),
    ] {
        encode_map(counts, output, |output, count: &u64| output.long(*count as i64));
    }
    for bounds in [file.lower_bounds(), file.upper_bounds()] {
        encode_map(bounds, output, |output, bound: &Datum| {
            output.bytes(&binary_form(bound.literal()));
        });
    }
    output.optional(file.key_metadata(), Encoder::bytes);
    output.optional(file.split_offsets(), |output, offsets| {
        output.list(offsets, |output, offset| output.long(*offset));
    });
    output.optional(file.sort_order_id().map(i64::from), Encoder::long);
    if version > FormatVersion::V1 {
        output.optional(file.equality_ids(), |output, ids| {
            output.list(&ids, |output, id| output.long((*id).into()));
        });
        output.optional(file.referenced_data_file().as_deref().map(str::as_bytes), Encoder::bytes);
    }
    if version > FormatVersion::V2 {
        for number in [file.first_row_id(), file.content_offset(), file.content_size_in_bytes()] {
            output.optional(number, Encoder::long);
        }
    }
}

fn encode_map<'a, V: 'a>(
    map: impl IntoIterator<Item = (&'a i32, &'a V)>,
    output: &mut Encoder,
    encode_value: impl Fn(&mut Encoder, &V),
) {
    let mut pairs: Vec<_> = map.into_iter().collect();
    pairs.sort_by_key(|(id, _)| **id);
    output.optional(Some(pairs), |output, pairs| {
        output.list(&pairs, |output, (id, value)| {
            output.long((**id).into());
            encode_value(output, value);
        });
    });
}
