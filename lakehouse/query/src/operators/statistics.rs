//! Totals that come from statistics. If a total has `FILTER`, DataFusion passes over it, and takes the result of a total
//! below it for the result of both.

use datafusion::common::tree_node::TreeNode;
use datafusion::config::ConfigOptions;
use datafusion::error::Result;
use datafusion::physical_optimizer::PhysicalOptimizerRule;
use datafusion::physical_optimizer::aggregate_statistics::AggregateStatistics;
use datafusion::physical_plan::aggregates::AggregateExec;

use super::Plan;

/// Stands in for DataFusion's rule of the same name.
#[derive(Debug)]
pub(crate) struct UnfilteredTotals;

fn is_filtered_total(node: &Plan) -> bool {
    node.downcast_ref::<AggregateExec>().is_some_and(|total| {
        total.group_expr().is_empty() && total.filter_expr().iter().any(Option::is_some)
    })
}

impl PhysicalOptimizerRule for UnfilteredTotals {
    fn optimize(&self, plan: Plan, config: &ConfigOptions) -> Result<Plan> {
        if plan.exists(|node| Ok(is_filtered_total(node)))? {
            return Ok(plan);
        }
        AggregateStatistics::new().optimize(plan, config)
    }

    fn name(&self) -> &str {
        "aggregate_statistics"
    }

    /// A constant is never null, unlike the aggregate that it replaces.
    fn schema_check(&self) -> bool {
        false
    }
}
