//! Builds the batches of a row-level change, as `write::change` describes them: the file and position of a row to
//! delete, whether to insert a row, and that row's columns.

use std::sync::Arc;

use datafusion::arrow::array::{ArrayRef, BooleanArray, RecordBatch, new_null_array};
use datafusion::arrow::compute::filter_record_batch;
use datafusion::arrow::datatypes::{DataType, FieldRef, SchemaRef};
use datafusion::catalog::TableProvider;
use datafusion::logical_expr::Expr;
use datafusion::physical_plan::execute_stream;
use futures::StreamExt;

use crate::error::Result;
use crate::ingest::names::Names;
use crate::ingest::source::Batches;
use crate::ingest::{invalid, shown};
use crate::scan::{FILE_COLUMN, POSITION_COLUMN, TableScan};
use crate::service::Query;
use crate::write;

const CONTROL_COLUMNS: [&str; 3] = [FILE_COLUMN, POSITION_COLUMN, "_insert"];

/// The rows of a table that new ones replace.
pub(super) trait Selection: Send + Sync {
    /// The columns that decide.
    fn columns(&self) -> &[FieldRef];
    /// Conditions that all selected rows meet, by which files are skipped.
    fn filters(&self) -> Vec<Expr>;
    /// Which rows are selected, given their values of those columns.
    fn contains(&self, values: &[ArrayRef]) -> Result<BooleanArray>;
}

/// Deletes the selected rows of `scan`, and inserts `rows`.
pub(super) async fn replace(
    query: &Query,
    scan: TableScan,
    selection: Arc<dyn Selection>,
    rows: Batches,
) -> Result<Batches> {
    let mut projection = Vec::new();
    for column in selection.columns() {
        projection.push(scan.columns().index_of(column.name())?);
    }
    let (deciding, all) = (projection.len(), scan.columns().fields().len());
    projection.sort_unstable();
    projection.extend([all, all + 1]);
    let (scan, session, filters) = (scan.with_row_ids(), query.session(), selection.filters());
    let plan = scan.scan(&session, Some(&projection), &filters, None).await?;
    let deletes = execute_stream(plan, session.task_ctx())?.map(move |batch| -> Result<_> {
        let batch = batch?;
        let selected = selection.contains(&values(&batch, selection.columns())?)?;
        let places = filter_record_batch(&batch.project(&[deciding, deciding + 1])?, &selected)?;
        let columns = places.columns().iter().cloned().chain([flags(false, places.num_rows())]);
        Ok(RecordBatch::try_from_iter(CONTROL_COLUMNS.into_iter().zip(columns))?)
    });
    Ok(rows.map(|batch| inserts(&batch?)).chain(deletes).boxed())
}

fn inserts(batch: &RecordBatch) -> Result<RecordBatch> {
    let rows = batch.num_rows();
    let control = [
        new_null_array(&DataType::Utf8, rows),
        new_null_array(&DataType::Int64, rows),
        flags(true, rows),
    ];
    let names = batch.schema_ref().fields().iter().map(|field| field.name().as_str());
    let columns = control.into_iter().chain(batch.columns().iter().cloned());
    Ok(RecordBatch::try_from_iter(CONTROL_COLUMNS.into_iter().chain(names).zip(columns))?)
}

fn flags(value: bool, rows: usize) -> ArrayRef {
    Arc::new(BooleanArray::from(vec![value; rows]))
}

/// The table's column that `name` means.
pub(super) fn column(schema: &SchemaRef, name: &str) -> Result<FieldRef> {
    let index = Names::new(schema.fields()).find(name).map_err(invalid)?;
    Ok(schema.fields()[index].clone())
}

/// The values of some columns, as the table stores them.
pub(super) fn values(batch: &RecordBatch, columns: &[FieldRef]) -> Result<Vec<ArrayRef>> {
    let of = |column: &FieldRef| match batch.column_by_name(column.name()) {
        Some(array) => write::cast(array, column.data_type(), column.name()),
        None => Err(invalid(format!(
            "the rows lack the column {}, which decides what they replace",
            shown(column.name())
        ))),
    };
    columns.iter().map(of).collect()
}
