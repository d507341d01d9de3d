//! DataFusion ignores the types in an alias such as `w (id BIGINT)`.
//! They become casts for `WITH` queries, `UNNEST`, lateral functions and joins; `refusals` rejects those that are left.

use datafusion::logical_expr::planner::RelationPlannerContext;
use datafusion::logical_expr::{LogicalPlan, LogicalPlanBuilder};
use datafusion::sql::sqlparser::ast::{
    ArrayElemTypeDef, DataType, Expr, Ident, Query, SelectItem, SetExpr, TableAlias, TableFactor,
    With,
};

use super::restate::cast;
use super::selects;

/// Casts the lists of an `UNNEST` that has one column for each.
pub(crate) fn cast_lists(table: &mut TableFactor) {
    if let TableFactor::UNNEST { array_exprs, alias: Some(alias), .. } = table
        && array_exprs.len() == alias.columns.len()
    {
        for (list, column) in array_exprs.iter_mut().zip(&mut alias.columns) {
            if let Some(item) = column.data_type.take() {
                let items = ArrayElemTypeDef::SquareBracket(Box::new(item), None);
                *list = cast(list.clone(), DataType::Array(items));
            }
        }
    }
}

/// Removes the types from the alias of `table`, if it has any, and returns the alias as it was.
pub(crate) fn take_types(table: &mut TableFactor) -> Option<TableAlias> {
    let (TableFactor::Function { alias: Some(alias), .. }
    | TableFactor::NestedJoin { alias: Some(alias), .. }
    | TableFactor::UNNEST { alias: Some(alias), .. }) = table
    else {
        return None;
    };
    let typed = alias.columns.iter().any(|it| it.data_type.is_some()).then(|| alias.clone());
    for column in &mut alias.columns {
        column.data_type = None;
    }
    typed
}

/// Plans `table` with casts to the types that [`take_types`] removed.
pub(crate) fn plan(
    table: TableFactor,
    alias: &TableAlias,
    context: &mut dyn RelationPlannerContext,
) -> datafusion::error::Result<LogicalPlan> {
    let rows = context.plan(table)?;
    let mut items = Vec::new();
    for (index, column) in alias.columns.iter().enumerate() {
        let value = Expr::Identifier(column.name.clone());
        let value = column.data_type.iter().cloned().fold(value, cast);
        items.push(context.sql_to_expr(value, rows.schema())?.alias(format!("$typed{index}")));
    }
    LogicalPlanBuilder::from(rows).project(items)?.build()
}

/// Casts the columns of the definitions in a `WITH`.
pub(crate) fn cast_definitions(with: &mut With) {
    for cte in &mut with.cte_tables {
        if cte.alias.columns.iter().all(|column| column.data_type.is_none()) {
            continue;
        }
        let mut items = Vec::new();
        for column in &mut cte.alias.columns {
            let value = Expr::Identifier(column.name.clone());
            let expr = column.data_type.take().into_iter().fold(value, cast);
            items.push(SelectItem::ExprWithAlias { expr, alias: column.name.clone() });
        }
        // The body of a recursive query has to remain a `UNION`.
        if with.recursive
            && let SetExpr::SetOperation { left, right, .. } = &mut *cte.query.body
        {
            for side in [&mut **left, &mut **right] {
                let rows = selects::query_of(side.clone());
                *side = SetExpr::Query(select_from(&items, rows, &cte.alias));
            }
        } else {
            cte.query = select_from(&items, (*cte.query).clone(), &cte.alias);
        }
    }
}

/// `SELECT items FROM (rows)`, whose columns have the names in `alias`.
fn select_from(items: &[SelectItem], rows: Query, alias: &TableAlias) -> Box<Query> {
    let alias = Some(TableAlias { name: Ident::with_quote('"', "$untyped"), ..alias.clone() });
    let rows =
        TableFactor::Derived { lateral: false, subquery: Box::new(rows), alias, sample: None };
    Box::new(selects::select(items.to_vec(), vec![selects::alone(rows)]))
}
