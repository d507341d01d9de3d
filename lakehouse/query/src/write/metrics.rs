//! The column sizes, counts and bounds of a manifest entry, from the footer of its file.
//! `iceberg`'s own writer skips a row group whose bounds were shortened, which makes the file's bounds wrong.

use arrow_array_58::ArrayRef;
use arrow_array_58::cast::AsArray;
use arrow_array_58::types::{Float32Type, Float64Type};
use iceberg::spec::{
    DataContentType, DataFileBuilder, Datum, PrimitiveType, StructType, TableMetadata, Type,
};
use nilas_base::HashMap;
use parquet_58::basic::Type as Physical;
use parquet_58::file::metadata::{ColumnChunkMetaData, ParquetMetaData};

use super::parquet_format::ParquetFormat;

/// Adds the NaNs of each floating-point column to `counts`. Parquet's bounds leave them out.
pub(crate) fn count_nans(
    schema: &StructType,
    columns: &[ArrayRef],
    counts: &mut HashMap<i32, u64>,
) {
    for (field, column) in schema.fields().iter().zip(columns) {
        let nans = match &*field.field_type {
            Type::Primitive(PrimitiveType::Float) => {
                column.as_primitive::<Float32Type>().iter().flatten().filter(|v| v.is_nan()).count()
            }
            Type::Primitive(PrimitiveType::Double) => {
                column.as_primitive::<Float64Type>().iter().flatten().filter(|v| v.is_nan()).count()
            }
            Type::Struct(inner) => {
                count_nans(inner, column.as_struct().columns(), counts);
                continue;
            }
            _ => continue,
        };
        *counts.entry(field.id).or_default() += nans as u64;
    }
}

/// A manifest entry with the metrics of a finished file.
pub(crate) fn describe(
    footer: &ParquetMetaData,
    format: &ParquetFormat,
    table: &TableMetadata,
) -> DataFileBuilder {
    let (mut sizes, mut values, mut nulls) = (Vec::new(), Vec::new(), Vec::new());
    let (mut lower, mut upper) = (Vec::new(), Vec::new());
    for (index, column) in footer.file_metadata().schema_descr().columns().iter().enumerate() {
        let info = column.self_type().get_basic_info();
        let Some(field) = info.has_id().then(|| format.schema.field_by_id(info.id())).flatten()
        else {
            continue;
        };
        let chunks: Vec<_> = footer.row_groups().iter().map(|group| group.column(index)).collect();
        sizes.push((field.id, chunks.iter().map(|chunk| chunk.compressed_size() as u64).sum()));
        // Counts within lists and maps are not counts of rows.
        if column.max_rep_level() > 0 {
            continue;
        }
        values.push((field.id, chunks.iter().map(|chunk| chunk.num_values() as u64).sum()));
        let null_count: Option<u64> = chunks.iter().map(|chunk| null_count(chunk)).sum();
        nulls.extend(null_count.map(|count| (field.id, count)));
        let primitive = field.field_type.as_primitive_type();
        let primitive = primitive.filter(|_| wants_bounds(format, table, field.id));
        if let Some((least, greatest)) = primitive.and_then(|primitive| bounds(&chunks, primitive))
        {
            lower.push((field.id, least));
            upper.push((field.id, greatest));
        }
    }
    let mut entry = DataFileBuilder::default();
    entry
        .record_count(footer.file_metadata().num_rows() as u64)
        .split_offsets(footer.row_groups().iter().map(|group| group.file_offset()).collect())
        .column_sizes(sizes.into_iter().collect())
        .value_counts(values.into_iter().collect())
        .null_value_counts(nulls.into_iter().collect())
        .lower_bounds(lower.into_iter().collect())
        .upper_bounds(upper.into_iter().collect());
    if let Some(id) = format.sort_order_id {
        entry.sort_order_id(id);
    }
    entry
}

/// Owners turn bounds off to keep a column's values out of the metadata.
fn wants_bounds(format: &ParquetFormat, table: &TableMetadata, id: i32) -> bool {
    let mode = |suffix: &str| table.properties().get(&format!("write.metadata.metrics.{suffix}"));
    let own = format.schema.name_by_field_id(id).and_then(|name| mode(&format!("column.{name}")));
    let mode = own.or_else(|| mode("default")).map(|mode| mode.to_ascii_lowercase());
    format.content != DataContentType::Data || !matches!(mode.as_deref(), Some("none" | "counts"))
}

fn null_count(chunk: &ColumnChunkMetaData) -> Option<u64> {
    chunk.statistics()?.null_count_opt()
}

/// The bounds of a column, or none if a row group has values but no bounds.
fn bounds(chunks: &[&ColumnChunkMetaData], primitive: &PrimitiveType) -> Option<(Datum, Datum)> {
    let mut bounds: Option<(Datum, Datum)> = None;
    for chunk in chunks.iter().filter(|chunk| null_count(chunk) != Some(chunk.num_values() as u64))
    {
        let statistics = chunk.statistics()?;
        let least = datum(statistics.min_bytes_opt()?, chunk.column_type(), primitive)?;
        let greatest = datum(statistics.max_bytes_opt()?, chunk.column_type(), primitive)?;
        bounds = Some(match bounds {
            None => (least, greatest),
            Some((lower, upper)) => (
                if least < lower { least } else { lower },
                if greatest > upper { greatest } else { upper },
            ),
        });
    }
    bounds
}

/// Parquet and Iceberg encode bounds alike, except that Iceberg's decimals are always big-endian.
fn datum(bytes: &[u8], physical: Physical, primitive: &PrimitiveType) -> Option<Datum> {
    let mut bytes = bytes.to_vec();
    if let (PrimitiveType::Decimal { .. }, Physical::INT32 | Physical::INT64) =
        (primitive, physical)
    {
        bytes.reverse();
    }
    Datum::try_from_bytes(&bytes, primitive.clone()).ok().filter(|datum| !datum.is_nan())
}
