//! In a subquery, DataFusion takes a name that two of its tables have for a column of the outer query.
//! The plan does not show how a column was written, so the check compares it with the statement's bare names.

use std::ops::ControlFlow;

use datafusion::common::plan_err;
use datafusion::common::tree_node::{TreeNode, TreeNodeRecursion};
use datafusion::error::Result;
use datafusion::logical_expr::{Expr, LogicalPlan};
use datafusion::sql::sqlparser::ast::{self, TableFactor, Visit, Visitor};
use nilas_base::HashSet;

use crate::error::QueryError;
use crate::sql::syntax::walk;

/// The names that stand without a table in a subquery that has several tables.
#[derive(Default)]
pub struct BareNames {
    names: HashSet<String>,
    /// For the statement and each query that is being visited, whether it has several tables.
    is_joined: Vec<bool>,
}

impl Visitor for BareNames {
    type Break = QueryError;

    fn pre_visit_statement(&mut self, _: &ast::Statement) -> ControlFlow<QueryError> {
        self.is_joined.push(false);
        ControlFlow::Continue(())
    }

    fn pre_visit_query(&mut self, _: &ast::Query) -> ControlFlow<QueryError> {
        self.is_joined.push(false);
        ControlFlow::Continue(())
    }

    fn post_visit_query(&mut self, _: &ast::Query) -> ControlFlow<QueryError> {
        self.is_joined.pop();
        ControlFlow::Continue(())
    }

    fn pre_visit_select(&mut self, select: &ast::Select) -> ControlFlow<QueryError> {
        if let [_, .., is_joined] = &mut self.is_joined[..] {
            *is_joined = select.from.len() > 1
                || select.from.iter().any(|table| {
                    !table.joins.is_empty()
                        || matches!(
                            table.relation,
                            TableFactor::NestedJoin { .. }
                                | TableFactor::Derived { alias: None, .. }
                        )
                });
        }
        ControlFlow::Continue(())
    }

    fn pre_visit_expr(&mut self, expr: &ast::Expr) -> ControlFlow<QueryError> {
        if let (ast::Expr::Identifier(name), Some(true)) = (expr, self.is_joined.last()) {
            self.names.insert(name.value.clone());
        }
        ControlFlow::Continue(())
    }
}

impl BareNames {
    pub fn of(node: &impl Visit) -> Self {
        let mut names = Self::default();
        let _ = walk::read(node, &mut names);
        names
    }

    /// Fails if an outer column has one of the names, and two inner columns have it too.
    pub fn check(&self, plan: &LogicalPlan) -> Result<()> {
        if self.names.is_empty() {
            return Ok(());
        }
        let check = |node: &LogicalPlan, expr: &Expr| {
            let Expr::OuterReferenceColumn(_, column) = expr else { return Ok(()) };
            let inputs = node.inputs();
            let inner = inputs.iter().flat_map(|input| input.schema().fields().iter());
            if self.names.contains(&column.name)
                && inner.filter(|field| *field.name() == column.name).count() > 1
            {
                return plan_err!(
                    "the column {} is ambiguous in a subquery; name its table",
                    column.name
                );
            }
            Ok(())
        };
        let visit = |node: &LogicalPlan| {
            node.apply_expressions(|expr| {
                expr.apply(|expr| check(node, expr).map(|()| TreeNodeRecursion::Continue))
            })
        };
        plan.apply_with_subqueries(visit).map(drop)
    }
}
