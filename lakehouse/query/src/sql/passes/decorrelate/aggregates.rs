//! Aggregates the rows of each key of a domain separately. An aggregation without `GROUP BY`, or with an empty grouping
//! set, has a row even if its input has none. Grouping by the key loses that row (the "count bug"), so it is added again.

use std::sync::Arc;

use datafusion::common::not_impl_err;
use datafusion::common::tree_node::Transformed;
use datafusion::config::ConfigOptions;
use datafusion::error::Result;
use datafusion::functions::core::expr_fn::coalesce;
use datafusion::logical_expr::{Aggregate, EmptyRelation, Expr, JoinType, LogicalPlan, lit};
use datafusion::optimizer::AnalyzerRule;
use datafusion::optimizer::analyzer::resolve_grouping_function::ResolveGroupingFunction;

use super::domain::Domain;
use super::storage::Storage;
use super::{Rewriter, build, equivalents, scope};
use crate::sql::passes::convert::rewrite_expressions;
use crate::sql::passes::repeatable::RANKS;

/// Common aggregates that are known to be null for an empty input.
pub(crate) const NULL_WITHOUT_ROWS: [&str; 4] = ["min", "max", "sum", "avg"];

pub(crate) fn name_of(call: &Expr) -> &str {
    match call {
        Expr::Alias(alias) => name_of(&alias.expr),
        Expr::AggregateFunction(call) => call.func.name(),
        _ => "",
    }
}

/// Resolving `grouping()` removes a hidden column, so it must precede the projections that list all columns.
pub(crate) fn resolve_grouping(plan: LogicalPlan) -> Result<LogicalPlan> {
    let plan = ResolveGroupingFunction::new().analyze(plan, &ConfigOptions::default())?;
    let plan = plan.transform_up_with_subqueries(|node| match node {
        LogicalPlan::Window(_) => node.recompute_schema().map(Transformed::yes),
        other => Ok(Transformed::no(other)),
    })?;
    Ok(plan.data)
}

/// Gives the order of a sorted input to the aggregates and windows that show it. The optimiser would drop the sort.
pub(crate) fn keep_order(
    rewriter: &Rewriter,
    node: LogicalPlan,
) -> Result<Transformed<LogicalPlan>> {
    let input = match &node {
        LogicalPlan::Aggregate(it) if it.aggr_expr.iter().map(name_of).any(collects) => &it.input,
        LogicalPlan::Window(it) if it.window_expr.iter().all(can_take_order) => &it.input,
        _ => return Ok(Transformed::no(node)),
    };
    let (input, order) = equivalents::with_order(rewriter, LogicalPlan::clone(input))?;
    if order.is_empty() {
        return Ok(Transformed::no(node));
    }
    let columns = build::columns(node.schema());
    let ordered = rewrite_expressions(build::with_input(node, input)?, |mut expr, _| {
        match &mut expr {
            Expr::WindowFunction(call) => call.params.order_by.clone_from(&order),
            Expr::AggregateFunction(call)
                if collects(call.func.name())
                    && call.params.order_by.is_empty()
                    && !call.params.distinct =>
            {
                call.params.order_by.clone_from(&order)
            }
            _ => {}
        }
        Ok(Transformed::yes(expr))
    })?;
    build::project(ordered.data.recompute_schema()?, columns).map(Transformed::yes)
}

fn collects(name: &str) -> bool {
    matches!(name, "array_agg" | "string_agg" | "first_value" | "last_value" | "nth_value")
}

/// Without an order, all rows have the same rank.
fn can_take_order(call: &Expr) -> bool {
    matches!(call.clone().unalias(), Expr::WindowFunction(call) if call.params.order_by.is_empty()
        && !RANKS.contains(&call.fun.name()))
}

/// An aggregate of only outer columns belongs to the outer query. This refuses those that `syntax` could not move there.
pub(crate) fn check_level(node: &LogicalPlan) -> Result<()> {
    let LogicalPlan::Aggregate(aggregate) = node else { return Ok(()) };
    let is_outer =
        |it: &Expr| it.contains_outer() && !it.any_column_refs() && !scope::has_subquery(it);
    if aggregate.aggr_expr.iter().any(is_outer) {
        return not_impl_err!(
            "an aggregate in a subquery reads only columns of the outer query; \
             name their table, as in max(t.x), or compute the aggregate outside the subquery"
        );
    }
    Ok(())
}

/// The input of `aggregate` has the key as its last column, and so has the result.
pub(crate) fn by_key(domain: &Domain<'_>, aggregate: &Aggregate) -> Result<LogicalPlan> {
    let Aggregate { input, group_expr, aggr_expr, schema, .. } = aggregate;
    let (mut columns, key) = (build::columns(schema), build::last_column(input));
    let groups = [key.clone()].into_iter().chain(group_expr.iter().cloned()).collect();
    let grouped = build::aggregate(LogicalPlan::clone(input), groups, aggr_expr.clone())?;
    let grouped = build::project(grouped, columns.iter().cloned().chain([key.clone()]))?;
    if !matches!(group_expr[..], [] | [Expr::GroupingSet(_)]) {
        return Ok(grouped);
    }
    let keys = domain.keys()?;
    let every_key = build::last_column(&keys);
    let condition = Some(every_key.clone().eq(key));
    columns.push(every_key);
    let is_known = |name: &str| name == "count" || NULL_WITHOUT_ROWS.contains(&name);
    if group_expr.is_empty() && aggr_expr.iter().map(name_of).all(is_known) {
        for (column, call) in columns.iter_mut().zip(aggr_expr) {
            if name_of(call) == "count" {
                *column = coalesce(vec![column.clone(), lit(0_i64)]);
            }
        }
        let rows = build::join(keys, JoinType::Left, grouped, condition)?;
        return build::project(rows, build::named(columns, schema));
    }
    // The keys without rows get whatever the aggregation makes of an empty input.
    let mut storage = Storage::default();
    let grouped = storage.store("groups", grouped);
    let empty = EmptyRelation { produce_one_row: false, schema: Arc::clone(input.schema()) };
    let defaults =
        build::aggregate(LogicalPlan::EmptyRelation(empty), group_expr.clone(), aggr_expr.clone())?;
    let missing = build::join(keys, JoinType::LeftAnti, grouped.clone(), condition)?;
    let missing = build::project(build::join(defaults, JoinType::Inner, missing, None)?, columns)?;
    let rows = build::union(vec![grouped, missing], &domain.rewriter.name("groups"))?;
    build::rename(storage.around(rows), schema)
}
