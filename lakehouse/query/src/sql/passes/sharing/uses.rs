//! Restricts a shared query to the rows and columns that at least one of its uses needs.

use datafusion::error::Result;
use datafusion::logical_expr::expr_rewriter::unnormalize_col;
use datafusion::logical_expr::utils::{conjunction, disjunction};
use datafusion::logical_expr::{Expr, LogicalPlan, LogicalPlanBuilder, TableScan};

use crate::sql::passes::decorrelate::scope::has_subquery;

/// Also returns false if all uses filter, but on different columns. Each copy may then read far less than the result.
pub(super) fn restrict(query: LogicalPlan, uses: &[TableScan]) -> Result<(LogicalPlan, bool)> {
    let mut columns = query.schema().columns();
    // One condition for each column, because each column allows its condition to be pushed down to another depth.
    let common: Vec<(&str, Expr)> =
        columns.iter().filter_map(|it| Some((it.name(), any_use(uses, it.name())?))).collect();
    let is_common = |filter: &Expr| common.iter().any(|(name, _)| is_on_column(filter, name));
    let keeps_filters = uses.iter().any(|scan| scan.filters.iter().all(is_common));
    let mut query = LogicalPlanBuilder::from(query);
    if let Some(condition) = conjunction(common.into_iter().map(|(_, condition)| condition)) {
        query = query.filter(condition)?;
    }
    columns.retain(|column| {
        uses.iter().any(|it| it.projected_schema.has_column_with_unqualified_name(&column.name))
    });
    Ok((query.project(columns.into_iter().map(Expr::Column))?.build()?, keeps_filters))
}

/// The condition on a column under which any use needs a row, if all of them have one.
fn any_use(uses: &[TableScan], name: &str) -> Option<Expr> {
    let mut conditions = Vec::new();
    for scan in uses {
        let filters = scan.filters.iter().filter(|filter| is_on_column(filter, name));
        let condition = unnormalize_col(conjunction(filters.cloned())?);
        if !conditions.contains(&condition) {
            conditions.push(condition);
        }
    }
    disjunction(conditions)
}

/// The optimiser gives a scan no volatile filters. A subquery could read the result itself.
fn is_on_column(filter: &Expr, name: &str) -> bool {
    let columns = filter.column_refs();
    columns.len() == 1
        && columns.iter().all(|it| it.name == name)
        && !filter.contains_outer()
        && !has_subquery(filter)
}
