//! Puts the rows of a compaction into the table's sort order, with its transforms, directions and places for nulls.
//! A field that cannot be computed ends the order there, and the new files then do not claim to be sorted.

use std::sync::Arc;

use datafusion::arrow::array::{ArrayRef, BinaryArray, RecordBatch};
use datafusion::arrow::compute::SortOptions;
use datafusion::arrow::datatypes::{Field, Schema};
use datafusion::error::DataFusionError;
use datafusion::physical_expr::expressions::Column;
use datafusion::physical_expr::{LexOrdering, PhysicalSortExpr};
use datafusion::physical_plan::stream::RecordBatchStreamAdapter;
use futures::StreamExt;
use futures::stream::BoxStream;
use iceberg::spec::{
    Literal, NullOrder, PartitionField, PrimitiveLiteral, SortDirection, SortField, Transform,
};

use crate::error::{ErrorKind, Result};
use crate::lakehouse::Table;
use crate::scan::FileTask;
use crate::service::Query;
use crate::write::columns::Columns;
use crate::write::parquet_format::ParquetFormat;
use crate::write::{data, partitions};

const KEY_COLUMN: &str = "sort key";

/// Orders files so that neighbours have similar rows: by the first sort column, and then by age.
pub(super) fn arrange(table: &Table, tasks: &mut [FileTask]) {
    let first = table.metadata.default_sort_order().fields.first();
    tasks.sort_by_cached_key(|task| {
        let bounds = task.data.entry.data_file().lower_bounds();
        let bound = first.and_then(|field| bounds.get(&field.source_id));
        let bound = bound.map(|it| comparable(it.literal()));
        (bound, task.data.sequence_number(), task.location().to_owned())
    });
}

/// Sorts `rows`, and records the order in `format`.
pub(super) fn sorted(
    query: &Query,
    table: &Table,
    rows: BoxStream<'static, Result<RecordBatch>>,
    format: &mut ParquetFormat,
) -> Result<BoxStream<'static, Result<RecordBatch>>> {
    let (order, stored) = (table.metadata.default_sort_order(), format.stored.clone());
    let mut columns = Columns::new(stored.clone());
    let schema = columns.file_schema()?;
    let no_rows = RecordBatch::new_empty(schema.clone());
    let (mut fields, mut expressions) = (schema.fields().to_vec(), Vec::new());
    for field in &order.fields {
        let Ok(values) = key(field, &stored, &no_rows) else { break };
        let descending = field.direction == SortDirection::Descending;
        let options = SortOptions { descending, nulls_first: field.null_order == NullOrder::First };
        expressions
            .push(PhysicalSortExpr::new(Arc::new(Column::new(KEY_COLUMN, fields.len())), options));
        fields.push(Arc::new(Field::new(KEY_COLUMN, values.data_type().clone(), true)));
    }
    let keys = order.fields[..expressions.len()].to_vec();
    let Some(ordering) = LexOrdering::new(expressions) else { return Ok(rows) };
    if keys.len() == order.fields.len() {
        format.sort_order_id = i32::try_from(order.order_id).ok();
    }
    let own: Vec<usize> = (0..schema.fields().len()).collect();
    let keyed = Arc::new(Schema::new(fields));
    let output = keyed.clone();
    let rows = rows.map(move |batch| -> Result<RecordBatch, DataFusionError> {
        let batch = columns.fit(batch?, &schema)?;
        let mut arrays = batch.columns().to_vec();
        for field in &keys {
            arrays.push(key(field, &stored, &batch)?);
        }
        Ok(RecordBatch::try_new(output.clone(), arrays)?)
    });
    let rows = data::sort(query, Box::pin(RecordBatchStreamAdapter::new(keyed, rows)), ordering)?;
    Ok(rows.map(move |batch| -> Result<RecordBatch> { Ok(batch?.project(&own)?) }).boxed())
}

/// The values that `field` compares.
fn key(field: &SortField, schema: &iceberg::spec::Schema, batch: &RecordBatch) -> Result<ArrayRef> {
    let SortField { source_id, transform, .. } = *field;
    let source = partitions::source(schema.as_struct(), batch.columns(), source_id);
    let Some((source, column)) = source.zip(schema.field_by_id(source_id)) else {
        return Err(ErrorKind::Unsupported.error("a column of the sort order is missing"));
    };
    if transform == Transform::Identity {
        return Ok(source.clone());
    }
    let term = PartitionField { source_id, field_id: 0, name: column.name.clone(), transform };
    let values = partitions::transform(&term, source, &transform.result_type(&column.field_type)?)?;
    let values = values.iter().map(|value| match value {
        Some(Literal::Primitive(value)) => Some(comparable(value)),
        _ => None,
    });
    Ok(Arc::new(values.collect::<BinaryArray>()))
}

/// Bytes that compare as the values of one type do.
fn comparable(value: &PrimitiveLiteral) -> Vec<u8> {
    let float = |value: f64| {
        let magnitude = i128::from(value.abs().to_bits());
        if value < 0.0 { -magnitude } else { magnitude }
    };
    let number = match value {
        PrimitiveLiteral::String(text) => return text.as_bytes().to_vec(),
        PrimitiveLiteral::Binary(bytes) => return bytes.clone(),
        PrimitiveLiteral::UInt128(uuid) => return uuid.to_be_bytes().to_vec(),
        PrimitiveLiteral::Boolean(value) => i128::from(*value),
        PrimitiveLiteral::Int(value) => i128::from(*value),
        PrimitiveLiteral::Long(value) => i128::from(*value),
        PrimitiveLiteral::Int128(value) => *value,
        PrimitiveLiteral::Float(value) => float(value.0.into()),
        PrimitiveLiteral::Double(value) => float(value.0),
        _ => 0,
    };
    (number ^ i128::MIN).to_be_bytes().to_vec()
}
