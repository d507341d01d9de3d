//! A table whose rows a function computes when the plan is executed, so that planning and `EXPLAIN` read nothing.
//! The function runs in its own task: other queries may be waiting for a cache entry that it loads.

use std::fmt;
use std::sync::{Arc, OnceLock};

use datafusion::arrow::array::RecordBatch;
use datafusion::arrow::datatypes::SchemaRef;
use datafusion::catalog::{Session, TableProvider};
use datafusion::common::Statistics;
use datafusion::common::runtime::SpawnedTask;
use datafusion::common::stats::Precision;
use datafusion::common::tree_node::TreeNodeRecursion;
use datafusion::error::{DataFusionError, Result as PlanResult};
use datafusion::execution::memory_pool::{MemoryConsumer, MemoryReservation};
use datafusion::execution::{SendableRecordBatchStream, TaskContext};
use datafusion::logical_expr::{Expr, TableType};
use datafusion::physical_expr::{EquivalenceProperties, PhysicalExpr};
use datafusion::physical_plan::execution_plan::{Boundedness, EmissionType, SchedulingType};
use datafusion::physical_plan::statistics::StatisticsArgs;
use datafusion::physical_plan::stream::RecordBatchStreamAdapter;
use datafusion::physical_plan::{
    DisplayAs, DisplayFormatType, ExecutionPlan, Partitioning, PlanProperties,
};
use futures::future::BoxFuture;
use futures::{FutureExt, TryStreamExt, future, stream};

use crate::error::{QueryError, Result};

/// The rows, and what `EXPLAIN ANALYZE` says about them.
type Computed = BoxFuture<'static, Result<(RecordBatch, String)>>;

/// The result of a table function.
#[derive(Clone)]
pub struct Deferred {
    name: &'static str,
    schema: SchemaRef,
    rows_max: usize,
    compute: Arc<dyn Fn(Vec<usize>) -> Computed + Send + Sync>,
}

impl Deferred {
    /// `compute` gets the indexes of the columns to return. It must hold the query only weakly.
    pub fn new(
        name: &'static str,
        schema: SchemaRef,
        rows_max: usize,
        compute: impl Fn(Vec<usize>) -> Computed + Send + Sync + 'static,
    ) -> Self {
        Self { name, schema, rows_max, compute: Arc::new(compute) }
    }

    fn plan(&self, projection: Option<&[usize]>) -> PlanResult<Arc<dyn ExecutionPlan>> {
        let all = || (0..self.schema.fields().len()).collect();
        let projection: Vec<usize> = projection.map_or_else(all, <[usize]>::to_vec);
        let properties = PlanProperties::new(
            EquivalenceProperties::new(Arc::new(self.schema.project(&projection)?)),
            Partitioning::UnknownPartitioning(1),
            EmissionType::Final,
            Boundedness::Bounded,
        );
        let properties = Arc::new(properties.with_scheduling_type(SchedulingType::Cooperative));
        let (table, note) = (self.clone(), Arc::default());
        Ok(Arc::new(DeferredExec { table, projection, properties, note }))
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

    // Without `#[async_trait]`, for the same reason as in `TableScan`.
    fn scan<'a: 'future, 'b: 'future, 'c: 'future, 'd: 'future, 'future>(
        &'a self,
        _: &'b dyn Session,
        projection: Option<&'c [usize]>,
        _: &'d [Expr],
        _: Option<usize>,
    ) -> BoxFuture<'future, PlanResult<Arc<dyn ExecutionPlan>>> {
        future::ready(self.plan(projection)).boxed()
    }
}

/// Slices of `rows`. Their `memory` is released with the stream.
pub fn in_batches(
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

#[derive(Debug)]
struct DeferredExec {
    table: Deferred,
    projection: Vec<usize>,
    properties: Arc<PlanProperties>,
    note: Arc<OnceLock<String>>,
}

impl DisplayAs for DeferredExec {
    fn fmt_as(&self, _: DisplayFormatType, formatter: &mut fmt::Formatter) -> fmt::Result {
        formatter.write_str(self.table.name)?;
        self.note.get().map_or(Ok(()), |note| write!(formatter, ": {note}"))
    }
}

impl ExecutionPlan for DeferredExec {
    fn name(&self) -> &str {
        self.table.name
    }

    fn properties(&self) -> &Arc<PlanProperties> {
        &self.properties
    }

    fn children(&self) -> Vec<&Arc<dyn ExecutionPlan>> {
        Vec::new()
    }

    fn apply_expressions(
        &self,
        _: &mut dyn FnMut(&Arc<dyn PhysicalExpr>) -> PlanResult<TreeNodeRecursion>,
    ) -> PlanResult<TreeNodeRecursion> {
        Ok(TreeNodeRecursion::Continue)
    }

    fn with_new_children(
        self: Arc<Self>,
        _: Vec<Arc<dyn ExecutionPlan>>,
    ) -> PlanResult<Arc<dyn ExecutionPlan>> {
        Ok(self)
    }

    /// A join then builds its hash table from these rows, and skips the files of the other side that lack their keys.
    fn statistics_from_inputs(
        &self,
        _: &[Arc<Statistics>],
        _: &StatisticsArgs,
    ) -> PlanResult<Arc<Statistics>> {
        let rows = Precision::Inexact(self.table.rows_max);
        Ok(Arc::new(Statistics::new_unknown(&self.schema()).with_num_rows(rows)))
    }

    fn execute(
        &self,
        _: usize,
        context: Arc<TaskContext>,
    ) -> PlanResult<SendableRecordBatchStream> {
        let (work, note) = ((self.table.compute)(self.projection.clone()), Arc::clone(&self.note));
        let memory = MemoryConsumer::new(self.table.name).register(context.memory_pool());
        let batch_rows = context.session_config().batch_size();
        let batches = stream::once(async move {
            let joined = SpawnedTask::spawn(work).await;
            let (rows, text) = joined.map_err(|_| QueryError::panicked())??;
            note.get_or_init(|| text);
            memory.try_grow(rows.get_array_memory_size())?;
            Ok::<_, DataFusionError>(in_batches(rows, batch_rows, memory))
        });
        let rows = RecordBatchStreamAdapter::new(self.schema(), batches.try_flatten());
        Ok(datafusion::physical_plan::coop::make_cooperative(Box::pin(rows)))
    }
}
