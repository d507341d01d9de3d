//! Finds each `SELECT` that `selects` must plan in two steps, and prepares the names of the others.
//!
//! DataFusion names a selected outer column `outer_ref(t.a)`, which `decorrelate::plan_table` corrects for a subquery
//! in `FROM`. So where there is an outer query, `WITH` queries and the operands of set operations become such subqueries.

use std::ops::ControlFlow;

use datafusion::sql::sqlparser::ast::{
    Expr, Ident, OrderBy, Query, Select, SelectItem, SetExpr, SetOperator, TableFactor, VisitMut,
    VisitorMut,
};
use nilas_base::HashSet;

use super::selects::{MARK, NAMED, derived, query_of, select_all, subquery, wrap};
use super::{aliases, group_keys, laterals, outer_wildcards, select_items, using};
use crate::error::{QueryError, Result};
use crate::sql::syntax::walk::{self, flow};

/// Rewrites a statement whose names have been resolved.
pub fn apply(node: &mut impl VisitMut) -> Result<()> {
    walk::edit(node, &mut Marker { depth: 0, has_outer_wildcards: false })
}

struct Marker {
    /// The expressions and lateral subqueries that are being visited. Only within one can a query have outer columns.
    depth: usize,
    /// Whether one has been seen so far, which saves most statements the search for them.
    has_outer_wildcards: bool,
}

impl VisitorMut for Marker {
    type Break = QueryError;

    fn pre_visit_expr(&mut self, _: &mut Expr) -> ControlFlow<QueryError> {
        self.depth += 1;
        ControlFlow::Continue(())
    }

    fn post_visit_expr(&mut self, _: &mut Expr) -> ControlFlow<QueryError> {
        self.depth -= 1;
        ControlFlow::Continue(())
    }

    fn pre_visit_table_factor(&mut self, table: &mut TableFactor) -> ControlFlow<QueryError> {
        self.depth += usize::from(matches!(table, TableFactor::Derived { lateral: true, .. }));
        ControlFlow::Continue(())
    }

    fn post_visit_table_factor(&mut self, table: &mut TableFactor) -> ControlFlow<QueryError> {
        self.depth -= usize::from(matches!(table, TableFactor::Derived { lateral: true, .. }));
        ControlFlow::Continue(())
    }

    fn pre_visit_select(&mut self, select: &mut Select) -> ControlFlow<QueryError> {
        if self.depth == 0 {
            laterals::add_keywords(select);
        } else if select.projection.iter().any(|item| outer_wildcards::table_of(item).is_some()) {
            self.has_outer_wildcards |= outer_wildcards::are_in(&*select);
        }
        ControlFlow::Continue(())
    }

    fn post_visit_select(&mut self, select: &mut Select) -> ControlFlow<QueryError> {
        select.from.iter_mut().for_each(laterals::restate);
        ControlFlow::Continue(())
    }

    fn post_visit_query(&mut self, query: &mut Query) -> ControlFlow<QueryError> {
        for definition in query.with.iter_mut().flat_map(|with| &mut with.cte_tables) {
            if self.may_select_outer(&definition.query.body) {
                *definition.query = select_all(subquery(Query::clone(&definition.query), None));
            }
        }
        let SetExpr::Select(select) = &mut *query.body else {
            return flow(self.mark_operands(&mut query.body));
        };
        match self.mark(select, &mut query.order_by) {
            Ok(None) => {}
            Ok(Some(mark)) => {
                let with = query.with.take();
                wrap(query, mark);
                query.with = with;
            }
            Err(error) => return ControlFlow::Break(error),
        }
        ControlFlow::Continue(())
    }
}

impl Marker {
    /// The mark that `select` needs, if any.
    fn mark(&self, select: &mut Select, order_by: &mut Option<OrderBy>) -> Result<Option<&str>> {
        if self.needs_columns(select, order_by.as_ref()) {
            return Ok(Some(MARK));
        }
        select_items::separate(&mut select.projection, order_by.as_mut())?;
        Ok(aliases::hide(select, order_by)?.then_some(NAMED))
    }

    fn mark_operands(&self, body: &mut SetExpr) -> Result<()> {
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

    fn mark_operand(&self, operand: &mut SetExpr) -> Result<()> {
        let mark = match operand {
            SetExpr::Select(select) => self.mark(select, &mut None)?,
            _ => None,
        };
        if mark.is_some() || self.may_select_outer(operand) {
            *operand = *select_all(subquery(query_of(operand.clone()), mark)).body;
        }
        Ok(())
    }

    /// Whether a column of the result may be an outer one without an alias.
    fn may_select_outer(&self, body: &SetExpr) -> bool {
        let is_column = |item: &SelectItem| {
            matches!(
                item,
                SelectItem::UnnamedExpr(Expr::Identifier(_) | Expr::CompoundIdentifier(_))
            )
        };
        match body {
            SetExpr::Select(select) => self.depth > 0 && select.projection.iter().any(is_column),
            SetExpr::Query(query) => self.may_select_outer(&query.body),
            _ => false,
        }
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
        !select.from.is_empty()
            && (using::has_merges(&select.from)
                || self.depth > 0 && select.from.iter().any(laterals::has_subquery)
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
