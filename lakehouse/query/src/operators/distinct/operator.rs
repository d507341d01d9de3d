//! The plan node that marks rows. Its partitions share their sets of values, and none waits for another:
//! the last one to reach the end of its input yields the values that were spilled.

use std::fmt;
use std::sync::{Arc, Mutex};

use datafusion::common::internal_err;
use datafusion::common::tree_node::TreeNodeRecursion;
use datafusion::error::Result;
use datafusion::execution::{SendableRecordBatchStream, TaskContext};
use datafusion::physical_expr::EquivalenceProperties;
use datafusion::physical_plan::metrics::{ExecutionPlanMetricsSet, MetricsSet};
use datafusion::physical_plan::{
    DisplayAs, DisplayFormatType, ExecutionPlan, ExecutionPlanProperties, Partitioning,
    PlanProperties, apply_expression_roots,
};
use futures::TryStreamExt;

use super::marks::Layout;
use super::seen::{Seen, Unreported, lock};
use crate::operators::replacement::{Output, Task};
use crate::operators::{Expression, Plan};

/// The set of each mark that has a value.
type Sets = Arc<Vec<Option<Seen>>>;

#[derive(Clone)]
pub(crate) struct MarkDistinctExec {
    input: Plan,
    layout: Arc<Layout>,
    properties: Arc<PlanProperties>,
    /// A reference to the sets for each partition that has not started. Empty until the first one does.
    unstarted: Arc<Mutex<Vec<Option<Sets>>>>,
    metrics: ExecutionPlanMetricsSet,
}

impl MarkDistinctExec {
    pub(crate) fn new(input: Plan, layout: Arc<Layout>) -> Self {
        let properties = Arc::new(PlanProperties::new(
            EquivalenceProperties::new(Arc::clone(&layout.schema)),
            Partitioning::UnknownPartitioning(input.output_partitioning().partition_count()),
            input.pipeline_behavior(),
            input.boundedness(),
        ));
        let metrics = ExecutionPlanMetricsSet::new();
        Self { input, layout, properties, unstarted: Arc::default(), metrics }
    }

    fn take_sets(&self, task: &Task) -> Result<Sets> {
        let mut unstarted = lock(&self.unstarted);
        if unstarted.iter().all(Option::is_none) {
            let sets = Arc::new(self.layout.new_sets(task)?);
            *unstarted = vec![Some(sets); self.input.output_partitioning().partition_count()];
        }
        match unstarted[task.partition].take() {
            Some(sets) => Ok(sets),
            None => internal_err!("a partition of MarkDistinctExec was started twice"),
        }
    }
}

async fn run(
    task: Task,
    layout: Arc<Layout>,
    sets: Sets,
    mut input: SendableRecordBatchStream,
    mut output: Output,
) -> Result<()> {
    while let Some(batch) = input.try_next().await? {
        for keys in layout.keys_of(&batch)? {
            output.emit(task.timed(|| layout.mark(&task, &batch, &keys, &sets))?).await;
        }
    }
    drop(input);
    let Some(sets) = Arc::into_inner(sets) else { return Ok(()) };
    // All sets release their memory before the first file is read.
    let mut files = Vec::new();
    for (mark, seen) in sets.into_iter().enumerate() {
        let Some(seen) = seen else { continue };
        files.extend(seen.files(&task)?.into_iter().map(|file| (mark, file)));
    }
    for (mark, file) in files {
        let mut unreported = Unreported::read(&task, file).await?;
        while let Some(pairs) = unreported.next_pairs().await? {
            output.emit(layout.late_rows(mark, &pairs)?).await;
        }
    }
    for total in layout.grand_totals()? {
        output.emit(total).await;
    }
    Ok(())
}

impl fmt::Debug for MarkDistinctExec {
    fn fmt(&self, formatter: &mut fmt::Formatter) -> fmt::Result {
        formatter.debug_tuple(self.name()).field(&self.layout).field(&self.input).finish()
    }
}

impl DisplayAs for MarkDistinctExec {
    fn fmt_as(&self, _: DisplayFormatType, formatter: &mut fmt::Formatter) -> fmt::Result {
        let values = self.layout.marks.iter().filter_map(|mark| mark.value.as_ref());
        let values: Vec<_> = values.map(ToString::to_string).collect();
        write!(formatter, "{}: values=[{}]", self.name(), values.join(", "))
    }
}

impl ExecutionPlan for MarkDistinctExec {
    fn name(&self) -> &str {
        "MarkDistinctExec"
    }

    fn properties(&self) -> &Arc<PlanProperties> {
        &self.properties
    }

    fn children(&self) -> Vec<&Plan> {
        vec![&self.input]
    }

    fn apply_expressions(
        &self,
        visit: &mut dyn FnMut(&Expression) -> Result<TreeNodeRecursion>,
    ) -> Result<TreeNodeRecursion> {
        let keys = self.layout.group_by.expr().iter().map(|(key, _)| key);
        let marks = self.layout.marks.iter().flat_map(|it| it.value.iter().chain(&it.filter));
        apply_expression_roots(keys.chain(marks), visit)
    }

    fn with_new_children(self: Arc<Self>, mut children: Vec<Plan>) -> Result<Plan> {
        Ok(Arc::new(Self::new(children.remove(0), Arc::clone(&self.layout))))
    }

    fn execute(
        &self,
        partition: usize,
        context: Arc<TaskContext>,
    ) -> Result<SendableRecordBatchStream> {
        let task = Task::new(Arc::new(self.clone()), partition, context, &self.metrics);
        let (layout, sets, input) =
            (Arc::clone(&self.layout), self.take_sets(&task)?, task.input()?);
        Ok(task.stream(move |task, output| run(task, layout, sets, input, output)))
    }

    fn metrics(&self) -> Option<MetricsSet> {
        Some(self.metrics.clone_inner())
    }
}
