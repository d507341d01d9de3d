//! Lists the tables and joins of a `FROM` clause, without those of its subqueries.

use datafusion::sql::sqlparser::ast::{Ident, Join, TableFactor, TableWithJoins};

/// The operands of a chain of joins, in order.
pub(crate) fn operands(chain: &TableWithJoins) -> impl Iterator<Item = &TableFactor> {
    [&chain.relation].into_iter().chain(chain.joins.iter().map(|join| &join.relation))
}

pub(crate) fn operands_mut(chain: &mut TableWithJoins) -> impl Iterator<Item = &mut TableFactor> {
    [&mut chain.relation].into_iter().chain(chain.joins.iter_mut().map(|join| &mut join.relation))
}

/// The tables, subqueries and functions of a chain, also those in brackets.
pub(crate) fn leaves_mut(chain: &mut TableWithJoins) -> Vec<&mut TableFactor> {
    let leaves = operands_mut(chain).flat_map(|table| match table {
        TableFactor::NestedJoin { table_with_joins, .. } => leaves_mut(table_with_joins),
        leaf => vec![leaf],
    });
    leaves.collect()
}

/// The joins of a chain, also those in brackets.
pub(crate) fn joins(chain: &TableWithJoins) -> Vec<&Join> {
    let nested = operands(chain).flat_map(|table| match table {
        TableFactor::NestedJoin { table_with_joins, .. } => joins(table_with_joins),
        _ => Vec::new(),
    });
    chain.joins.iter().chain(nested).collect()
}

/// `table`, or the tables within it if it is a join in brackets that no alias hides.
pub(crate) fn visible(table: &TableFactor) -> Vec<&TableFactor> {
    match table {
        TableFactor::NestedJoin { table_with_joins, alias: None } => {
            operands(table_with_joins).flat_map(visible).collect()
        }
        other => vec![other],
    }
}

/// The name that qualifies the columns of `table`.
pub(crate) fn name_of(table: &TableFactor) -> Option<&Ident> {
    match table {
        TableFactor::Table { alias: None, name, .. } => name.0.last()?.as_ident(),
        TableFactor::Table { alias, .. }
        | TableFactor::Derived { alias, .. }
        | TableFactor::NestedJoin { alias, .. }
        | TableFactor::Function { alias, .. }
        | TableFactor::UNNEST { alias, .. } => alias.as_ref().map(|alias| &alias.name),
        _ => None,
    }
}

/// The names that qualify the columns of `from`.
pub(crate) fn names(from: &[TableWithJoins]) -> Vec<String> {
    let tables = from.iter().flat_map(operands).flat_map(visible);
    tables.filter_map(name_of).map(|name| name.value.clone()).collect()
}
