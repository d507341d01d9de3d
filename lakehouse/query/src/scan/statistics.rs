//! Statistics from manifest entries: estimates for ordering joins, and bounds for dynamic filters.

use datafusion::arrow::datatypes::{DataType, Schema};
use datafusion::common::stats::Precision;
use datafusion::common::{ColumnStatistics, ScalarValue, Statistics};
use iceberg::spec::{DataFile, NestedField, NestedFieldRef};

use super::plan::FileTask;
use super::pruning::bounds;
use super::schema::primitive_value;

/// The assumed size of a string, or of another value of variable width.
const VARIABLE_VALUE_BYTES: usize = 32;

/// The likely size of a value in memory.
pub(crate) fn value_bytes(data_type: &DataType) -> usize {
    data_type.primitive_width().unwrap_or(VARIABLE_VALUE_BYTES)
}

/// Estimates for the `projection` of `columns`, whose first ones are `fields`.
/// Only a row count without deletes is exact. A range must still cover every row, because a filter
/// concludes even from an inexact one that a column is constant or that no row passes.
pub(super) fn of_scan(
    tasks: &[FileTask],
    fields: &[NestedFieldRef],
    columns: &Schema,
    projection: &[usize],
) -> Statistics {
    let files = || tasks.iter().map(|task| task.data.entry.data_file());
    let rows =
        files().fold(0_usize, |rows, file| rows.saturating_add(file.record_count() as usize));
    let mut statistics = Statistics::new_unknown(columns);
    let mut total_bytes = 0_usize;
    for &index in projection {
        let data_type = columns.field(index).data_type();
        let bytes = rows.saturating_mul(value_bytes(data_type));
        total_bytes = total_bytes.saturating_add(bytes);
        let column = &mut statistics.column_statistics[index];
        column.byte_size = Precision::Inexact(bytes);
        let Some(field) = fields.get(index) else { continue };
        let nulls: Option<u64> = files().map(|file| null_count(file, field)).sum();
        column.null_count =
            nulls.map_or(Precision::Absent, |nulls| Precision::Inexact(nulls as usize));
        // DataFusion estimates selectivity and distinct values from numeric ranges only.
        if data_type.is_primitive() {
            let with_values =
                files().filter(|file| null_count(file, field) != Some(file.record_count()));
            let ranges: Option<Vec<_>> =
                with_values.map(|file| range(file, field, data_type)).collect();
            let widest = ranges.into_iter().flatten().reduce(|(min, max), (lower, upper)| {
                (if lower < min { lower } else { min }, if upper > max { upper } else { max })
            });
            if let Some((min, max)) = widest {
                column.min_value = Precision::Inexact(min);
                column.max_value = Precision::Inexact(max);
            }
        }
    }
    let has_deletes = tasks.iter().any(|task| !task.deletes.is_empty());
    statistics.num_rows =
        if has_deletes { Precision::Inexact(rows) } else { Precision::Exact(rows) };
    statistics.total_byte_size = Precision::Inexact(total_bytes);
    statistics
}

/// Bounds of the `selected` columns, for pruning only: they are marked exact even if truncated.
pub(super) fn of_file(
    file: &DataFile,
    fields: &[NestedFieldRef],
    columns: &Schema,
    selected: impl Iterator<Item = usize>,
) -> Statistics {
    let mut statistics = Statistics::new_unknown(columns);
    statistics.num_rows = Precision::Exact(file.record_count() as usize);
    for index in selected.filter(|&index| index < fields.len()) {
        if let Some((min, max)) = range(file, &fields[index], columns.field(index).data_type()) {
            statistics.column_statistics[index] = ColumnStatistics {
                min_value: Precision::Exact(min),
                max_value: Precision::Exact(max),
                null_count: null_count(file, &fields[index])
                    .map_or(Precision::Absent, |nulls| Precision::Exact(nulls as usize)),
                ..ColumnStatistics::new_unknown()
            };
        }
    }
    statistics
}

fn null_count(file: &DataFile, field: &NestedField) -> Option<u64> {
    file.null_value_counts().get(&field.id).map(|nulls| file.record_count().min(*nulls))
}

/// Floats have none because of NaN, and UUIDs because writers order them differently.
fn range(
    file: &DataFile,
    field: &NestedField,
    data_type: &DataType,
) -> Option<(ScalarValue, ScalarValue)> {
    if data_type.is_floating() || matches!(data_type, DataType::FixedSizeBinary(_)) {
        return None;
    }
    let (lower, upper) = bounds(file, field.id, field.field_type.as_primitive_type()?);
    primitive_value(lower?.literal(), data_type).zip(primitive_value(upper?.literal(), data_type))
}
