//! A node that computes the rows of one of DataFusion's operators with another algorithm. It has that operator's
//! inputs, schema, order and partitioning, so it can take its place in a finished plan.

use std::fmt;
use std::sync::Arc;

use datafusion::arrow::array::RecordBatch;
use datafusion::common::tree_node::TreeNodeRecursion;
use datafusion::error::{DataFusionError, Result};
use datafusion::execution::memory_pool::{MemoryConsumer, MemoryReservation};
use datafusion::execution::{SendableRecordBatchStream, TaskContext, TryEmitter, async_try_stream};
use datafusion::physical_plan::coop::make_cooperative;
use datafusion::physical_plan::metrics::{
    BaselineMetrics, ExecutionPlanMetricsSet, MetricsSet, SpillMetrics,
};
use datafusion::physical_plan::stream::RecordBatchStreamAdapter;
use datafusion::physical_plan::{
    ChildrenPropertiesMode, DisplayAs, DisplayFormatType, ExecutionPlan, PlanProperties,
    ReplaceChildrenOptions,
};
use futures::TryStreamExt;

use super::{Expression, Plan};

/// Takes the batches that an operator yields.
pub(crate) type Output = TryEmitter<RecordBatch, DataFusionError>;

/// The execution of one partition of an operator with one input.
#[derive(Clone)]
pub(crate) struct Task {
    pub plan: Plan,
    pub partition: usize,
    pub context: Arc<TaskContext>,
    pub metrics: BaselineMetrics,
    pub spills: SpillMetrics,
}

impl Task {
    pub(crate) fn new(
        plan: Plan,
        partition: usize,
        context: Arc<TaskContext>,
        metrics: &ExecutionPlanMetricsSet,
    ) -> Self {
        let spills = SpillMetrics::new(metrics, partition);
        Self { plan, partition, context, metrics: BaselineMetrics::new(metrics, partition), spills }
    }

    pub(crate) fn input(&self) -> Result<SendableRecordBatchStream> {
        self.plan.children()[0].execute(self.partition, Arc::clone(&self.context))
    }

    pub(crate) fn batch_rows(&self) -> usize {
        self.context.session_config().batch_size()
    }

    /// Memory that the operator can give up by spilling. The pool infers its role from `name`.
    pub(crate) fn reservation(&self, name: &str) -> MemoryReservation {
        let consumer = MemoryConsumer::new(format!("{name}[{}]", self.partition));
        consumer.with_can_spill(true).register(self.context.memory_pool())
    }

    /// Counts `work` as the operator's time in `EXPLAIN ANALYZE`.
    pub(crate) fn timed<T>(&self, work: impl FnOnce() -> T) -> T {
        let _timer = self.metrics.elapsed_compute().timer();
        work()
    }

    /// The batches that `run` yields.
    pub(crate) fn stream<F: Future<Output = Result<()>> + Send + 'static>(
        self,
        run: impl FnOnce(Self, Output) -> F + Send + 'static,
    ) -> SendableRecordBatchStream {
        let (schema, metrics) = (self.plan.schema(), self.metrics.clone());
        let batches = async_try_stream(move |output| run(self, output))
            .inspect_ok(move |batch: &RecordBatch| metrics.record_output(batch.num_rows()));
        make_cooperative(Box::pin(RecordBatchStreamAdapter::new(schema, batches)))
    }
}

/// A node that runs `algorithm` in place of `original`, which becomes the plan of its tasks.
pub(crate) fn replace(
    original: Plan,
    name: &'static str,
    algorithm: impl Fn(Task) -> Result<SendableRecordBatchStream> + Send + Sync + 'static,
) -> Plan {
    let metrics = ExecutionPlanMetricsSet::new();
    Arc::new(Replacement { original, name, algorithm: Arc::new(algorithm), metrics })
}

#[derive(Clone)]
struct Replacement {
    original: Plan,
    name: &'static str,
    algorithm: Arc<dyn Fn(Task) -> Result<SendableRecordBatchStream> + Send + Sync>,
    metrics: ExecutionPlanMetricsSet,
}

impl fmt::Debug for Replacement {
    fn fmt(&self, formatter: &mut fmt::Formatter) -> fmt::Result {
        formatter.debug_tuple(self.name).field(&self.original).finish()
    }
}

impl DisplayAs for Replacement {
    fn fmt_as(&self, format: DisplayFormatType, formatter: &mut fmt::Formatter) -> fmt::Result {
        if !matches!(format, DisplayFormatType::TreeRender) {
            write!(formatter, "{} for ", self.name)?;
        }
        self.original.fmt_as(format, formatter)
    }
}

impl ExecutionPlan for Replacement {
    fn name(&self) -> &str {
        self.name
    }

    fn properties(&self) -> &Arc<PlanProperties> {
        self.original.properties()
    }

    fn children(&self) -> Vec<&Plan> {
        self.original.children()
    }

    fn apply_expressions(
        &self,
        visit: &mut dyn FnMut(&Expression) -> Result<TreeNodeRecursion>,
    ) -> Result<TreeNodeRecursion> {
        self.original.apply_expressions(visit)
    }

    fn replace_children(
        self: Arc<Self>,
        children: Vec<Plan>,
        options: ReplaceChildrenOptions,
    ) -> Result<Plan> {
        let original = Arc::clone(&self.original).replace_children(children, options)?;
        let metrics = ExecutionPlanMetricsSet::new();
        Ok(Arc::new(Self { original, metrics, ..Self::clone(&self) }))
    }

    fn with_new_children(self: Arc<Self>, children: Vec<Plan>) -> Result<Plan> {
        let options = ReplaceChildrenOptions::new(ChildrenPropertiesMode::Recompute);
        self.replace_children(children, options)
    }

    fn execute(
        &self,
        partition: usize,
        context: Arc<TaskContext>,
    ) -> Result<SendableRecordBatchStream> {
        (self.algorithm)(Task::new(Arc::clone(&self.original), partition, context, &self.metrics))
    }

    fn metrics(&self) -> Option<MetricsSet> {
        Some(self.metrics.clone_inner())
    }
}
