//! Applies the `conversions` to a plan, and any other rule to its nodes or their expressions.

use std::sync::Arc;

use datafusion::common::DFSchema;
use datafusion::common::tree_node::{Transformed, TreeNode, TreeNodeRecursion};
use datafusion::error::Result;
use datafusion::logical_expr::expr::WindowFunction;
use datafusion::logical_expr::expr_rewriter::NamePreserver;
use datafusion::logical_expr::utils::merge_schema;
use datafusion::logical_expr::{Expr, LogicalPlan};

use super::materialized;
use crate::sql::builtins::conversions::{rewrite, unify_inputs};

/// Rewrites a plan and its subqueries.
pub(crate) fn apply(plan: LogicalPlan) -> Result<LogicalPlan> {
    let mut is_changed = false;
    let rewritten = materialized::transform_up(plan, |plan| {
        let plan = rewrite_expressions(plan, rewrite)?.transform_data(unify_inputs)?;
        is_changed |= plan.transformed;
        if is_changed { plan.map_data(LogicalPlan::recompute_schema) } else { Ok(plan) }
    })?;
    Ok(rewritten.data)
}

/// Rewrites one node.
pub(crate) type Rule = fn(LogicalPlan) -> Result<Transformed<LogicalPlan>>;

/// Applies each rule in turn to all nodes of a plan and its subqueries, from the leaves up.
pub(crate) fn each_node(plan: LogicalPlan, rules: &[Rule]) -> Result<LogicalPlan> {
    rules.iter().try_fold(plan, |plan, rule| Ok(plan.transform_up_with_subqueries(rule)?.data))
}

/// Applies `rule` to the expressions of one node, from the leaves up, and keeps the node's column names.
pub(crate) fn rewrite_expressions(
    plan: LogicalPlan,
    rule: impl Fn(Expr, &DFSchema) -> Result<Transformed<Expr>>,
) -> Result<Transformed<LogicalPlan>> {
    // Merging the schemas of a join is costly, and one that is written with a comma has no expressions.
    if plan.apply_expressions(|_| Ok(TreeNodeRecursion::Stop))? != TreeNodeRecursion::Stop {
        return Ok(Transformed::no(plan));
    }
    let schema = match plan.inputs().as_slice() {
        [input] => Arc::clone(input.schema()),
        inputs => Arc::new(merge_schema(inputs)),
    };
    map_named(plan, |expr| expr.transform_up(|expr| rule(expr, &schema)))
}

/// Applies `rule` to each whole expression of one node, or key of a grouping set, and keeps the node's column names.
pub(crate) fn map_named(
    plan: LogicalPlan,
    mut rule: impl FnMut(Expr) -> Result<Transformed<Expr>>,
) -> Result<Transformed<LogicalPlan>> {
    let names = NamePreserver::new(&plan);
    let mut rewrite = |expr: Expr| {
        let original = expr.clone();
        let rewritten = rule(expr)?;
        Ok(match rewritten.transformed {
            true => rewritten.update_data(|expr| names.save(&original).restore(expr)),
            false => rewritten,
        })
    };
    plan.map_expressions(|expr| match expr {
        Expr::GroupingSet(_) => expr.map_children(&mut rewrite),
        _ => rewrite(expr),
    })
}

/// Lets `change` edit the calls of a node, if that is a window.
pub(crate) fn rewrite_windows(
    plan: LogicalPlan,
    change: impl Fn(&mut WindowFunction, &DFSchema),
) -> Result<Transformed<LogicalPlan>> {
    if !matches!(plan, LogicalPlan::Window(_)) {
        return Ok(Transformed::no(plan));
    }
    rewrite_expressions(plan, |mut expr, schema| {
        let Expr::WindowFunction(call) = &mut expr else { return Ok(Transformed::no(expr)) };
        change(call, schema);
        Ok(Transformed::yes(expr))
    })
}
