//! Computes a `WITH` query once, if it aggregates and is used several times. DataFusion plans a copy for each use.
//! Each copy becomes the scan of a placeholder table, into which the optimiser pushes filters and projections. The
//! query is then optimised for the rows and columns that any use needs, and the scans read its materialised result.
//! Every use still applies its own filters. A query that must be stored, because it varies, is narrowed in the same way.

mod benefit;
mod repeats;
mod uses;

use std::sync::Arc;

use datafusion::arrow::datatypes::SchemaRef;
use datafusion::common::tree_node::{Transformed, TreeNodeRecursion};
use datafusion::error::Result;
use datafusion::logical_expr::{
    Expr, LogicalPlan, LogicalPlanBuilder, SubqueryAlias, TableProviderFilterPushDown, TableScan,
    TableSource,
};

pub(crate) use self::benefit::is_worthwhile;
use super::decorrelate::build;
use super::materialized::{self, Materialized, stored_by};
use super::subqueries::{for_each_node, has_node, replace_nodes};

/// The name of a stored result whose rows and columns matter only if a use needs them.
pub(crate) const REPEATED: &str = "repeated WITH query";

type Optimize<'a> = &'a dyn Fn(LogicalPlan) -> Result<LogicalPlan>;

/// The table that stands for one of the repeated queries.
struct Placeholder(SchemaRef);

impl TableSource for Placeholder {
    fn schema(&self) -> SchemaRef {
        Arc::clone(&self.0)
    }

    fn supports_filters_pushdown(
        &self,
        filters: &[&Expr],
    ) -> Result<Vec<TableProviderFilterPushDown>> {
        Ok(vec![TableProviderFilterPushDown::Inexact; filters.len()])
    }
}

/// The optimised form of an analysed plan, unless it has nothing to share or sharing would lose its filters.
pub(crate) fn apply(plan: &LogicalPlan, optimize: Optimize) -> Result<Option<LogicalPlan>> {
    let repeated = repeats::find(plan)?;
    if repeated.is_empty() {
        return Ok(None);
    }
    let mut plan = optimize(with_placeholders(plan.clone(), &repeated)?)?;
    // A query can use only earlier ones, so all uses of the last one are known.
    for (number, query) in repeated.iter().enumerate().rev() {
        let table = format!("shared_{number}");
        let scans = uses_of(&plan, &table);
        if scans.is_empty() {
            continue;
        }
        let body =
            with_placeholders(LogicalPlan::SubqueryAlias(query.clone()), &repeated[..number])?;
        let (body, true) = uses::restrict(body, &scans)? else { return Ok(None) };
        plan = provide(plan, &table, Materialized::new(query.alias.to_string(), optimize(body)?))?;
    }
    Ok(Some(plan))
}

/// Optimises `plan`, and restricts its [`REPEATED`] results to what their uses need. Each moves to the root, so it must
/// read neither a result that stays in place nor the rows of a recursive query. `depth` counts those that have moved.
pub(crate) fn narrow(plan: LogicalPlan, depth: usize, optimize: Optimize) -> Result<LogicalPlan> {
    let is_recursive = has_node(&plan, &|node| matches!(node, LogicalPlan::RecursiveQuery(_)));
    let mut taken = None;
    let rest = plan.transform_down_with_subqueries(|node| match stored_by(&node) {
        Some(stored)
            if let LogicalPlan::SubqueryAlias(query) = &*stored.cte
                && stored.name == REPEATED
                && !is_recursive
                && !has_node(&stored.cte, &|node| {
                    matches!(node, LogicalPlan::MaterializedCte(_))
                }) =>
        {
            taken = Some((stored.id, query.clone()));
            Ok(Transformed::new(
                LogicalPlan::clone(&stored.continuation),
                true,
                TreeNodeRecursion::Stop,
            ))
        }
        _ => Ok(Transformed::no(node)),
    })?;
    let Some((id, query)) = taken else { return optimize(rest.data) };
    let table = format!("stored_{depth}");
    let rest = materialized::inline(rest.data, id, &placeholder(&table, &query)?)?;
    let rest = narrow(rest, depth + 1, optimize)?;
    let scans = uses_of(&rest, &table);
    if scans.is_empty() {
        return Ok(rest);
    }
    let (body, _) = uses::restrict(LogicalPlan::SubqueryAlias(query), &scans)?;
    provide(rest, &table, Materialized::new(REPEATED.to_owned(), optimize(body)?))
}

/// DataFusion takes scans with the same name for the same rows, but two queries can have one name.
fn placeholder(table: &str, query: &SubqueryAlias) -> Result<LogicalPlan> {
    let source = Arc::new(Placeholder(Arc::clone(query.schema.inner())));
    LogicalPlanBuilder::scan(table, source, None)?.alias(query.alias.clone())?.build()
}

fn with_placeholders(plan: LogicalPlan, repeated: &[SubqueryAlias]) -> Result<LogicalPlan> {
    replace_nodes(plan, |node| {
        let LogicalPlan::SubqueryAlias(query) = node else { return Ok(None) };
        let number = repeated.iter().position(|it| repeats::are_copies(it, query));
        number.map(|number| placeholder(&format!("shared_{number}"), query)).transpose()
    })
}

fn as_use<'a>(plan: &'a LogicalPlan, table: &str) -> Option<&'a TableScan> {
    let LogicalPlan::TableScan(scan) = plan else { return None };
    (scan.source.is::<Placeholder>() && scan.table_name.table() == table).then_some(scan)
}

fn uses_of(plan: &LogicalPlan, table: &str) -> Vec<TableScan> {
    let mut scans = Vec::new();
    for_each_node(plan, &mut |node| scans.extend(as_use(node, table).cloned()));
    scans
}

/// Lets the scans of a placeholder read their columns from `result`.
fn provide(plan: LogicalPlan, table: &str, result: Materialized) -> Result<LogicalPlan> {
    let reading = plan.transform_up_with_subqueries(|node| {
        let Some(scan) = as_use(&node, table) else { return Ok(Transformed::no(node)) };
        let rows = LogicalPlanBuilder::from(result.scan()).alias(table)?.build()?;
        build::project(rows, build::columns(&scan.projected_schema)).map(Transformed::yes)
    })?;
    Ok(result.around(reading.data))
}
