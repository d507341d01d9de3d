//! Optimises an analysed plan: DataFusion's rules first, and then the passes that need their result.

use std::sync::Arc;

use datafusion::error::Result;
use datafusion::execution::SessionState;
use datafusion::logical_expr::{Expr, LogicalPlan};

use super::convert::each_node;
use super::joins::{self, Estimator, HashedSides};
use super::subqueries::{has_expression, has_node};
use super::{decimals, frames, grouping_sets, lambdas, sharing};
use crate::service::add_null_safe_keys;
use crate::sql::builtins::conversions::type_of;

/// Whether a plan may compute a result once and store it for several readers.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Reuse {
    Allowed,
    Never,
}

/// A plan that is ready for the physical planner.
pub(crate) struct Optimized {
    pub plan: LogicalPlan,
    pub sides: Arc<HashedSides>,
    /// Whether [`Reuse::Never`] would give another plan.
    pub reuses_results: bool,
}

/// Turns off the rules that `plan` does not need or cannot take.
pub(crate) fn select_rules(state: &mut SessionState, plan: &LogicalPlan) {
    let is_access =
        |expr: &Expr| matches!(expr, Expr::ScalarFunction(call) if call.name() == "get_field");
    let reads_members = has_node(plan, &|node| has_expression(node, &is_access));
    // DataFusion loses columns when it moves the access to a struct's member towards an `UNNEST` or a stored result.
    let is_barrier = |node: &LogicalPlan| {
        matches!(node, LogicalPlan::Unnest(_) | LogicalPlan::MaterializedCte(_))
    };
    state.config_mut().options_mut().optimizer.enable_leaf_expression_pushdown =
        reads_members && !has_node(plan, &is_barrier);
}

/// Whether an optimised plan joins or sorts by a list or struct. A dynamic filter would hold its least and greatest
/// value by one order of nulls, and a scan would compare with those by another.
pub(crate) fn has_nested_keys(plan: &LogicalPlan) -> bool {
    let is_nested = |key: &Expr, rows: &LogicalPlan| type_of(key, rows.schema()).is_nested();
    has_node(plan, &|node| match node {
        LogicalPlan::Join(join) => join.on.iter().any(|(key, _)| is_nested(key, &join.left)),
        LogicalPlan::Sort(sort) => sort.expr.iter().any(|key| is_nested(&key.expr, &sort.input)),
        _ => false,
    })
}

/// Optimises a query, or the query of an `EXPLAIN`.
pub(crate) async fn statement(
    state: &SessionState,
    plan: &LogicalPlan,
    reuse: Reuse,
) -> Result<Optimized> {
    let (mut outer, inner) = match plan {
        // This records the steps that `VERBOSE` shows.
        LogicalPlan::Explain(explain) => (state.optimize(plan)?, &explain.plan),
        LogicalPlan::Analyze(analyze) => (plan.clone(), &analyze.input),
        _ => return query(state, plan, reuse).await,
    };
    let place = match &mut outer {
        LogicalPlan::Explain(it) if it.logical_optimization_succeeded => &mut it.plan,
        LogicalPlan::Analyze(it) => &mut it.input,
        _ => return Ok(Optimized { plan: outer, sides: Arc::default(), reuses_results: false }),
    };
    let optimized = query(state, inner, reuse).await?;
    *place = Arc::new(optimized.plan);
    Ok(Optimized { plan: outer, ..optimized })
}

async fn query(state: &SessionState, plan: &LogicalPlan, reuse: Reuse) -> Result<Optimized> {
    // The input of a recursive query changes from one step to the next.
    let is_recursive = |node: &LogicalPlan| matches!(node, LogicalPlan::RecursiveQuery(_));
    let may_reuse = reuse == Reuse::Allowed && !has_node(plan, &is_recursive);
    let shared = if may_reuse { with_sharing(state, plan).await? } else { None };
    let mut reuses_results = shared.is_some();
    let (mut plan, estimator) = match shared {
        Some(shared) => shared,
        None => without_sharing(state, plan).await?,
    };
    let sides = Arc::new(HashedSides::new(&plan, &estimator));
    if may_reuse {
        let cascaded = grouping_sets::apply(plan)?;
        reuses_results |= cascaded.transformed;
        plan = cascaded.data;
    }
    let plan = each_node(plan, &[frames::unalias_keys, decimals::apply])?;
    let plan = lambdas::apply(plan, state.execution_props())?;
    Ok(Optimized { plan, sides, reuses_results })
}

fn with_rules(state: &SessionState, plan: LogicalPlan) -> Result<LogicalPlan> {
    sharing::narrow(plan, 0, &|plan| {
        add_null_safe_keys(state.optimizer().optimize(plan, state, |_, _| {})?, state)
    })
}

async fn with_sharing(
    state: &SessionState,
    plan: &LogicalPlan,
) -> Result<Option<(LogicalPlan, Estimator)>> {
    // An error that is not due to sharing recurs without it.
    let Ok(Some(plan)) = sharing::apply(plan, &|plan| with_rules(state, plan)) else {
        return Ok(None);
    };
    let estimator = Estimator::load(&plan).await?;
    let plan = joins::reorder(plan, &estimator)?;
    Ok(sharing::is_worthwhile(&plan, &estimator)?.then_some((plan, estimator)))
}

async fn without_sharing(
    state: &SessionState,
    plan: &LogicalPlan,
) -> Result<(LogicalPlan, Estimator)> {
    let plan = with_rules(state, plan.clone())?;
    if !has_node(&plan, &|node| matches!(node, LogicalPlan::Join(_))) {
        return Ok((plan, Estimator::default()));
    }
    let estimator = Estimator::load(&plan).await?;
    Ok((joins::reorder(plan, &estimator)?, estimator))
}
