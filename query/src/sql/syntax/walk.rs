//! Walks a syntax tree. The parser's own traversal is compiled again for each type of visitor, at thousands of functions
//! a time, so all visitors go through trait objects here.

use std::ops::ControlFlow;

use datafusion::sql::sqlparser::ast::{self, Visit, VisitMut, Visitor, VisitorMut};

use crate::error::{QueryError, Result};

type Flow = ControlFlow<QueryError>;

/// Stops a visitor at an error.
pub fn flow(result: Result<()>) -> Flow {
    result.map_or_else(ControlFlow::Break, ControlFlow::Continue)
}

/// Shows `node` and its descendants to `visitor`, up to the first error.
pub fn read(node: &impl Visit, visitor: &mut dyn Visitor<Break = QueryError>) -> Result<()> {
    node.visit(&mut Reader(visitor)).break_value().map_or(Ok(()), Err)
}

/// Like [`read`], for a visitor that changes the tree.
pub fn edit(
    node: &mut impl VisitMut,
    visitor: &mut dyn VisitorMut<Break = QueryError>,
) -> Result<()> {
    node.visit(&mut Editor(visitor)).break_value().map_or(Ok(()), Err)
}

/// Calls `check` on each expression in `node`, outer ones first, up to the first error.
pub fn expressions(node: &impl Visit, check: impl FnMut(&ast::Expr) -> Result<()>) -> Result<()> {
    read(node, &mut Expressions(check))
}

/// Calls `change` on each expression in `node`, inner ones first.
pub fn edit_expressions(node: &mut impl VisitMut, change: &mut dyn FnMut(&mut ast::Expr)) {
    let _ = edit(node, &mut Changes(change));
}

/// Calls `change` on each expression outside of subqueries and of those for which `is_skipped` holds, inner ones first.
pub fn edit_outside(
    node: &mut impl VisitMut,
    is_skipped: &dyn Fn(&ast::Expr) -> bool,
    change: &mut dyn FnMut(&mut ast::Expr),
) {
    let _ = edit(node, &mut Outside { is_skipped, change, depth: 0 });
}

struct Outside<'a> {
    is_skipped: &'a dyn Fn(&ast::Expr) -> bool,
    change: &'a mut dyn FnMut(&mut ast::Expr),
    /// How deep the visit is within a skipped node.
    depth: usize,
}

impl VisitorMut for Outside<'_> {
    type Break = QueryError;

    fn pre_visit_query(&mut self, _: &mut ast::Query) -> Flow {
        self.depth += 1;
        ControlFlow::Continue(())
    }

    fn post_visit_query(&mut self, _: &mut ast::Query) -> Flow {
        self.depth -= 1;
        ControlFlow::Continue(())
    }

    fn pre_visit_expr(&mut self, expr: &mut ast::Expr) -> Flow {
        self.depth += usize::from(self.depth > 0 || (self.is_skipped)(expr));
        ControlFlow::Continue(())
    }

    fn post_visit_expr(&mut self, expr: &mut ast::Expr) -> Flow {
        match self.depth {
            0 => (self.change)(expr),
            _ => self.depth -= 1,
        }
        ControlFlow::Continue(())
    }
}

struct Changes<'a>(&'a mut dyn FnMut(&mut ast::Expr));

impl VisitorMut for Changes<'_> {
    type Break = QueryError;

    fn post_visit_expr(&mut self, expr: &mut ast::Expr) -> Flow {
        self.0(expr);
        ControlFlow::Continue(())
    }
}

struct Expressions<F>(F);

impl<F: FnMut(&ast::Expr) -> Result<()>> Visitor for Expressions<F> {
    type Break = QueryError;

    fn pre_visit_expr(&mut self, expr: &ast::Expr) -> Flow {
        flow(self.0(expr))
    }
}

struct Reader<'a>(&'a mut dyn Visitor<Break = QueryError>);
struct Editor<'a>(&'a mut dyn VisitorMut<Break = QueryError>);

macro_rules! forward {
    ($($($hook:ident),+: $node:ident;)+) => {
        // A hook that is not forwarded would never be called.
        #[deny(clippy::missing_trait_methods)]
        impl Visitor for Reader<'_> {
            type Break = QueryError;

            $($(fn $hook(&mut self, node: &ast::$node) -> Flow {
                self.0.$hook(node)
            })+)+
        }

        #[deny(clippy::missing_trait_methods)]
        impl VisitorMut for Editor<'_> {
            type Break = QueryError;

            $($(fn $hook(&mut self, node: &mut ast::$node) -> Flow {
                self.0.$hook(node)
            })+)+
        }
    };
}

forward! {
    pre_visit_statement, post_visit_statement: Statement;
    pre_visit_query, post_visit_query: Query;
    pre_visit_select, post_visit_select: Select;
    pre_visit_table_factor, post_visit_table_factor: TableFactor;
    pre_visit_relation, post_visit_relation: ObjectName;
    pre_visit_expr, post_visit_expr: Expr;
    pre_visit_value, post_visit_value: ValueWithSpan;
    pre_visit_ident, post_visit_ident: Ident;
    pre_visit_group_by, post_visit_group_by: GroupByExpr;
    pre_visit_order_by, post_visit_order_by: OrderBy;
    pre_visit_order_by_expr, post_visit_order_by_expr: OrderByExpr;
}
