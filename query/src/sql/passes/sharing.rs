//! Computes a `WITH` query once, if it aggregates and is used several times. DataFusion plans a copy for each use.
//! Each copy becomes the scan of a placeholder table, into which the optimiser pushes filters and projections. The
//! query is then optimised for the rows and columns that any use needs, and the scans read its materialised result.
//! Every use still applies its own filters.

mod benefit;
mod repeats;
mod uses;

use std::sync::Arc;

use datafusion::arrow::datatypes::SchemaRef;
use datafusion::common::tree_node::{Transformed, TreeNodeRecursion};
use datafusion::error::Result;
use datafusion::logical_expr::{
    Expr, LogicalPlan, LogicalPlanBuilder, Projection, SubqueryAlias, TableProviderFilterPushDown,
    TableScan, TableSource,
};

pub use self::benefit::is_worthwhile;
use super::materialized::Materialized;

/// The table that stands for one of the repeated queries.
struct Placeholder {
    number: usize,
    schema: SchemaRef,
}

impl TableSource for Placeholder {
    fn schema(&self) -> SchemaRef {
        Arc::clone(&self.schema)
    }

    fn supports_filters_pushdown(
        &self,
        filters: &[&Expr],
    ) -> Result<Vec<TableProviderFilterPushDown>> {
        Ok(vec![TableProviderFilterPushDown::Inexact; filters.len()])
    }
}

fn as_use(plan: &LogicalPlan, number: usize) -> Option<&TableScan> {
    let LogicalPlan::TableScan(scan) = plan else { return None };
    (scan.source.downcast_ref::<Placeholder>()?.number == number).then_some(scan)
}

/// The optimised form of an analysed plan, unless it has nothing to share or sharing would lose its filters.
pub fn apply(
    plan: &LogicalPlan,
    optimize: &dyn Fn(LogicalPlan) -> Result<LogicalPlan>,
) -> Result<Option<LogicalPlan>> {
    let repeated = repeats::find(plan)?;
    if repeated.is_empty() {
        return Ok(None);
    }
    let mut plan = optimize(with_placeholders(plan.clone(), &repeated)?)?;
    // A query can use only earlier ones, so all uses of the last one are known.
    for (number, query) in repeated.iter().enumerate().rev() {
        let mut scans = Vec::new();
        plan.apply_with_subqueries(|node| {
            scans.extend(as_use(node, number).cloned());
            Ok(TreeNodeRecursion::Continue)
        })?;
        if scans.is_empty() {
            continue;
        }
        let body = LogicalPlan::SubqueryAlias(query.clone());
        let body = with_placeholders(body, &repeated[..number])?;
        let Some(body) = uses::restrict(body, &scans)? else { return Ok(None) };
        let shared = Materialized::new(query.alias.to_string(), optimize(body)?);
        let reading = plan.transform_up_with_subqueries(|node| match as_use(&node, number) {
            Some(scan) => read(&shared, scan).map(Transformed::yes),
            None => Ok(Transformed::no(node)),
        })?;
        plan = shared.around(reading.data);
    }
    Ok(Some(plan))
}

fn with_placeholders(plan: LogicalPlan, repeated: &[SubqueryAlias]) -> Result<LogicalPlan> {
    let replaced = plan.transform_down_with_subqueries(|node| {
        let LogicalPlan::SubqueryAlias(query) = &node else { return Ok(Transformed::no(node)) };
        let Some(number) = repeated.iter().position(|it| repeats::are_copies(it, query)) else {
            return Ok(Transformed::no(node));
        };
        let source = Arc::new(Placeholder { number, schema: Arc::clone(query.schema.inner()) });
        // DataFusion takes scans with the same name for the same rows, but two queries can have one name.
        let scan = LogicalPlanBuilder::scan(format!("shared_{number}"), source, None)?;
        Ok(Transformed::yes(scan.alias(query.alias.clone())?.build()?))
    });
    Ok(replaced?.data)
}

/// The columns of `scan`, from the shared result.
fn read(shared: &Materialized, scan: &TableScan) -> Result<LogicalPlan> {
    let rows = LogicalPlanBuilder::from(shared.scan()).alias(scan.table_name.clone())?.build()?;
    let columns = scan.projected_schema.columns().into_iter().map(Expr::Column).collect();
    Ok(LogicalPlan::Projection(Projection::try_new(columns, Arc::new(rows))?))
}
