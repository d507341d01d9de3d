//! `count(t.*)` counts the rows to which `t` contributes. That is `count(*)`, unless an outer join can leave `t` out.
//! `refusals` rejects the calls that are not restated here.

use datafusion::sql::sqlparser::ast::{
    DuplicateTreatment, Expr, FunctionArg, FunctionArgExpr, FunctionArguments, JoinOperator,
    OrderBy, Select, TableFactor, TableWithJoins,
};

use super::unnest_names;
use crate::sql::syntax::walk;

/// Rewrites one `SELECT`, with the `ORDER BY` that belongs to it.
pub fn restate(select: &mut Select, order_by: Option<&mut OrderBy>) {
    let tables: Vec<String> = select.from.iter().flat_map(in_every_row).collect();
    let mut change = |expr: &mut Expr| {
        if let Expr::Function(call) = expr
            && call.name.to_string().eq_ignore_ascii_case("count")
            && let FunctionArguments::List(list) = &mut call.args
            && list.duplicate_treatment != Some(DuplicateTreatment::Distinct)
            && let [FunctionArg::Unnamed(argument)] = &mut list.args[..]
            && let FunctionArgExpr::QualifiedWildcard(name) = &*argument
            && let [table] = &name.0[..]
            && table.as_ident().is_some_and(|it| tables.contains(&it.value.to_lowercase()))
        {
            *argument = FunctionArgExpr::Wildcard;
        }
    };
    walk::edit_outside(select, &|_| false, &mut change);
    if let Some(order_by) = order_by {
        walk::edit_outside(order_by, &|_| false, &mut change);
    }
}

/// The tables that no join pads with nulls, in lower case.
fn in_every_row(from: &TableWithJoins) -> Vec<String> {
    let names = |table: &TableFactor| match table {
        TableFactor::NestedJoin { table_with_joins, alias: None } => in_every_row(table_with_joins),
        other => Vec::from_iter(unnest_names::name_of(other).map(|it| it.value.to_lowercase())),
    };
    let mut tables = names(&from.relation);
    for join in &from.joins {
        match join.join_operator {
            JoinOperator::Join(_) | JoinOperator::Inner(_) | JoinOperator::CrossJoin(_) => {
                tables.extend(names(&join.relation));
            }
            JoinOperator::Right(_)
            | JoinOperator::RightOuter(_)
            | JoinOperator::RightSemi(_)
            | JoinOperator::RightAnti(_) => tables = names(&join.relation),
            JoinOperator::FullOuter(_) => tables.clear(),
            _ => {}
        }
    }
    tables
}
