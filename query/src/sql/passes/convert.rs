//! Applies the `conversions` to a plan, and any other rule to the expressions of a node.

use std::sync::Arc;

use datafusion::common::DFSchema;
use datafusion::common::tree_node::{Transformed, TreeNode, TreeNodeRecursion};
use datafusion::error::Result;
use datafusion::logical_expr::expr_rewriter::NamePreserver;
use datafusion::logical_expr::utils::merge_schema;
use datafusion::logical_expr::{Expr, LogicalPlan};

use super::materialized;
use crate::sql::builtins::conversions::{rewrite, unify_inputs};

/// Rewrites a plan and its subqueries.
pub fn apply(plan: LogicalPlan) -> Result<LogicalPlan> {
    let mut is_changed = false;
    let rewritten = materialized::transform_up(plan, |plan| {
        let plan = rewrite_expressions(plan, rewrite)?.transform_data(unify_inputs)?;
        is_changed |= plan.transformed;
        if is_changed { plan.map_data(LogicalPlan::recompute_schema) } else { Ok(plan) }
    })?;
    Ok(rewritten.data)
}

/// Applies `rule` to the expressions of one node, from the leaves up, and keeps the node's column names.
pub fn rewrite_expressions(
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
    let names = NamePreserver::new(&plan);
    let rewrite = |expr: Expr| {
        let original = expr.clone();
        let rewritten = expr.transform_up(|expr| rule(expr, &schema))?;
        Ok(match rewritten.transformed {
            true => rewritten.update_data(|expr| names.save(&original).restore(expr)),
            false => rewritten,
        })
    };
    plan.map_expressions(|expr| match expr {
        Expr::GroupingSet(_) => expr.map_children(rewrite),
        _ => rewrite(expr),
    })
}
