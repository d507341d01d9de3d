//! Keeps filters above an aggregation that has a row even if its input has none. DataFusion moves a condition without
//! columns below it, as in `HAVING (SELECT ...) < 4`, which then removes the input instead of the total.

use datafusion::common::tree_node::Transformed;
use datafusion::error::Result;
use datafusion::logical_expr::{Expr, LogicalPlan};
use datafusion::optimizer::push_down_filter::PushDownFilter;
use datafusion::optimizer::{ApplyOrder, OptimizerConfig, OptimizerRule};

/// Stands in for DataFusion's rule of the same name.
#[derive(Debug)]
pub(super) struct FiltersAboveTotals;

impl OptimizerRule for FiltersAboveTotals {
    fn name(&self) -> &str {
        "push_down_filter"
    }

    fn apply_order(&self) -> Option<ApplyOrder> {
        Some(ApplyOrder::TopDown)
    }

    fn rewrite(
        &self,
        plan: LogicalPlan,
        config: &dyn OptimizerConfig,
    ) -> Result<Transformed<LogicalPlan>> {
        let mut below = &plan;
        while let LogicalPlan::Filter(filter) = below {
            below = &filter.input;
        }
        match below {
            LogicalPlan::Aggregate(it)
                if matches!(it.group_expr[..], [] | [Expr::GroupingSet(_)]) =>
            {
                Ok(Transformed::no(plan))
            }
            _ => PushDownFilter::new().rewrite(plan, config),
        }
    }
}
