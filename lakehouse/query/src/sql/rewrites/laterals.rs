//! Restates the items of `FROM` that read earlier ones, where DataFusion would refuse them or miss that they do:
//! a subquery without the keyword `LATERAL`, `UNNEST` of a subquery, and the right side of a `RIGHT` or `FULL` join.

use datafusion::sql::sqlparser::ast::{
    Expr, JoinOperator, Query, Select, TableFactor, TableWithJoins,
};

use super::{outer_columns, outer_wildcards, selects};
use crate::sql::syntax::tables;
use crate::sql::syntax::walk::{self, Part};

/// Whether `table` is or joins a lateral subquery or an `UNNEST`.
pub(crate) fn are_in(table: &TableWithJoins) -> bool {
    tables::operands(table).any(|factor| match factor {
        TableFactor::NestedJoin { table_with_joins, .. } => are_in(table_with_joins),
        other => is_lateral(other),
    })
}

fn is_lateral(table: &TableFactor) -> bool {
    matches!(table, TableFactor::Derived { lateral: true, .. } | TableFactor::UNNEST { .. })
}

/// Adds `LATERAL` to each subquery that names an earlier table. `select` must have no outer query, to which the name
/// could belong instead.
pub(crate) fn add_keywords(select: &mut Select) {
    let mut earlier: Vec<String> = Vec::new();
    for factor in select.from.iter_mut().flat_map(tables::operands_mut) {
        if let TableFactor::Derived { lateral, subquery, .. } = factor
            && !earlier.is_empty()
        {
            *lateral |= names_any(subquery, &earlier);
        }
        earlier.extend(tables::name_of(factor).map(|name| name.value.clone()));
    }
}

/// Whether one of `earlier` qualifies a column in `query`, and is in none of its `FROM` clauses.
fn names_any(query: &Query, earlier: &[String]) -> bool {
    let (mut named, mut own) = (Vec::new(), Vec::new());
    walk::read(query, |part| match part {
        Part::Select(select) => {
            own.extend(tables::names(&select.from));
            named.extend(select.projection.iter().filter_map(outer_wildcards::table_of).cloned());
        }
        Part::Expr(Expr::CompoundIdentifier(parts)) => {
            named.extend(parts.iter().nth_back(1).map(|table| table.value.clone()));
        }
        _ => {}
    });
    earlier.iter().any(|table| named.contains(table) && !own.contains(table))
}

/// Restates one item of `FROM`, but not the subqueries within it.
pub(crate) fn restate(table: &mut TableWithJoins) {
    use JoinOperator::{FullOuter, Right, RightOuter};
    restate_factor(&mut table.relation);
    for join in &mut table.joins {
        restate_factor(&mut join.relation);
        // DataFusion does not look into brackets. `decorrelate` refuses the join if it does read its left side.
        if matches!(join.join_operator, FullOuter(_) | Right(_) | RightOuter(_))
            && is_lateral(&join.relation)
        {
            let table_with_joins = Box::new(selects::alone(join.relation.clone()));
            join.relation = TableFactor::NestedJoin { table_with_joins, alias: None };
        }
    }
}

fn restate_factor(factor: &mut TableFactor) {
    if let TableFactor::NestedJoin { table_with_joins, .. } = factor {
        restate(table_with_joins);
    }
    if let TableFactor::UNNEST { array_exprs, .. } = &*factor
        && walk::any(array_exprs, outer_columns::has_query)
    {
        let name = tables::name_of(factor).cloned();
        *factor = selects::derived(selects::select_all(factor.clone()), name, true);
    }
}
