//! `t.*` of an outer query's table, as in `t, LATERAL (SELECT t.*)`. The planner of a subquery cannot list the outer
//! columns, so the outer query expands these wildcards once its own tables have been planned.

use datafusion::error::Result;
use datafusion::logical_expr::LogicalPlan;
use datafusion::sql::sqlparser::ast::{
    SelectItem, SelectItemQualifiedWildcardKind, TableFactor, TableWithJoins, Visit, VisitMut,
};

use super::{select_items, using};
use crate::sql::syntax::tables;
use crate::sql::syntax::walk::{self, Part, Step};

/// The `t` of `t.*`.
pub(crate) fn table_of(item: &SelectItem) -> Option<&String> {
    let SelectItem::QualifiedWildcard(SelectItemQualifiedWildcardKind::ObjectName(name), _) = item
    else {
        return None;
    };
    Some(&name.0.last()?.as_ident()?.value)
}

/// Whether a `SELECT` in `node` has the wildcard of a table that is not its own.
pub(crate) fn are_in(node: &impl Visit) -> bool {
    let mut is_found = false;
    walk::read(node, |part| {
        if let Part::Select(select) = part {
            let mut named = select.projection.iter().filter_map(table_of);
            is_found |= named.any(|table| !tables::names(&select.from).contains(table));
        }
    });
    is_found
}

/// Expands the wildcards in `node` that name a table of `outer`.
pub(crate) fn expand(node: &mut impl VisitMut, outer: &LogicalPlan) -> Result<()> {
    Ok(walk::edit_with_inner_tables(node, |step, inner| {
        let Step::EnterSelect(select) = step else { return Ok(()) };
        let is_outer = |name: &String| {
            outer.schema().iter().any(|(table, _)| table.is_some_and(|it| it.table() == name))
                && !inner.iter().any(|tables| tables.contains(name))
        };
        for item in std::mem::take(&mut select.projection) {
            if table_of(&item).is_some_and(is_outer) {
                let mut columns = select_items::expand(vec![item], outer)?;
                columns.iter_mut().for_each(name_hidden_key);
                select.projection.extend(columns);
            } else {
                select.projection.push(item);
            }
        }
        Ok(())
    })?)
}

/// The same for the parts of `table` that can read the `earlier` tables of their `FROM`.
pub(crate) fn expand_lateral(table: &mut TableWithJoins, earlier: &LogicalPlan) -> Result<()> {
    for factor in tables::leaves_mut(table) {
        if let TableFactor::Derived { lateral: true, subquery, .. } = factor {
            expand(&mut **subquery, earlier)?;
        }
    }
    Ok(())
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
