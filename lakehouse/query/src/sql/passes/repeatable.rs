//! Proves that every run of a plan yields the same rows. Rows arrive in any order, so a sum of floats varies, and so
//! does whatever breaks ties: a sort, a limit, or `row_number`. Anything that is not listed here is taken to vary.

use datafusion::common::tree_node::TreeNode;
use datafusion::datasource::cte_worktable::CteWorkTable;
use datafusion::error::Result;
use datafusion::functions_table::generate_series::GenerateSeriesTable;
use datafusion::logical_expr::{
    Distinct, Expr, LogicalPlan, MaterializedCtePlan, Volatility, WindowFrameUnits,
};

use super::subqueries::{has_expression, has_node, scans};
use crate::scan::TableScan;
use crate::sql::builtins::conversions::type_of;

const AGGREGATES: [&str; 9] =
    ["count", "min", "max", "bool_and", "bool_or", "bit_and", "bit_or", "bit_xor", "grouping"];
/// The window functions that give tied rows one value.
pub(crate) const RANKS: [&str; 4] = ["rank", "dense_rank", "percent_rank", "cume_dist"];

/// `plan` need not have been analysed.
pub(crate) fn is_proved(plan: &LogicalPlan) -> bool {
    !has_node(plan, &|node| !is_known(node) || has_expression(node, &|it| may_vary(it, node)))
}

/// Whether `expr` has the same value in later statements too, unlike `now()`.
pub(crate) fn is_immutable(expr: &Expr) -> Result<bool> {
    let varies = |part: &Expr| {
        Ok(matches!(part, Expr::ScalarFunction(call)
            if call.func.signature().volatility != Volatility::Immutable))
    };
    Ok(!expr.exists(varies)?)
}

fn is_known(node: &LogicalPlan) -> bool {
    match node {
        // A snapshot cannot change, but a file or a listing can.
        LogicalPlan::TableScan(_) => {
            scans::<TableScan>(node)
                || scans::<GenerateSeriesTable>(node)
                || scans::<CteWorkTable>(node)
        }
        LogicalPlan::Projection(_)
        | LogicalPlan::Filter(_)
        | LogicalPlan::Join(_)
        | LogicalPlan::Aggregate(_)
        | LogicalPlan::Window(_)
        | LogicalPlan::Distinct(Distinct::All(_))
        | LogicalPlan::Union(_)
        | LogicalPlan::Unnest(_)
        | LogicalPlan::Values(_)
        | LogicalPlan::EmptyRelation(_)
        | LogicalPlan::Subquery(_)
        | LogicalPlan::SubqueryAlias(_)
        | LogicalPlan::RecursiveQuery(_)
        | LogicalPlan::MaterializedCte(MaterializedCtePlan::Scan(_)) => true,
        _ => false,
    }
}

fn may_vary(expr: &Expr, node: &LogicalPlan) -> bool {
    let name = match expr {
        Expr::AggregateFunction(call) => call.func.name(),
        Expr::WindowFunction(call) if RANKS.contains(&call.fun.name()) => return false,
        Expr::WindowFunction(call) => {
            let frame = &call.params.window_frame;
            let is_whole = frame.start_bound.is_unbounded() && frame.end_bound.is_unbounded();
            if frame.units == WindowFrameUnits::Rows && !is_whole {
                return true;
            }
            call.fun.name()
        }
        other => return other.is_volatile_node(),
    };
    !(AGGREGATES.contains(&name) || name == "sum" && is_exact(expr, node.inputs()[0]))
}

/// Analysis can still turn a column of a union into floats, also within a stored result.
fn is_exact(sum: &Expr, input: &LogicalPlan) -> bool {
    let has_float =
        |plan: &&LogicalPlan| plan.schema().fields().iter().any(|it| it.data_type().is_floating());
    let may_change = |node: &LogicalPlan| match node {
        LogicalPlan::Union(_) => node.inputs().iter().any(has_float),
        other => matches!(other, LogicalPlan::MaterializedCte(_)),
    };
    let total = type_of(sum, input.schema());
    (total.is_integer() || total.is_decimal()) && !has_node(input, &may_change)
}
