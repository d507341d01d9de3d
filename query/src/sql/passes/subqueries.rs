//! Searches a plan together with the subqueries in its expressions.
//! DataFusion's `exists` visits only the inputs of each node.

use datafusion::common::tree_node::{TreeNode, TreeNodeRecursion};
use datafusion::error::Result;
use datafusion::logical_expr::{Expr, LogicalPlan};

/// Whether `plan` or any of its subqueries has such a node.
pub fn has_node(plan: &LogicalPlan, is_wanted: &dyn Fn(&LogicalPlan) -> bool) -> Result<bool> {
    Ok(stop_at(plan, is_wanted)? == TreeNodeRecursion::Stop)
}

/// Whether any subquery of `plan` has such a node.
pub fn has_subquery(plan: &LogicalPlan, is_wanted: &dyn Fn(&LogicalPlan) -> bool) -> Result<bool> {
    let outcome = plan.apply(|node| node.apply_subqueries(|it| stop_at(it, is_wanted)));
    Ok(outcome? == TreeNodeRecursion::Stop)
}

/// Whether one node has such an expression, outside its subqueries.
pub fn has_expression(node: &LogicalPlan, is_wanted: &dyn Fn(&Expr) -> bool) -> bool {
    let outcome = node.apply_expressions(|expr| expr.apply(|part| Ok(stop_if(is_wanted(part)))));
    !matches!(outcome, Ok(TreeNodeRecursion::Continue))
}

/// The size of `plan` with its subqueries, or a number above `limit`.
pub fn count_nodes(plan: &LogicalPlan, limit: usize) -> Result<usize> {
    let mut nodes = 0;
    plan.apply_with_subqueries(|_| {
        nodes += 1;
        Ok(stop_if(nodes > limit))
    })?;
    Ok(nodes)
}

fn stop_if(is_found: bool) -> TreeNodeRecursion {
    if is_found { TreeNodeRecursion::Stop } else { TreeNodeRecursion::Continue }
}

fn stop_at(
    plan: &LogicalPlan,
    is_wanted: &dyn Fn(&LogicalPlan) -> bool,
) -> Result<TreeNodeRecursion> {
    plan.apply_with_subqueries(|node| Ok(stop_if(is_wanted(node))))
}
