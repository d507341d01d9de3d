//! Our own operators, for the work at which DataFusion's are slow or cannot spill: windows and their sorts, grouping by
//! text or several keys, and `DISTINCT` in aggregates. DataFusion still plans each query, and runs what these do not support.

mod distinct;
mod filter_projection;
mod grouping;
mod keys;
mod replacement;
mod sort;
mod source;
mod spill;
mod statistics;
mod window;

use std::sync::Arc;

use datafusion::common::tree_node::{Transformed, TreeNode};
use datafusion::config::ConfigOptions;
use datafusion::error::Result;
use datafusion::physical_expr::PhysicalExpr;
use datafusion::physical_optimizer::PhysicalOptimizerRule;
use datafusion::physical_optimizer::optimizer::PhysicalOptimizer;
use datafusion::physical_plan::repartition::RepartitionExec;
use datafusion::physical_plan::sorts::sort::SortExec;
use datafusion::physical_plan::{ExecutionPlan, ExecutionPlanProperties, Partitioning};

use self::replacement::replace;
pub(crate) use self::source::{RowSource, SourceExec};
use self::statistics::UnfilteredTotals;

type Plan = Arc<dyn ExecutionPlan>;
type Expression = Arc<dyn PhysicalExpr>;

/// DataFusion's physical optimiser, with the rules that bring in these operators.
pub(crate) fn physical_rules() -> Vec<Arc<dyn PhysicalOptimizerRule + Send + Sync>> {
    let mut rules = PhysicalOptimizer::new().rules;
    for rule in rules.iter_mut().filter(|rule| rule.name() == UnfilteredTotals.name()) {
        *rule = Arc::new(UnfilteredTotals);
    }
    let partitioning = rules.iter().position(|rule| rule.name() == "EnsureRequirements");
    let partitioning = partitioning.expect("DataFusion has a rule that partitions and sorts");
    let mark_distinct =
        Rule { name: "mark_distinct", rewrite: |plan| plan.transform_up(distinct::rewrite) };
    rules.insert(partitioning, Arc::new(mark_distinct));
    let pushdown = rules.iter().rposition(|rule| rule.name() == "ProjectionPushdown");
    let pushdown = pushdown.expect("DataFusion has a rule that moves projections down");
    let rewrite = |plan: Plan| plan.transform_up(filter_projection::separate);
    rules.insert(pushdown, Arc::new(Rule { name: "separate_projections", rewrite }));
    rules.push(Arc::new(Rule { name: "keep_result_order", rewrite: keep_order }));
    let rewrite = |plan: Plan| plan.transform_up(replace_operator);
    rules.push(Arc::new(Rule { name: "replace_operators", rewrite }));
    rules
}

/// DataFusion spreads sorted rows over the cores for the projections and filters above the sort, and never merges them.
fn keep_order(node: Plan) -> Result<Transformed<Plan>> {
    if let Some(spread) = node.downcast_ref::<RepartitionExec>()
        && matches!(spread.partitioning(), Partitioning::RoundRobinBatch(_))
        && spread.input().output_partitioning().partition_count() == 1
        && spread.input().exists(|below| Ok(below.is::<SortExec>()))?
    {
        return Ok(Transformed::yes(keep_order(Arc::clone(spread.input()))?.data));
    }
    // The sides of a join must keep their partitions.
    if node.name().contains("Join") {
        return Ok(Transformed::no(node));
    }
    let mut keeps_order = node.maintains_input_order().into_iter();
    node.map_children(|input| match keeps_order.next() {
        Some(true) => keep_order(input),
        _ => Ok(Transformed::no(input)),
    })
}

fn replace_operator(node: Plan) -> Result<Transformed<Plan>> {
    if grouping::supports(&node) {
        return Ok(Transformed::yes(replace(node, "GroupingExec", grouping::execute)));
    }
    if window::expressions(&node).is_empty() {
        return Ok(Transformed::no(node));
    }
    let sorted = node.map_children(|input| match sort::supports(&input) {
        true => Ok(Transformed::yes(replace(input, "PackedSortExec", sort::execute))),
        false => Ok(Transformed::no(input)),
    })?;
    if !window::supports(&sorted.data) {
        return Ok(sorted);
    }
    Ok(Transformed::yes(replace(sorted.data, "BatchWindowExec", window::execute)))
}

/// Applies a function to the whole plan.
#[derive(Debug)]
struct Rule {
    name: &'static str,
    rewrite: fn(Plan) -> Result<Transformed<Plan>>,
}

impl PhysicalOptimizerRule for Rule {
    fn optimize(&self, plan: Plan, _: &ConfigOptions) -> Result<Plan> {
        Ok((self.rewrite)(plan)?.data)
    }

    fn name(&self) -> &str {
        self.name
    }

    fn schema_check(&self) -> bool {
        true
    }
}
