//! DataFusion turns a subquery into a join only in a filter or a projection. This pass moves those in aggregates,
//! windows and sorts, as in `count(*) FILTER (WHERE id IN (SELECT ...))`, into a projection below them.

use std::sync::Arc;

use datafusion::common::Column;
use datafusion::common::tree_node::{Transformed, TreeNode, TreeNodeRecursion};
use datafusion::error::Result;
use datafusion::logical_expr::{Expr, LogicalPlan, Projection};

use super::conversions::rewrite_expressions;

/// Rewrites a plan and its subqueries.
pub fn apply(plan: LogicalPlan) -> Result<LogicalPlan> {
    let rewritten = plan.transform_up_with_subqueries(|plan| match plan {
        LogicalPlan::Aggregate(_) | LogicalPlan::Window(_) | LogicalPlan::Sort(_) => {
            move_down(plan)
        }
        other => Ok(Transformed::no(other)),
    })?;
    Ok(rewritten.data)
}

fn needs_join(expr: &Expr) -> bool {
    match expr {
        Expr::ScalarSubquery(subquery) => !subquery.outer_ref_columns.is_empty(),
        other => matches!(other, Expr::InSubquery(_) | Expr::Exists(_) | Expr::SetComparison(_)),
    }
}

fn move_down(plan: LogicalPlan) -> Result<Transformed<LogicalPlan>> {
    let mut moved: Vec<Expr> = Vec::new();
    plan.apply_expressions(|expr| {
        expr.apply(|expr| {
            if !needs_join(expr) {
                return Ok(TreeNodeRecursion::Continue);
            }
            if !moved.contains(expr) {
                moved.push(expr.clone());
            }
            Ok(TreeNodeRecursion::Jump)
        })
    })?;
    if moved.is_empty() {
        return Ok(Transformed::no(plan));
    }
    let name = |number: usize| format!("$subquery_{number}");
    let results = plan.schema().columns().into_iter().map(Expr::Column).collect();
    let plan = plan.map_children(|input| {
        let columns = input.schema().columns().into_iter().map(Expr::Column);
        let added = moved.iter().enumerate().map(|(number, expr)| expr.clone().alias(name(number)));
        let projection = Projection::try_new(columns.chain(added).collect(), Arc::new(input))?;
        Ok(Transformed::yes(LogicalPlan::Projection(projection)))
    })?;
    let plan = rewrite_expressions(plan.data, |expr, _| {
        Ok(match moved.iter().position(|subquery| *subquery == expr) {
            Some(number) => Transformed::yes(Expr::Column(Column::new_unqualified(name(number)))),
            None => Transformed::no(expr),
        })
    })?;
    let projection = Projection::try_new(results, Arc::new(plan.data.recompute_schema()?))?;
    Ok(Transformed::yes(LogicalPlan::Projection(projection)))
}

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
