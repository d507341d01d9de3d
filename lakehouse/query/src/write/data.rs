//! Writes a stream of rows as data files.
//! Rows for a partitioned table pass through DataFusion's sort, which spills. One file is then open at
//! a time, so memory does not grow with the number of partitions and no partition is split needlessly.

use std::fmt;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use datafusion::arrow::array::{AsArray, RecordBatch, UInt64Array};
use datafusion::arrow::datatypes::{DataType, Field, Schema, SchemaRef, UInt64Type};
use datafusion::error::DataFusionError;
use datafusion::execution::{SendableRecordBatchStream, TaskContext};
use datafusion::physical_expr::expressions::Column;
use datafusion::physical_expr::{LexOrdering, PhysicalSortExpr};
use datafusion::physical_plan::ExecutionPlan;
use datafusion::physical_plan::sorts::sort::SortExec;
use datafusion::physical_plan::stream::RecordBatchStreamAdapter;
use datafusion::physical_plan::streaming::{PartitionStream, StreamingTableExec};
use futures::stream::BoxStream;
use futures::{Stream, StreamExt, TryStreamExt};
use iceberg::spec::Struct;

use super::arrow58;
use super::columns::Columns;
use super::files::{FileSink, NewFiles, Placement};
use super::memory::{Allowance, check_width};
use super::parquet_format::ParquetFormat;
use super::partitions::{PARTITIONS_MAX, Partitions};
use super::uncommitted::Uncommitted;
use crate::error::Result;
use crate::lakehouse::Table;
use crate::service::Query;

/// The sort key is the partition number above the row number, which keeps the order of the input.
const ROW_NUMBER_BITS: u32 = u64::BITS - PARTITIONS_MAX.ilog2();
const KEY_COLUMN: &str = "partition and row";

/// Whether the rows of each partition are adjacent. This affects only the number of files.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Order {
    /// They are adjacent.
    Clustered,
    /// They may not be.
    Arbitrary,
}

/// Writes `rows` under the table's current schema and partition spec.
pub(crate) async fn write_rows(
    query: &Query,
    table: &Table,
    rows: impl Stream<Item = Result<RecordBatch>> + Send + 'static,
    order: Order,
    uncommitted: &mut Uncommitted,
) -> Result<NewFiles> {
    let fields = table.metadata.current_schema().field_id_to_fields().values();
    check_width(query, fields.filter(|field| field.field_type.is_primitive()).count())?;
    let sink = FileSink::new(query, table, ParquetFormat::data(&table.metadata)?, uncommitted)?;
    fill(query, table, rows.boxed(), order, sink).await
}

/// [`write_rows`] for rows that may come from other files of the table, and then have their lineage fields.
pub(crate) async fn move_rows(
    query: &Query,
    table: &Table,
    rows: impl Stream<Item = Result<RecordBatch>> + Send + 'static,
    order: Order,
    uncommitted: &mut Uncommitted,
) -> Result<NewFiles> {
    let format = ParquetFormat::moved_rows(table)?;
    let sink = FileSink::new(query, table, format, uncommitted)?;
    // A `DELETE` has no rows, and must work even if a column's type cannot be written.
    let mut rows = rows.boxed();
    let Some(first) = rows.next().await else { return sink.finish().await };
    let rows = futures::stream::iter([first]).chain(rows).boxed();
    fill(query, table, rows, order, sink).await
}

/// Writes `rows` into `sink`. The rows of each partition keep their order.
pub(super) async fn fill(
    query: &Query,
    table: &Table,
    rows: BoxStream<'static, Result<RecordBatch>>,
    order: Order,
    mut sink: FileSink<'_>,
) -> Result<NewFiles> {
    let spec = table.metadata.default_partition_spec();
    let place = |partition| Placement { spec_id: spec.spec_id(), partition, data_file: None };
    if spec.is_unpartitioned() {
        let placement = place(spec.fields().iter().map(|_| None).collect::<Struct>());
        return fill_partition(rows, &placement, sink).await;
    }
    let mut columns = Columns::new(sink.format().stored.clone());
    let schema = columns.file_schema()?;
    let fitted = schema.clone();
    let rows = rows.map(move |batch| columns.fit(batch?, &fitted)).boxed();
    let partitions = Partitions::new(table.metadata.clone(), Allowance::new(query, "partitions"));
    let partitions = Arc::new(Mutex::new(partitions));
    let mut rows = with_keys(rows, &schema, partitions.clone());
    if order == Order::Arbitrary {
        let key = Arc::new(Column::new(KEY_COLUMN, schema.fields().len()));
        rows = sort(query, rows, [PhysicalSortExpr::new_default(key)].into())?;
    }
    while let Some(mut batch) = rows.try_next().await? {
        let keys = batch.remove_column(schema.fields().len());
        let keys = keys.as_primitive::<UInt64Type>().values();
        let batch = arrow58::convert(&batch)?;
        let mut start = 0;
        for run in keys.chunk_by(|one, next| one >> ROW_NUMBER_BITS == next >> ROW_NUMBER_BITS) {
            let partition = lock(&partitions).value((run[0] >> ROW_NUMBER_BITS) as usize);
            sink.write(&place(partition), &batch.slice(start, run.len())).await?;
            start += run.len();
        }
    }
    sink.finish().await
}

/// Writes `rows`, which all belong to one partition of any spec, into `sink`.
pub(super) async fn fill_partition(
    mut rows: BoxStream<'static, Result<RecordBatch>>,
    placement: &Placement,
    mut sink: FileSink<'_>,
) -> Result<NewFiles> {
    let mut columns = Columns::new(sink.format().stored.clone());
    let schema = columns.file_schema()?;
    while let Some(batch) = rows.try_next().await? {
        sink.write(placement, &arrow58::convert(&columns.fit(batch, &schema)?)?).await?;
    }
    sink.finish().await
}

/// Appends the sort key as the last column.
fn with_keys(
    rows: impl Stream<Item = Result<RecordBatch>> + Send + 'static,
    schema: &Schema,
    partitions: Arc<Mutex<Partitions>>,
) -> SendableRecordBatchStream {
    let key = Arc::new(Field::new(KEY_COLUMN, DataType::UInt64, false));
    let fields: Vec<_> = schema.fields().iter().cloned().chain([key]).collect();
    let schema = Arc::new(Schema::new(fields));
    let (keyed, mut row_numbers) = (schema.clone(), 0u64..);
    let rows = rows.map(move |batch| -> Result<RecordBatch, DataFusionError> {
        let batch = batch?;
        let numbers = lock(&partitions).assign(&batch)?.into_iter().zip(&mut row_numbers);
        let keys = numbers.map(|(partition, row)| (partition as u64) << ROW_NUMBER_BITS | row);
        let mut columns = batch.columns().to_vec();
        columns.push(Arc::new(UInt64Array::from_iter_values(keys.collect::<Vec<_>>())));
        Ok(RecordBatch::try_new(keyed.clone(), columns)?)
    });
    Box::pin(RecordBatchStreamAdapter::new(schema, rows))
}

/// Sorts a stream within the query's memory, and spills the rest.
pub(super) fn sort(
    query: &Query,
    rows: SendableRecordBatchStream,
    keys: LexOrdering,
) -> Result<SendableRecordBatchStream> {
    let schema = rows.schema();
    let source = Arc::new(Once { schema: schema.clone(), rows: Mutex::new(Some(rows)) });
    let input = StreamingTableExec::try_new(schema, vec![source], None, [], false, None)?;
    let sort = SortExec::new(keys, Arc::new(input));
    Ok(sort.execute(0, query.session().task_ctx())?)
}

/// A running stream as the input of a plan that is executed once.
struct Once {
    schema: SchemaRef,
    rows: Mutex<Option<SendableRecordBatchStream>>,
}

impl fmt::Debug for Once {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("rows to write")
    }
}

impl PartitionStream for Once {
    fn schema(&self) -> &SchemaRef {
        &self.schema
    }

    fn execute(&self, _: Arc<TaskContext>) -> SendableRecordBatchStream {
        lock(&self.rows).take().expect("the sort executes its input once")
    }
}

/// Locks state that is shared with a stream. A panic in that stream fails the whole statement.
pub(crate) fn lock<T>(shared: &Mutex<T>) -> MutexGuard<'_, T> {
    shared.lock().unwrap_or_else(PoisonError::into_inner)
}
