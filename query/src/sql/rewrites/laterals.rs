//! Restates the items of `FROM` that read earlier ones, where DataFusion would refuse them or miss that they do:
//! a subquery without the keyword `LATERAL`, `UNNEST` of a subquery, and the right side of a `RIGHT` or `FULL` join.

use std::ops::ControlFlow;

use datafusion::sql::sqlparser::ast::{
    Expr, JoinOperator, Query, Select, TableFactor, TableWithJoins, Visitor,
};

use super::{outer_columns, outer_wildcards, selects, unnest_names, using};
use crate::error::QueryError;
use crate::sql::syntax::walk;

/// Whether `table` is or joins a lateral subquery.
pub fn has_subquery(table: &TableWithJoins) -> bool {
    let mut factors = table.joins.iter().map(|join| &join.relation).chain([&table.relation]);
    factors.any(|factor| match factor {
        TableFactor::NestedJoin { table_with_joins, .. } => has_subquery(table_with_joins),
        other => matches!(other, TableFactor::Derived { lateral: true, .. }),
    })
}

/// Adds `LATERAL` to each subquery that names an earlier table. `select` must have no outer query, to which the name
/// could belong instead.
pub fn add_keywords(select: &mut Select) {
    let mut earlier: Vec<String> = Vec::new();
    for from in &mut select.from {
        let joined = from.joins.iter_mut().map(|join| &mut join.relation);
        for factor in [&mut from.relation].into_iter().chain(joined) {
            if let TableFactor::Derived { lateral, subquery, .. } = factor
                && !earlier.is_empty()
            {
                *lateral |= names_any(subquery, &earlier);
            }
            earlier.extend(unnest_names::name_of(factor).map(|name| name.value.clone()));
        }
    }
}

fn names_any(query: &Query, tables: &[String]) -> bool {
    let mut found = Tables::default();
    let _ = walk::read(query, &mut found);
    tables.iter().any(|table| found.named.contains(table) && !found.own.contains(table))
}

/// The tables that qualify columns in a query, and those in any of its `FROM` clauses.
#[derive(Default)]
struct Tables {
    named: Vec<String>,
    own: Vec<String>,
}

impl Visitor for Tables {
    type Break = QueryError;

    fn pre_visit_select(&mut self, select: &Select) -> ControlFlow<QueryError> {
        self.own.extend(using::table_names(&select.from));
        self.named.extend(select.projection.iter().filter_map(outer_wildcards::table_of).cloned());
        ControlFlow::Continue(())
    }

    fn pre_visit_expr(&mut self, expr: &Expr) -> ControlFlow<QueryError> {
        if let Expr::CompoundIdentifier(parts) = expr {
            self.named.extend(parts.iter().nth_back(1).map(|table| table.value.clone()));
        }
        ControlFlow::Continue(())
    }
}

/// Restates one item of `FROM`, but not the subqueries within it.
pub fn restate(table: &mut TableWithJoins) {
    use JoinOperator::{FullOuter, Right, RightOuter};
    restate_factor(&mut table.relation);
    for join in &mut table.joins {
        restate_factor(&mut join.relation);
        // DataFusion does not look into brackets. `decorrelate` refuses the join if it does read its left side.
        if matches!(join.join_operator, FullOuter(_) | Right(_) | RightOuter(_))
            && matches!(
                join.relation,
                TableFactor::Derived { lateral: true, .. } | TableFactor::UNNEST { .. }
            )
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
    let TableFactor::UNNEST { array_exprs, .. } = &*factor else { return };
    let mut has_query = false;
    let _ = walk::expressions(array_exprs, |expr| {
        has_query |= outer_columns::has_query(expr);
        Ok(())
    });
    if has_query {
        let name = unnest_names::name_of(factor).cloned();
        *factor = selects::derived(selects::select_all(factor.clone()), name, true);
    }
}
