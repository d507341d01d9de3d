//! Decides whether a plan with shared results is likely to be faster than one with copies.

use datafusion::common::tree_node::TreeNode;
use datafusion::error::Result;
use datafusion::logical_expr::{
    Expr, Join, JoinType, LogicalPlan, MaterializedCte, MaterializedCteId, MaterializedCtePlan,
};

use crate::sql::passes::joins::Estimator;
use crate::sql::passes::materialized::is_scan;
use crate::sql::passes::subqueries::for_each_node;

/// Storing rows costs about as much as reading them again, so a query must reduce most of its input.
const UNREDUCED_SHARE_MAX: f64 = 0.25;
/// A join that wants a smaller share of the keys would make a copy skip most of its input.
const LOOKED_UP_SHARE_MAX: f64 = 0.001;

/// `plan` is a result of [`super::apply`].
pub(crate) fn is_worthwhile(mut plan: &LogicalPlan, estimator: &Estimator) -> Result<bool> {
    while let LogicalPlan::MaterializedCte(MaterializedCtePlan::Cte(shared)) = plan
        && shared.name != super::REPEATED
    {
        let rows = input_rows(&shared.cte, estimator);
        if rows.unreduced > UNREDUCED_SHARE_MAX * rows.all || is_looked_up(shared, estimator)? {
            return Ok(false);
        }
        plan = &shared.continuation;
    }
    Ok(true)
}

#[derive(Default)]
struct InputRows {
    all: f64,
    /// Those that are neither aggregated nor only tested for a match.
    unreduced: f64,
}

fn input_rows(plan: &LogicalPlan, estimator: &Estimator) -> InputRows {
    if let LogicalPlan::TableScan(_) = plan {
        let rows = estimator.of(plan).map_or(0.0, |estimate| estimate.rows);
        return InputRows { all: rows, unreduced: rows };
    }
    let mut total = InputRows::default();
    for (index, input) in plan.inputs().into_iter().enumerate() {
        let is_reduced = match plan {
            LogicalPlan::Join(join) => {
                index == 1 && matches!(join.join_type, JoinType::LeftSemi | JoinType::LeftAnti)
            }
            other => matches!(other, LogicalPlan::Aggregate(_)),
        };
        let rows = input_rows(input, estimator);
        total.all += rows.all;
        total.unreduced += if is_reduced { 0.0 } else { rows.unreduced };
    }
    total
}

/// Whether joins with small tables leave at most one use that needs many of the keys.
fn is_looked_up(shared: &MaterializedCte, estimator: &Estimator) -> Result<bool> {
    let mut lookups = 0;
    for_each_node(&shared.continuation, &mut |node| {
        let LogicalPlan::Join(Join { left, right, on, .. }) = node else { return };
        let is_lookup = |side: &LogicalPlan, key: &Expr, other: &LogicalPlan| {
            is_scan_of(side, shared.id)
                && other.exists(|it| Ok(is_scan_of(it, shared.id))).is_ok_and(|reads| !reads)
                && estimator.of(side).zip(estimator.of(other)).is_some_and(|(own, other)| {
                    other.rows < LOOKED_UP_SHARE_MAX * own.domain(key, side.schema()).distinct()
                })
        };
        lookups += usize::from(on.iter().any(|(key, _)| is_lookup(left, key, right)));
        lookups += usize::from(on.iter().any(|(_, key)| is_lookup(right, key, left)));
    });
    Ok(lookups > 0 && lookups + 1 >= shared.scans()?.len())
}

fn is_scan_of(plan: &LogicalPlan, id: MaterializedCteId) -> bool {
    match plan {
        LogicalPlan::Projection(_) | LogicalPlan::Filter(_) | LogicalPlan::SubqueryAlias(_) => {
            plan.inputs().into_iter().all(|input| is_scan_of(input, id))
        }
        _ => is_scan(plan, id),
    }
}
