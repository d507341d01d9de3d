//! Reads the footer of a Parquet file, and corrects what some writers get wrong in it.
//! The corrections are those that other readers make, so that the same rows are found.

use std::sync::Arc;

use datafusion::execution::memory_pool::MemoryReservation;
use datafusion::parquet::basic::ConvertedType;
use datafusion::parquet::errors::Result as ParquetResult;
use datafusion::parquet::file::metadata::{
    FileMetaData, ParquetMetaData, ParquetMetaDataReader, RowGroupMetaData,
};
use datafusion::parquet::schema::types::{SchemaDescriptor, Type, TypePtr};
use nilas_base::KIB;

use super::chunks::{damaged, decoded, range_of, read};
use super::dremio;
use crate::error::Result;
use crate::ingest::input::Input;
use crate::ingest::source::too_wide;
use crate::ingest::{COLUMNS_MAX, invalid};

/// The first request for a footer. It covers that of most files.
const TAIL_BYTES: u64 = 16 * KIB;
/// The footer's length and the magic number.
const TRAILER_BYTES: usize = 8;
/// A parsed footer is about this much larger than a stored one.
const EXPANSION: usize = 8;
/// The longest header of a dictionary page.
const DICTIONARY_HEADER_BYTES_MAX: u64 = 100;

/// The footer, whose size is added to `memory`. Call it on a blocking thread.
pub(crate) fn load(input: &Input, memory: &MemoryReservation) -> Result<Arc<ParquetMetaData>> {
    let length = input.length();
    let tail = read(input, length.saturating_sub(TAIL_BYTES)..length)?;
    let footer_bytes = match tail.last_chunk::<TRAILER_BYTES>() {
        Some(&[a, b, c, d, b'P', b'A', b'R', b'1']) => u32::from_le_bytes([a, b, c, d]) as usize,
        Some([.., b'P', b'A', b'R', b'E']) => return Err(invalid("the file is encrypted Parquet")),
        _ => return Err(damaged("it does not end in PAR1")),
    };
    let end = length - TRAILER_BYTES as u64;
    let start = end.checked_sub(footer_bytes as u64);
    let start = start.ok_or_else(|| damaged("its footer is longer than the file"))?;
    memory.try_grow(footer_bytes * EXPANSION)?;
    let bytes = match (tail.len() - TRAILER_BYTES).checked_sub(footer_bytes) {
        Some(within) => tail.slice(within..within + footer_bytes),
        None => read(input, start..end)?,
    };
    let footer = decoded(|| ParquetMetaDataReader::decode_metadata(&bytes)).or_else(|error| {
        let repaired = dremio::without_own_fields(&bytes).ok_or(error)?;
        decoded(|| ParquetMetaDataReader::decode_metadata(&repaired))
    })?;
    if footer.file_metadata().schema_descr().num_columns() > COLUMNS_MAX {
        return Err(too_wide());
    }
    let miscounts = |group: &RowGroupMetaData| {
        group.num_rows() <= 0
            && (group.num_rows() < 0 || group.columns().iter().any(|chunk| chunk.num_values() > 0))
    };
    if footer.row_groups().iter().any(miscounts) {
        return Err(damaged("a row group has values but counts no rows"));
    }
    decoded(|| corrected(footer, start)).map(Arc::new)
}

/// The total of rows is taken from the row groups, since an early Rust writer left it at zero.
fn corrected(footer: ParquetMetaData, footer_start: u64) -> ParquetResult<ParquetMetaData> {
    let file = footer.file_metadata().clone();
    let mut groups = footer.into_builder().take_row_groups();
    for chunk in groups.iter_mut().flat_map(RowGroupMetaData::columns_mut) {
        if chunk.dictionary_page_offset() == Some(0) {
            *chunk = chunk.clone().into_builder().set_dictionary_page_offset(None).build()?;
        }
    }
    if file.created_by().is_some_and(omits_dictionary_headers) {
        include_dictionary_headers(&mut groups, footer_start)?;
    }
    let schema = with_intervals_as_bytes(&file.schema_descr().root_schema_ptr())?;
    let file = FileMetaData::new(
        file.version(),
        groups.iter().map(RowGroupMetaData::num_rows).fold(0, i64::saturating_add),
        file.created_by().map(String::from),
        file.key_value_metadata().cloned(),
        Arc::new(SchemaDescriptor::new(schema)),
        file.column_orders().cloned(),
    );
    Ok(ParquetMetaData::new(file, groups))
}

/// Before 1.2.9, parquet-mr left the header of the dictionary page out of a chunk's size.
fn omits_dictionary_headers(writer: &str) -> bool {
    let versions = ["1.0.", "1.1.", "1.2."];
    let version = writer.strip_prefix("parquet-mr version ");
    writer == "parquet-mr" || version.is_some_and(|it| versions.iter().any(|v| it.starts_with(v)))
}

fn include_dictionary_headers(
    groups: &mut [RowGroupMetaData],
    footer_start: u64,
) -> ParquetResult<()> {
    let mut next_start = footer_start;
    for chunk in groups.iter_mut().flat_map(RowGroupMetaData::columns_mut).rev() {
        let range = range_of(chunk);
        if (1..=DICTIONARY_HEADER_BYTES_MAX).contains(&next_start.saturating_sub(range.end)) {
            let bytes = (next_start - range.start).cast_signed();
            *chunk = chunk.clone().into_builder().set_total_compressed_size(bytes).build()?;
        }
        next_start = range.start;
    }
    Ok(())
}

/// The decoder would drop the months of an interval. PyArrow, too, returns its twelve bytes.
fn with_intervals_as_bytes(node: &TypePtr) -> ParquetResult<TypePtr> {
    let info = node.get_basic_info();
    Ok(match &**node {
        Type::GroupType { fields, .. } => {
            let fields =
                fields.iter().map(with_intervals_as_bytes).collect::<ParquetResult<_>>()?;
            Arc::new(Type::GroupType { basic_info: info.clone(), fields })
        }
        Type::PrimitiveType { physical_type, type_length, .. }
            if info.converted_type() == ConvertedType::INTERVAL =>
        {
            let bytes = Type::primitive_type_builder(info.name(), *physical_type);
            Arc::new(bytes.with_repetition(info.repetition()).with_length(*type_length).build()?)
        }
        Type::PrimitiveType { .. } => node.clone(),
    })
}
