//! `count(t.*)` counts the rows to which `t` contributes. That is `count(*)`, unless an outer join can leave `t` out.
//! `refusals` rejects the calls that are not restated here.

use datafusion::sql::sqlparser::ast::{
    DuplicateTreatment, Expr, FunctionArg, FunctionArgExpr, FunctionArguments, JoinOperator,
    OrderBy, Select, TableFactor, TableWithJoins,
};

use crate::sql::syntax::{tables, walk};

/// Rewrites one `SELECT`, with the `ORDER BY` that belongs to it.
pub(crate) fn restate(select: &mut Select, order_by: Option<&mut OrderBy>) {
    let tables: Vec<String> = select.from.iter().flat_map(in_every_row).collect();
    walk::edit_clauses(select, order_by, &mut |expr| {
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
    });
}

/// The tables that no join pads with nulls, in lower case.
fn in_every_row(from: &TableWithJoins) -> Vec<String> {
    let names = |table: &TableFactor| match table {
        TableFactor::NestedJoin { table_with_joins, alias: None } => in_every_row(table_with_joins),
        other => Vec::from_iter(tables::name_of(other).map(|it| it.value.to_lowercase())),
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
