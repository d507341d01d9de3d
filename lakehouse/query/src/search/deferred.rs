//! A table whose rows a function computes when the plan is executed, so that planning and `EXPLAIN` read nothing.
//! The function runs in its own task: other queries may be waiting for a cache entry that it loads.

use std::fmt;
use std::sync::{Arc, OnceLock, Weak};

use datafusion::arrow::array::RecordBatch;
use datafusion::arrow::datatypes::SchemaRef;
use datafusion::catalog::{Session, TableProvider};
use datafusion::common::runtime::SpawnedTask;
use datafusion::error::{DataFusionError, Result as PlanResult};
use datafusion::execution::memory_pool::{MemoryConsumer, MemoryReservation};
use datafusion::execution::{SendableRecordBatchStream, TaskContext};
use datafusion::logical_expr::{Expr, TableProviderFilterPushDown, TableType};
use datafusion::physical_plan::ExecutionPlan;
use datafusion::physical_plan::execution_plan::EmissionType;
use datafusion::physical_plan::stream::RecordBatchStreamAdapter;
use futures::future::{self, BoxFuture};
use futures::stream::{self, BoxStream};
use futures::{FutureExt, StreamExt, TryStreamExt};

use crate::error::{ErrorKind, QueryError, Result};
use crate::operators::{RowSource, SourceExec};
use crate::service::Query;

/// The rows, and what `EXPLAIN ANALYZE` says about them.
type Computed = BoxFuture<'static, Result<(RecordBatch, String)>>;

/// What a statement needs of the table.
#[derive(Clone)]
pub(crate) struct Wanted {
    /// The indexes of the columns to return.
    pub columns: Vec<usize>,
    /// Rows that fail one of these may be left out.
    pub filters: Vec<Expr>,
}

/// The result of a table function, or a listing.
#[derive(Clone)]
pub(crate) struct Deferred {
    name: &'static str,
    schema: SchemaRef,
    rows_max: usize,
    /// Weak, because a query may own the stream that owns this table.
    query: Weak<Query>,
    compute: Arc<dyn Fn(Arc<Query>, Wanted) -> Computed + Send + Sync>,
}

impl Deferred {
    /// `compute` must not own the query.
    pub(crate) fn new(
        name: &'static str,
        query: &Arc<Query>,
        schema: SchemaRef,
        rows_max: usize,
        compute: impl Fn(Arc<Query>, Wanted) -> Computed + Send + Sync + 'static,
    ) -> Self {
        Self { name, schema, rows_max, query: Arc::downgrade(query), compute: Arc::new(compute) }
    }

    fn plan(
        &self,
        projection: Option<&[usize]>,
        filters: &[Expr],
    ) -> PlanResult<Arc<dyn ExecutionPlan>> {
        let all = || (0..self.schema.fields().len()).collect();
        let columns: Vec<usize> = projection.map_or_else(all, <[usize]>::to_vec);
        let schema = Arc::new(self.schema.project(&columns)?);
        let wanted = Wanted { columns, filters: filters.to_vec() };
        Ok(SourceExec::plan(
            schema,
            DeferredRows { table: self.clone(), wanted, note: Arc::default() },
        ))
    }
}

impl fmt::Debug for Deferred {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(self.name)
    }
}

impl TableProvider for Deferred {
    fn schema(&self) -> SchemaRef {
        Arc::clone(&self.schema)
    }

    fn table_type(&self) -> TableType {
        TableType::Temporary
    }

    fn supports_filters_pushdown(
        &self,
        filters: &[&Expr],
    ) -> PlanResult<Vec<TableProviderFilterPushDown>> {
        Ok(vec![TableProviderFilterPushDown::Inexact; filters.len()])
    }

    // Without `#[async_trait]`, for the same reason as in `TableScan`.
    fn scan<'a: 'future, 'b: 'future, 'c: 'future, 'd: 'future, 'future>(
        &'a self,
        _: &'b dyn Session,
        projection: Option<&'c [usize]>,
        filters: &'d [Expr],
        _: Option<usize>,
    ) -> BoxFuture<'future, PlanResult<Arc<dyn ExecutionPlan>>> {
        future::ready(self.plan(projection, filters)).boxed()
    }
}

/// Slices of `rows`. Their `memory` is released with the stream.
pub(crate) fn in_batches(
    rows: RecordBatch,
    batch_rows: usize,
    memory: MemoryReservation,
) -> SendableRecordBatchStream {
    let schema = rows.schema();
    let slices = (0..rows.num_rows()).step_by(batch_rows).map(move |start| {
        let _until_dropped = &memory;
        Ok(rows.slice(start, batch_rows.min(rows.num_rows() - start)))
    });
    Box::pin(RecordBatchStreamAdapter::new(schema, stream::iter(slices)))
}

struct DeferredRows {
    table: Deferred,
    wanted: Wanted,
    note: Arc<OnceLock<String>>,
}

impl fmt::Display for DeferredRows {
    fn fmt(&self, formatter: &mut fmt::Formatter) -> fmt::Result {
        formatter.write_str(self.table.name)?;
        self.note.get().map_or(Ok(()), |note| write!(formatter, ": {note}"))
    }
}

impl RowSource for DeferredRows {
    fn name(&self) -> &str {
        self.table.name
    }

    fn estimated_rows(&self) -> usize {
        self.table.rows_max
    }

    fn emission(&self) -> EmissionType {
        EmissionType::Final
    }

    fn partitions(&self) -> usize {
        1
    }

    fn rows(&self, _: usize, context: &TaskContext) -> BoxStream<'static, PlanResult<RecordBatch>> {
        let (table, wanted) = (self.table.clone(), self.wanted.clone());
        let note = Arc::clone(&self.note);
        let memory = MemoryConsumer::new(table.name).register(context.memory_pool());
        let batch_rows = context.session_config().batch_size();
        let batches = stream::once(async move {
            let query = table.query.upgrade();
            let query = query.ok_or_else(|| ErrorKind::Cancelled.error("the query has ended"))?;
            let joined = SpawnedTask::spawn((table.compute)(query, wanted)).await;
            let (rows, text) = joined.map_err(|_| QueryError::panicked())??;
            note.get_or_init(|| text);
            memory.try_grow(rows.get_array_memory_size())?;
            Ok::<_, DataFusionError>(in_batches(rows, batch_rows, memory))
        });
        batches.try_flatten().boxed()
    }
}
