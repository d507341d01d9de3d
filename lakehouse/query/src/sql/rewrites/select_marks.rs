//! Finds each `SELECT` that `selects` must plan in two steps, and prepares the names of the others.
//!
//! DataFusion names a selected outer column `outer_ref(t.a)`, which `decorrelate::correct_table` corrects for a subquery
//! in `FROM`. So where there is an outer query, the operands of set operations become such subqueries.

use datafusion::sql::sqlparser::ast::{
    Ident, OrderBy, Query, Select, SelectItem, SetExpr, SetOperator, TableFactor, VisitMut,
};
use nilas_base::HashSet;

use super::ambiguity::BareNames;
use super::selects::{MARK, derived, query_of, select_all, subquery, wrap};
use super::{aliases, group_keys, laterals, outer_wildcards, select_items, using};
use crate::error::Result;
use crate::sql::syntax::walk::{self, Step};

/// Rewrites a statement whose names have been resolved.
pub(crate) fn apply(node: &mut impl VisitMut) -> Result<BareNames> {
    let mut marker = Marker::default();
    walk::try_edit(node, |step| marker.visit(step))?;
    Ok(marker.bare_names)
}

#[derive(Default)]
struct Marker {
    /// The expressions and lateral subqueries that are being visited. Only within one can a query have outer columns.
    depth: usize,
    /// Whether one has been seen so far, which saves most statements the search for them.
    has_outer_wildcards: bool,
    bare_names: BareNames,
}

impl Marker {
    fn visit(&mut self, step: Step) -> Result<()> {
        use TableFactor::Derived;
        match step {
            Step::EnterExpr(_) | Step::EnterTable(Derived { lateral: true, .. }) => self.depth += 1,
            Step::LeaveExpr(_) | Step::LeaveTable(Derived { lateral: true, .. }) => self.depth -= 1,
            Step::EnterSelect(select) if self.depth == 0 => laterals::add_keywords(select),
            Step::EnterSelect(select)
                if select.projection.iter().any(|it| outer_wildcards::table_of(it).is_some()) =>
            {
                self.has_outer_wildcards |= outer_wildcards::are_in(&*select);
            }
            Step::LeaveSelect(select) => select.from.iter_mut().for_each(laterals::restate),
            Step::LeaveQuery(query) => self.mark_query(query)?,
            _ => {}
        }
        Ok(())
    }

    fn mark_query(&mut self, query: &mut Query) -> Result<()> {
        let SetExpr::Select(select) = &mut *query.body else {
            return self.mark_operands(&mut query.body);
        };
        if self.prepare(select, &mut query.order_by)? {
            let with = query.with.take();
            wrap(query, MARK);
            query.with = with;
        }
        Ok(())
    }

    /// Returns whether `select` needs the [`MARK`], and otherwise prepares its names.
    fn prepare(&mut self, select: &mut Select, order_by: &mut Option<OrderBy>) -> Result<bool> {
        if self.depth > 0 {
            self.bare_names.add(select, order_by);
        }
        if self.needs_columns(select, order_by.as_ref()) {
            return Ok(true);
        }
        select_items::separate(&mut select.projection, order_by.as_mut())?;
        Ok(false)
    }

    fn mark_operands(&mut self, body: &mut SetExpr) -> Result<()> {
        let mut bodies = vec![body];
        while let Some(body) = bodies.pop() {
            if let SetExpr::SetOperation { left, right, op, .. } = body {
                for operand in [&mut **left, &mut **right] {
                    // DataFusion joins the sides of `INTERSECT` and `EXCEPT` by name. An alias numbers the repeats.
                    let needs_alias = *op != SetOperator::Union && repeats_name(operand);
                    self.mark_operand(operand)?;
                    if needs_alias {
                        let name = Some(Ident::with_quote('"', "$operand"));
                        *operand =
                            *select_all(derived(query_of(operand.clone()), name, false)).body;
                    }
                    bodies.push(operand);
                }
            }
        }
        Ok(())
    }

    fn mark_operand(&mut self, operand: &mut SetExpr) -> Result<()> {
        let mark = match operand {
            SetExpr::Select(select) => self.prepare(select, &mut None)?.then_some(MARK),
            SetExpr::SetOperation { .. } => return Ok(()),
            _ => None,
        };
        if mark.is_some() || self.depth > 0 {
            *operand = *select_all(subquery(query_of(operand.clone()), mark)).body;
        }
        Ok(())
    }

    fn needs_columns(&self, select: &Select, order_by: Option<&OrderBy>) -> bool {
        let is_expanded_here = |item: &SelectItem| match item {
            SelectItem::Wildcard(options) => {
                select.projection.len() > 1 || *options != Default::default()
            }
            other => matches!(other, SelectItem::QualifiedWildcard(..)),
        };
        if self.has_outer_wildcards
            && (outer_wildcards::are_in(select) || order_by.is_some_and(outer_wildcards::are_in))
        {
            return true;
        }
        aliases::can_be_confused(select, order_by)
            || !select.from.is_empty()
                && (using::has_merges(&select.from)
                    || self.depth > 0 && select.from.iter().any(laterals::are_in)
                    || group_keys::needs_columns(select)
                    || select.projection.iter().any(is_expanded_here))
    }
}

fn repeats_name(operand: &SetExpr) -> bool {
    let select = match operand {
        SetExpr::Select(select) => select,
        SetExpr::Query(query) => return repeats_name(&query.body),
        _ => return false,
    };
    // A wildcard may stand for any names.
    let mut seen = HashSet::default();
    let mut names = select.projection.iter().map(select_items::name_of);
    names.any(|name| name.is_none_or(|(_, name)| !seen.insert(&name.value)))
}
