//! Searches and rewrites a plan together with the subqueries in its expressions.
//! DataFusion's `exists` visits only the inputs of each node.

use datafusion::catalog::TableProvider;
use datafusion::common::tree_node::{Transformed, TreeNode, TreeNodeRecursion};
use datafusion::datasource::source_as_provider;
use datafusion::error::Result;
use datafusion::logical_expr::{Expr, LogicalPlan};

/// Whether `plan` or any of its subqueries has such a node.
pub(crate) fn has_node(plan: &LogicalPlan, is_wanted: &dyn Fn(&LogicalPlan) -> bool) -> bool {
    has_stopped(plan.apply_with_subqueries(|node| stop_if(is_wanted(node))))
}

/// Whether an expression in `plan` has a subquery.
pub(crate) fn has_subquery(plan: &LogicalPlan) -> bool {
    has_stopped(plan.apply(|node| node.apply_subqueries(|_| stop_if(true))))
}

/// Whether one node has such an expression, outside its subqueries.
pub(crate) fn has_expression(node: &LogicalPlan, is_wanted: &dyn Fn(&Expr) -> bool) -> bool {
    has_stopped(node.apply_expressions(|expr| expr.apply(|part| stop_if(is_wanted(part)))))
}

/// Whether `node` is the scan of such a table.
pub(crate) fn scans<T: TableProvider>(node: &LogicalPlan) -> bool {
    matches!(node, LogicalPlan::TableScan(it) if source_as_provider(&it.source).is_ok_and(|it| it.is::<T>()))
}

/// The size of `plan` with its subqueries, or a number above `limit`.
pub(crate) fn count_nodes(plan: &LogicalPlan, limit: usize) -> usize {
    let mut nodes = 0;
    let _ = plan.apply_with_subqueries(|_| {
        nodes += 1;
        stop_if(nodes > limit)
    });
    nodes
}

/// Shows each node to `visit`, from the root down.
pub(crate) fn for_each_node(plan: &LogicalPlan, visit: &mut dyn FnMut(&LogicalPlan)) {
    let _ = plan.apply_with_subqueries(|node| {
        visit(node);
        Ok(TreeNodeRecursion::Continue)
    });
}

/// Shows each expression and its parts to `visit`, with their node, up to the first error.
pub(crate) fn for_each_expression(
    plan: &LogicalPlan,
    visit: &mut dyn FnMut(&LogicalPlan, &Expr) -> Result<()>,
) -> Result<()> {
    let mut visit =
        |node: &LogicalPlan, part: &Expr| visit(node, part).map(|()| TreeNodeRecursion::Continue);
    plan.apply_with_subqueries(|node| node.apply_expressions(|it| it.apply(|it| visit(node, it))))
        .map(drop)
}

/// Replaces the nodes for which `better` returns another, from the root down.
pub(crate) fn replace_nodes(
    plan: LogicalPlan,
    better: impl Fn(&LogicalPlan) -> Result<Option<LogicalPlan>>,
) -> Result<LogicalPlan> {
    let replaced = plan.transform_down_with_subqueries(|node| {
        Ok(better(&node)?.map_or(Transformed::no(node), Transformed::yes))
    });
    Ok(replaced?.data)
}

fn stop_if(is_found: bool) -> Result<TreeNodeRecursion> {
    Ok(if is_found { TreeNodeRecursion::Stop } else { TreeNodeRecursion::Continue })
}

/// A search cannot fail, since none of its steps does.
fn has_stopped(search: Result<TreeNodeRecursion>) -> bool {
    matches!(search, Ok(TreeNodeRecursion::Stop))
}
