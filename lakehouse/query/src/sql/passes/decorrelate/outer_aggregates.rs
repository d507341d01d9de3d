//! An aggregate of only outer columns belongs to the outer query, as in `HAVING EXISTS (... WHERE u.x > max(t.x))`.
//! `syntax` marks it twice with [`OUTER_AGGREGATE`]:
//!
//! - Around the subquery, with the arguments `(subquery, text, aggregate)`, so that the outer query computes it.
//! - In its place, with `((SELECT aggregate), text)`, which has the right type and is allowed in any clause.
//!
//! After planning, the second mark becomes a reference to the outer query's result.

use datafusion::arrow::datatypes::DataType;
use datafusion::common::tree_node::{Transformed, TreeNode};
use datafusion::common::{DFSchema, plan_err};
use datafusion::error::Result;
use datafusion::logical_expr::{Expr, ExprSchemable, LogicalPlan};

use super::{build, scope};
use crate::sql::builtins::kernel::Kernel;
use crate::sql::passes::convert::rewrite_expressions;

pub(crate) const OUTER_AGGREGATE: Kernel = Kernel {
    name: "$outer_aggregate",
    returns: DataType::clone,
    compute: |_| plan_err!("an aggregate of an outer query is not allowed here"),
};

fn arguments(expr: &Expr) -> &[Expr] {
    OUTER_AGGREGATE.arguments(expr).unwrap_or_default()
}

/// Removes the marks of the aggregates that the input of `node` computes.
pub(crate) fn resolve(node: LogicalPlan) -> Result<Transformed<LogicalPlan>> {
    if !node.expressions().iter().any(scope::has_subquery) {
        return Ok(Transformed::no(node));
    }
    rewrite_expressions(node, |expr, schema| {
        let [subquery, text, result] = arguments(&expr) else { return Ok(Transformed::no(expr)) };
        let result = as_outer(result.clone(), schema)?;
        let replace = |expr: Expr, _: &DFSchema| {
            let is_marked = matches!(arguments(&expr), [_, other] if other == text);
            Ok(if is_marked { Transformed::yes(result.clone()) } else { Transformed::no(expr) })
        };
        let replaced = subquery.clone().transform_up(|mut expr| {
            if let Some(subquery) = scope::subquery_of_mut(&mut expr) {
                let plan = LogicalPlan::clone(&subquery.subquery);
                let plan =
                    plan.transform_up_with_subqueries(|it| rewrite_expressions(it, replace))?;
                *subquery = build::subquery_of(plan.data);
            }
            Ok(Transformed::yes(expr))
        })?;
        Ok(Transformed::yes(replaced.data))
    })
}

fn as_outer(expr: Expr, schema: &DFSchema) -> Result<Expr> {
    let outer = expr.transform_up(|expr| match &expr {
        Expr::Column(column) => {
            let (_, field) = expr.to_field(schema)?;
            Ok(Transformed::yes(Expr::OuterReferenceColumn(field, column.clone())))
        }
        _ => Ok(Transformed::no(expr)),
    })?;
    Ok(outer.data)
}
