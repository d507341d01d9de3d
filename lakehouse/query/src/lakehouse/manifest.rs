//! Reads manifests by field ID, against the table's own partition specs and schemas. The key-value header is not
//! used, because writers leave it out or get it wrong. `iceberg`'s reader trusts it, and matches fields by name.

mod list;
mod partition;
mod record;

use iceberg::spec::{
    DataContentType, DataFile, DataFileBuilder, Datum, Manifest, ManifestContentType,
    ManifestEntry, ManifestFile, ManifestMetadata, ManifestStatus, PartitionSpec, PrimitiveLiteral,
};
use nilas_iceberg::fault::Fault;
use nilas_iceberg::manifest::read_records;

pub(crate) use self::list::ManifestList;
use self::record::{Decoded, Key, Record, bytes, integer, text};
use super::metadata::ParsedMetadata;
use super::schema_history::FieldTypes;
use crate::error::{ErrorKind, QueryError, Result};

/// A manifest keeps a schema alive, with its five lookup tables.
const SCHEMA_BYTES_PER_FIELD: usize = 512;

/// The manifest that `file` describes, with all that its entries inherit from `file`, and its heap size.
pub(super) fn parse(
    bytes: &[u8],
    file: &ManifestFile,
    table: &ParsedMetadata,
) -> Result<(Manifest, usize)> {
    let location = &file.manifest_path;
    let Some(spec) = table.metadata.partition_spec_by_id(file.partition_spec_id) else {
        return Err(damaged(location, "its partition spec is not in the table's metadata"));
    };
    let next_row_id = file.first_row_id.and_then(|id| i64::try_from(id).ok());
    let mut reader = EntryReader { file, spec, types: &table.types, next_row_id };
    let mut entries = Vec::new();
    read_records(location, bytes, &mut |fields| {
        entries.push(reader.entry(Record(fields))?);
        Ok(())
    })
    .map_err(unreadable)?;
    // An Avro file that is cut between two blocks is still valid.
    let counts = [file.added_files_count, file.existing_files_count];
    let live_files: u64 = counts.into_iter().flatten().map(u64::from).sum();
    let live_entries = entries.iter().filter(|entry| entry.is_alive()).count();
    if (bytes.len() as i64) < file.manifest_length && (live_entries as u64) < live_files {
        return Err(damaged(location, "it is shorter than the manifest list says"));
    }
    let schema = table.metadata.current_schema().clone();
    let schema_bytes = schema.field_id_to_name_map().len() * SCHEMA_BYTES_PER_FIELD;
    let heap_bytes = schema_bytes + entries.iter().map(entry_bytes).sum::<usize>();
    let metadata = ManifestMetadata {
        schema_id: schema.schema_id(),
        schema,
        partition_spec: PartitionSpec::clone(spec),
        format_version: table.format_version,
        content: file.content,
    };
    Ok((Manifest::new(metadata, entries), heap_bytes))
}

/// Reads the entries of one manifest, in order.
struct EntryReader<'a> {
    file: &'a ManifestFile,
    spec: &'a PartitionSpec,
    types: &'a FieldTypes,
    /// The first row ID of the next live data file that has none of its own.
    next_row_id: Option<i64>,
}

impl EntryReader<'_> {
    /// Follows "Sequence Number Inheritance" in the Iceberg specification.
    fn entry(&mut self, record: Record<'_>) -> Decoded<ManifestEntry> {
        let status = |value| ManifestStatus::try_from(integer::<i32>(value)?).ok();
        let status = record.required((0, "status"), status)?;
        let is_alive = status != ManifestStatus::Deleted;
        let inherits = status == ManifestStatus::Added || self.file.sequence_number == 0;
        let inherited = inherits.then_some(self.file.sequence_number);
        let sequence_number = record.optional((3, "sequence_number"), integer)?.or(inherited);
        // Without it, nobody can tell which deletes apply.
        if is_alive && sequence_number.is_none() {
            return Err("an existing file has no sequence number".into());
        }
        let snapshot_id = record.optional((1, "snapshot_id"), integer)?;
        let file_sequence_number = record.optional((4, "file_sequence_number"), integer)?;
        Ok(ManifestEntry {
            status,
            snapshot_id: snapshot_id.or(Some(self.file.added_snapshot_id)),
            sequence_number,
            file_sequence_number: file_sequence_number.or(inherited),
            data_file: self.data_file(record.required((2, "data_file"), Record::of)?, is_alive)?,
        })
    }

    fn data_file(&mut self, record: Record<'_>, is_alive: bool) -> Decoded<DataFile> {
        let content = |value| DataContentType::try_from(integer::<i32>(value)?).ok();
        let content = record.optional((134, "content"), content)?.unwrap_or_default();
        let is_data = content == DataContentType::Data;
        if is_data && self.file.content == ManifestContentType::Deletes {
            return Err("it is listed as a manifest of delete files, but has a data file".into());
        }
        let rows: u64 = record.required((103, "record_count"), integer)?;
        let mut first_row_id = record.optional((142, "first_row_id"), integer)?;
        if is_data && is_alive && first_row_id.is_none() {
            first_row_id = self.next_row_id;
            self.next_row_id = first_row_id.and_then(|id| id.checked_add_unsigned(rows));
        }
        let tuple = record.optional((102, "partition"), Record::of)?.unwrap_or(Record(&[]));
        let referenced = record.optional((143, "referenced_data_file"), text)?;
        let mut file = DataFileBuilder::default();
        file.content(content)
            .file_path(record.required((100, "file_path"), text)?.to_owned())
            .file_format(record.required((101, "file_format"), |value| text(value)?.parse().ok())?)
            .partition_spec_id(self.spec.spec_id())
            .partition(partition::partition(tuple.0, self.spec, self.types)?)
            .record_count(rows)
            .file_size_in_bytes(record.count((104, "file_size_in_bytes"))?.unwrap_or(0))
            .column_sizes(counts(record, (108, "column_sizes"))?)
            .value_counts(counts(record, (109, "value_counts"))?)
            .null_value_counts(counts(record, (110, "null_value_counts"))?)
            .nan_value_counts(counts(record, (137, "nan_value_counts"))?)
            .lower_bounds(self.bounds(record, (125, "lower_bounds"))?)
            .upper_bounds(self.bounds(record, (128, "upper_bounds"))?)
            .key_metadata(record.optional((131, "key_metadata"), bytes)?.map(<[u8]>::to_vec))
            .split_offsets(record.list((132, "split_offsets"), integer)?)
            .equality_ids(record.list((135, "equality_ids"), integer)?)
            .first_row_id(first_row_id)
            .referenced_data_file(referenced.map(str::to_owned))
            .content_offset(record.optional((144, "content_offset"), integer)?)
            .content_size_in_bytes(record.optional((145, "content_size_in_bytes"), integer)?);
        if let Some(id) = record.optional((140, "sort_order_id"), integer)? {
            file.sort_order_id(id);
        }
        file.build().map_err(|error| error.to_string())
    }

    fn bounds<M: FromIterator<(i32, Datum)>>(&self, record: Record<'_>, key: Key) -> Decoded<M> {
        let pairs = record.map(key)?.into_iter();
        Ok(pairs
            .filter_map(|(id, value)| Some((id, self.types.bound(id, bytes(value)?)?)))
            .collect())
    }
}

/// A negative count stands for an unknown one.
fn counts<M: FromIterator<(i32, u64)>>(record: Record<'_>, key: Key) -> Decoded<M> {
    let pairs = record.map(key)?.into_iter();
    Ok(pairs.filter_map(|(id, count)| Some((id, integer(count)?))).collect())
}

fn entry_bytes(entry: &ManifestEntry) -> usize {
    let file = entry.data_file();
    let counts = [
        file.column_sizes(),
        file.value_counts(),
        file.null_value_counts(),
        file.nan_value_counts(),
    ];
    let counts = counts.map(|map| map.capacity() * size_of::<(i32, u64)>());
    let bounds = [file.lower_bounds(), file.upper_bounds()].map(|map| {
        let values = map.values().map(|bound| match bound.literal() {
            PrimitiveLiteral::String(text) => text.len(),
            PrimitiveLiteral::Binary(bytes) => bytes.len(),
            _ => 0,
        });
        map.capacity() * size_of::<(i32, Datum)>() + values.sum::<usize>()
    });
    size_of_val(entry)
        + file.file_path().len()
        + size_of_val(file.partition().fields())
        + file.split_offsets().map_or(0, size_of_val)
        + counts.iter().chain(&bounds).sum::<usize>()
}

fn damaged(location: &str, cause: impl std::fmt::Display) -> QueryError {
    ErrorKind::Internal.error(format!("the file {location} cannot be parsed: {cause}"))
}

fn unreadable(fault: Fault) -> QueryError {
    match fault {
        Fault::Damaged { path, what } => damaged(&path, what),
        other => ErrorKind::Unsupported.error(other.to_string()),
    }
}
