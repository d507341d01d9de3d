//! Searches a plan together with the subqueries in its expressions.
//! DataFusion's `exists` visits only the inputs of each node.

use datafusion::common::tree_node::{TreeNode, TreeNodeRecursion};
use datafusion::error::Result;
use datafusion::logical_expr::LogicalPlan;

/// Whether `plan` or any of its subqueries has such a node.
pub fn has_node(plan: &LogicalPlan, is_wanted: &dyn Fn(&LogicalPlan) -> bool) -> Result<bool> {
    Ok(stop_at(plan, is_wanted)? == TreeNodeRecursion::Stop)
}

/// Whether any subquery of `plan` has such a node.
pub fn has_subquery(plan: &LogicalPlan, is_wanted: &dyn Fn(&LogicalPlan) -> bool) -> Result<bool> {
    let outcome = plan.apply(|node| node.apply_subqueries(|it| stop_at(it, is_wanted)));
    Ok(outcome? == TreeNodeRecursion::Stop)
}

fn stop_at(
    plan: &LogicalPlan,
    is_wanted: &dyn Fn(&LogicalPlan) -> bool,
) -> Result<TreeNodeRecursion> {
    plan.apply_with_subqueries(|node| {
        Ok(if is_wanted(node) { TreeNodeRecursion::Stop } else { TreeNodeRecursion::Continue })
    })
}
