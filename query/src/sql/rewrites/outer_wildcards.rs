//! `t.*` of an outer query's table, as in `t, LATERAL (SELECT t.*)`. The planner of a subquery cannot list the outer
//! columns, so the outer query expands these wildcards once its own tables have been planned.

use std::ops::ControlFlow;

use datafusion::error::Result;
use datafusion::logical_expr::LogicalPlan;
use datafusion::sql::sqlparser::ast::{
    Select, SelectItem, SelectItemQualifiedWildcardKind, TableFactor, TableWithJoins, Visit,
    VisitMut, Visitor, VisitorMut,
};

use super::{select_items, using};
use crate::error::QueryError;
use crate::sql::syntax::walk;

/// The `t` of `t.*`.
pub fn table_of(item: &SelectItem) -> Option<&String> {
    let SelectItem::QualifiedWildcard(SelectItemQualifiedWildcardKind::ObjectName(name), _) = item
    else {
        return None;
    };
    Some(&name.0.last()?.as_ident()?.value)
}

/// Whether a `SELECT` in `node` has the wildcard of a table that is not its own.
pub fn are_in(node: &impl Visit) -> bool {
    let mut search = Search { is_found: false };
    let _ = walk::read(node, &mut search);
    search.is_found
}

struct Search {
    is_found: bool,
}

impl Visitor for Search {
    type Break = QueryError;

    fn pre_visit_select(&mut self, select: &Select) -> ControlFlow<QueryError> {
        let mut tables = select.projection.iter().filter_map(table_of);
        self.is_found |= tables.any(|table| !using::table_names(&select.from).contains(table));
        ControlFlow::Continue(())
    }
}

/// Expands the wildcards in `node` that name a table of `outer`.
pub fn expand(node: &mut impl VisitMut, outer: &LogicalPlan) -> Result<()> {
    Ok(walk::edit(node, &mut Expansion { outer, inner_tables: Vec::new() })?)
}

/// The same for the parts of `table` that can read the `earlier` tables of their `FROM`.
pub fn expand_lateral(table: &mut TableWithJoins, earlier: &LogicalPlan) -> Result<()> {
    let joined = table.joins.iter_mut().map(|join| &mut join.relation);
    for factor in joined.chain([&mut table.relation]) {
        match factor {
            TableFactor::Derived { lateral: true, subquery, .. } => {
                expand(&mut **subquery, earlier)?
            }
            TableFactor::NestedJoin { table_with_joins, .. } => {
                expand_lateral(table_with_joins, earlier)?
            }
            _ => {}
        }
    }
    Ok(())
}

struct Expansion<'a> {
    outer: &'a LogicalPlan,
    /// The tables of each `SELECT` that is being visited. They hide outer tables of the same name.
    inner_tables: Vec<Vec<String>>,
}

impl Expansion<'_> {
    fn is_outer(&self, name: &str) -> bool {
        let mut tables = self.outer.schema().iter().filter_map(|(table, _)| table);
        tables.any(|table| table.table() == name)
            && self.inner_tables.iter().flatten().all(|inner| inner != name)
    }

    fn expand_items(&self, items: &mut Vec<SelectItem>) -> crate::error::Result<()> {
        for item in std::mem::take(items) {
            if table_of(&item).is_some_and(|table| self.is_outer(table)) {
                let mut columns = select_items::expand(vec![item], self.outer)?;
                columns.iter_mut().for_each(name_hidden_key);
                items.extend(columns);
            } else {
                items.push(item);
            }
        }
        Ok(())
    }
}

/// Gives a table's own key of `USING` its written name.
fn name_hidden_key(item: &mut SelectItem) {
    let Some((expr, name)) = select_items::name_of(item) else { return };
    let mut alias = name.clone();
    alias.value.truncate(using::key_name(&name.value).len());
    if alias.value != name.value {
        *item = SelectItem::ExprWithAlias { expr: expr.clone(), alias };
    }
}

impl VisitorMut for Expansion<'_> {
    type Break = QueryError;

    fn pre_visit_select(&mut self, select: &mut Select) -> ControlFlow<QueryError> {
        self.inner_tables.push(using::table_names(&select.from));
        walk::flow(self.expand_items(&mut select.projection))
    }

    fn post_visit_select(&mut self, _: &mut Select) -> ControlFlow<QueryError> {
        self.inner_tables.pop();
        ControlFlow::Continue(())
    }
}
