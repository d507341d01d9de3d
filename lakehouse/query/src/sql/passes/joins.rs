//! Chooses the order of joins and their hashed sides from the tables' statistics. DataFusion joins in the order of the text.

mod estimate;
mod order;
mod selectivity;
mod sides;

use std::sync::Arc;

use datafusion::common::Column;
use datafusion::error::Result;
use datafusion::logical_expr::{Join, JoinType, LogicalPlan, Projection};

use super::subqueries::replace_nodes;

pub(crate) use self::estimate::Estimator;
pub(crate) use self::sides::HashedSides;

/// An optimised plan with the same rows and, by the estimates, smaller intermediate results.
pub(crate) fn reorder(plan: LogicalPlan, estimator: &Estimator) -> Result<LogicalPlan> {
    let plan = replace_nodes(plan, |node| match node {
        LogicalPlan::Join(join) => Ok(lower_semi_join(join, estimator)),
        _ => Ok(None),
    })?;
    replace_nodes(plan, |node| order::improve(node, estimator))
}

/// Applies `x IN (subquery)` to the table of `x` before it is joined, if the subquery is smaller than
/// the table or the join is not.
fn lower_semi_join(semi: &Join, estimator: &Estimator) -> Option<LogicalPlan> {
    if semi.join_type != JoinType::LeftSemi || semi.filter.is_some() || !is_inner(&semi.left) {
        return None;
    }
    let keys: Option<Vec<_>> = semi.on.iter().map(|(key, _)| key.try_as_col()).collect();
    lower_into(&semi.left, semi, &keys?, estimator)
}

fn lower_into(
    input: &Arc<LogicalPlan>,
    semi: &Join,
    keys: &[&Column],
    estimator: &Estimator,
) -> Option<LogicalPlan> {
    let lowered = |side: &Arc<LogicalPlan>| {
        let has_keys = keys.iter().all(|key| side.schema().has_column(key));
        has_keys.then(|| lower_into(side, semi, keys, estimator))?.map(Arc::new)
    };
    match &**input {
        LogicalPlan::Projection(projection) if is_inner(input) => {
            let mut projection = projection.clone();
            projection.input = lowered(&projection.input)?;
            Some(LogicalPlan::Projection(projection))
        }
        LogicalPlan::Join(join) if is_inner(input) => {
            let left = lowered(&join.left).map(|left| Join { left, ..join.clone() });
            let right = || lowered(&join.right).map(|right| Join { right, ..join.clone() });
            left.or_else(right).map(LogicalPlan::Join)
        }
        _ => {
            let rows = |plan| Some(estimator.of(plan)?.rows);
            let is_useful = rows(&semi.right)? < rows(input)? || rows(input)? <= rows(&semi.left)?;
            let (left, schema) = (Arc::clone(input), Arc::clone(input.schema()));
            is_useful.then(|| LogicalPlan::Join(Join { left, schema, ..semi.clone() }))
        }
    }
}

/// Whether `plan` is an inner join, or only selects columns of one.
fn is_inner(plan: &LogicalPlan) -> bool {
    match plan {
        LogicalPlan::Join(join) => join.join_type == JoinType::Inner,
        LogicalPlan::Projection(Projection { expr, input, .. }) => {
            expr.iter().all(|expr| expr.try_as_col().is_some()) && is_inner(input)
        }
        _ => false,
    }
}
