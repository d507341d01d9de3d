//! Walks a syntax tree. The parser's own traversal is compiled again for each type of visitor, at thousands of functions
//! a time, so there is one visitor that reads and one that edits, and each calls a closure.

use std::ops::ControlFlow;

use datafusion::sql::sqlparser::ast::{
    Expr, Ident, OrderBy, Query, Select, Statement, TableFactor, Visit, VisitMut, Visitor,
    VisitorMut,
};

use super::tables;
use crate::error::{QueryError, Result};

type Flow = ControlFlow<QueryError>;

/// A node that [`read`] shows, before the nodes within it.
pub(crate) enum Part<'a> {
    Select(&'a Select),
    Table(&'a TableFactor),
    Expr(&'a Expr),
}

/// A node that [`edit`] shows. It enters a node before the nodes within it, and leaves it after them.
pub(crate) enum Step<'a> {
    EnterStatement(&'a mut Statement),
    EnterQuery(&'a mut Query),
    LeaveQuery(&'a mut Query),
    EnterSelect(&'a mut Select),
    LeaveSelect(&'a mut Select),
    EnterTable(&'a mut TableFactor),
    LeaveTable(&'a mut TableFactor),
    EnterExpr(&'a mut Expr),
    LeaveExpr(&'a mut Expr),
    Name(&'a mut Ident),
}

/// Shows `node` and its descendants to `visit`.
pub(crate) fn read(node: &impl Visit, mut visit: impl FnMut(Part)) {
    let _ = node.visit(&mut Reader(&mut |part| {
        visit(part);
        ControlFlow::Continue(())
    }));
}

/// Calls `check` on each expression in `node`, outer ones first, up to the first error.
pub(crate) fn expressions(
    node: &impl Visit,
    mut check: impl FnMut(&Expr) -> Result<()>,
) -> Result<()> {
    let outcome = node.visit(&mut Reader(&mut |part| match part {
        Part::Expr(expr) => flow(check(expr)),
        _ => ControlFlow::Continue(()),
    }));
    outcome.break_value().map_or(Ok(()), Err)
}

/// Whether `node` has such an expression.
pub(crate) fn any(node: &impl Visit, is_wanted: impl Fn(&Expr) -> bool) -> bool {
    let mut is_found = false;
    read(node, |part| is_found |= matches!(part, Part::Expr(expr) if is_wanted(expr)));
    is_found
}

/// Lets `change` edit `node` and its descendants, up to the first error.
pub(crate) fn try_edit(
    node: &mut impl VisitMut,
    mut change: impl FnMut(Step) -> Result<()>,
) -> Result<()> {
    node.visit(&mut Editor(&mut |step| flow(change(step)))).break_value().map_or(Ok(()), Err)
}

/// [`try_edit`] for a change that cannot fail.
pub(crate) fn edit(node: &mut impl VisitMut, mut change: impl FnMut(Step)) {
    let _ = node.visit(&mut Editor(&mut |step| {
        change(step);
        ControlFlow::Continue(())
    }));
}

/// Calls `change` on each expression in `node`, inner ones first.
pub(crate) fn edit_expressions(node: &mut impl VisitMut, change: &mut dyn FnMut(&mut Expr)) {
    edit(node, |step| {
        if let Step::LeaveExpr(expr) = step {
            change(expr);
        }
    });
}

/// Calls `change` on each expression outside of subqueries and of those for which `is_skipped` holds, inner ones first.
pub(crate) fn edit_outside(
    node: &mut impl VisitMut,
    is_skipped: &dyn Fn(&Expr) -> bool,
    change: &mut dyn FnMut(&mut Expr),
) {
    // How deep the walk is within a skipped node.
    let mut depth = 0;
    edit(node, |step| match step {
        Step::EnterQuery(_) => depth += 1,
        Step::EnterExpr(expr) if depth > 0 || is_skipped(expr) => depth += 1,
        Step::LeaveExpr(expr) if depth == 0 => change(expr),
        Step::LeaveQuery(_) | Step::LeaveExpr(_) => depth -= 1,
        _ => {}
    });
}

/// Calls `change` on each expression of a `SELECT` and its `ORDER BY`, outside of subqueries.
pub(crate) fn edit_clauses(
    select: &mut Select,
    order_by: Option<&mut OrderBy>,
    change: &mut dyn FnMut(&mut Expr),
) {
    edit_outside(select, &|_| false, change);
    order_by.into_iter().for_each(|keys| edit_outside(keys, &|_| false, change));
}

/// [`try_edit`] that also passes the tables of each subquery around a step. They hide outer tables of the same name.
pub(crate) fn edit_with_inner_tables(
    node: &mut impl VisitMut,
    mut change: impl FnMut(Step, &[Vec<String>]) -> Result<()>,
) -> Result<()> {
    let mut inner: Vec<Vec<String>> = Vec::new();
    try_edit(node, |step| {
        match &step {
            Step::EnterQuery(_) => inner.push(Vec::new()),
            // They stay for `ORDER BY`, which follows the `SELECT`.
            Step::EnterSelect(select) if let Some(own) = inner.last_mut() => {
                *own = tables::names(&select.from);
            }
            Step::LeaveQuery(_) => drop(inner.pop()),
            _ => {}
        }
        change(step, &inner)
    })
}

fn flow(result: Result<()>) -> Flow {
    result.map_or_else(ControlFlow::Break, ControlFlow::Continue)
}

struct Reader<'a>(&'a mut dyn FnMut(Part) -> Flow);
struct Editor<'a>(&'a mut dyn FnMut(Step) -> Flow);

macro_rules! hooks {
    ($($hook:ident($node:ty) => $variant:path,)+) => {
        type Break = QueryError;
        $(fn $hook(&mut self, node: $node) -> Flow {
            self.0($variant(node))
        })+
    };
}

impl Visitor for Reader<'_> {
    hooks! {
        pre_visit_select(&Select) => Part::Select,
        pre_visit_table_factor(&TableFactor) => Part::Table,
        pre_visit_expr(&Expr) => Part::Expr,
    }
}

impl VisitorMut for Editor<'_> {
    hooks! {
        pre_visit_statement(&mut Statement) => Step::EnterStatement,
        pre_visit_query(&mut Query) => Step::EnterQuery,
        post_visit_query(&mut Query) => Step::LeaveQuery,
        pre_visit_select(&mut Select) => Step::EnterSelect,
        post_visit_select(&mut Select) => Step::LeaveSelect,
        pre_visit_table_factor(&mut TableFactor) => Step::EnterTable,
        post_visit_table_factor(&mut TableFactor) => Step::LeaveTable,
        pre_visit_expr(&mut Expr) => Step::EnterExpr,
        post_visit_expr(&mut Expr) => Step::LeaveExpr,
        pre_visit_ident(&mut Ident) => Step::Name,
    }
}
