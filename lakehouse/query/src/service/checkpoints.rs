//! Ends a query that has exceeded a memory limit as soon as any of its operators passes on a batch.
//! DataFusion yields only after many batches, which may be gigabytes later.

use std::any::Any;
use std::fmt;
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::sync::Arc;
use std::task::Poll;

use datafusion::common::Statistics;
use datafusion::common::tree_node::{Transformed, TreeNode, TreeNodeRecursion};
use datafusion::config::ConfigOptions;
use datafusion::error::Result;
use datafusion::execution::{SendableRecordBatchStream, TaskContext};
use datafusion::physical_expr::PhysicalExpr;
use datafusion::physical_optimizer::PhysicalOptimizerRule;
use datafusion::physical_plan::execution_plan::InvariantLevel;
use datafusion::physical_plan::metrics::MetricsSet;
use datafusion::physical_plan::stream::RecordBatchStreamAdapter;
use datafusion::physical_plan::{
    ChildStats, ChildrenPropertiesMode, DisplayAs, DisplayFormatType, ExecutionPlan,
    PlanProperties, ReplaceChildrenOptions, StatisticsArgs,
};
use futures::{StreamExt, stream};

use crate::error::QueryError;
use crate::memory;

type Plan = Arc<dyn ExecutionPlan>;

/// The last rule of the physical optimiser.
#[derive(Debug)]
pub(super) struct AddCheckpoints;

impl PhysicalOptimizerRule for AddCheckpoints {
    fn optimize(&self, plan: Plan, _: &ConfigOptions) -> Result<Plan> {
        Ok(plan.transform_up(|node| Ok(Transformed::yes(checked(node))))?.data)
    }

    fn name(&self) -> &str {
        "add_checkpoints"
    }

    fn schema_check(&self) -> bool {
        true
    }
}

/// Stands in for its operator, so that plans and their metrics look as they would without it.
#[derive(Debug)]
struct Checkpoint(Plan);

fn checked(operator: Plan) -> Plan {
    Arc::new(Checkpoint(operator))
}

impl DisplayAs for Checkpoint {
    fn fmt_as(&self, format: DisplayFormatType, formatter: &mut fmt::Formatter) -> fmt::Result {
        self.0.fmt_as(format, formatter)
    }
}

impl ExecutionPlan for Checkpoint {
    fn execute(
        &self,
        partition: usize,
        context: Arc<TaskContext>,
    ) -> Result<SendableRecordBatchStream> {
        let mut batches = self.0.execute(partition, context)?;
        let schema = batches.schema();
        let checked = stream::poll_fn(move |context| {
            // An error ends the query, so nothing sees the operator's state after a panic.
            match catch_unwind(AssertUnwindSafe(|| batches.poll_next_unpin(context))) {
                Ok(next) => next.map(|next| {
                    next.map(|batch| memory::check().map_or_else(|it| Err(it.into()), |()| batch))
                }),
                Err(panic) => match QueryError::behind_panic(&*panic) {
                    Some(error) => Poll::Ready(Some(Err(error.into()))),
                    None => resume_unwind(panic),
                },
            }
        });
        Ok(Box::pin(RecordBatchStreamAdapter::new(schema, checked)))
    }

    fn name(&self) -> &str {
        self.0.name()
    }

    fn downcast_delegate(&self) -> Option<&dyn ExecutionPlan> {
        Some(&*self.0)
    }

    fn properties(&self) -> &Arc<PlanProperties> {
        self.0.properties()
    }

    fn check_invariants(&self, level: InvariantLevel) -> Result<()> {
        self.0.check_invariants(level)
    }

    fn dynamic_expressions_produced(&self) -> Vec<Arc<dyn PhysicalExpr>> {
        self.0.dynamic_expressions_produced()
    }

    fn children(&self) -> Vec<&Plan> {
        self.0.children()
    }

    fn apply_expressions(
        &self,
        visit: &mut dyn FnMut(&Arc<dyn PhysicalExpr>) -> Result<TreeNodeRecursion>,
    ) -> Result<TreeNodeRecursion> {
        self.0.apply_expressions(visit)
    }

    fn replace_children(
        self: Arc<Self>,
        children: Vec<Plan>,
        options: ReplaceChildrenOptions,
    ) -> Result<Plan> {
        Arc::clone(&self.0).replace_children(children, options).map(checked)
    }

    fn with_new_children(self: Arc<Self>, children: Vec<Plan>) -> Result<Plan> {
        let options = ReplaceChildrenOptions::new(ChildrenPropertiesMode::Recompute);
        self.replace_children(children, options)
    }

    fn reset_state(self: Arc<Self>) -> Result<Plan> {
        Arc::clone(&self.0).reset_state().map(checked)
    }

    fn with_new_state(&self, state: Arc<dyn Any + Send + Sync>) -> Option<Plan> {
        self.0.with_new_state(state).map(checked)
    }

    fn metrics(&self) -> Option<MetricsSet> {
        self.0.metrics()
    }

    fn child_stats_requests(&self, partition: Option<usize>) -> Vec<ChildStats> {
        self.0.child_stats_requests(partition)
    }

    fn statistics_from_inputs(
        &self,
        inputs: &[Arc<Statistics>],
        args: &StatisticsArgs,
    ) -> Result<Arc<Statistics>> {
        self.0.statistics_from_inputs(inputs, args)
    }

    fn fetch(&self) -> Option<usize> {
        self.0.fetch()
    }
}
