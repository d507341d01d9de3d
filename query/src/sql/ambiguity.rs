//! In a subquery, DataFusion takes a name that two of its tables have for a column of the outer query.
//! The plan does not show how a column was written, so the check compares it with the statement's qualified names.

use std::ops::ControlFlow;

use datafusion::common::plan_err;
use datafusion::common::tree_node::{TreeNode, TreeNodeRecursion};
use datafusion::error::Result;
use datafusion::logical_expr::{Expr, LogicalPlan};
use datafusion::sql::sqlparser::ast::{self, Visit, visit_expressions};
use nilas_base::HashSet;

/// Each table and column that a statement writes as `table.column`.
#[derive(Default)]
pub struct QualifiedNames(HashSet<(String, String)>);

impl QualifiedNames {
    pub fn of(node: &impl Visit) -> Self {
        let mut names = HashSet::default();
        let _ = visit_expressions(node, |expr| {
            let parts: Vec<&ast::Ident> = match expr {
                ast::Expr::CompoundIdentifier(parts) => parts.iter().collect(),
                // As in `table.column[1]`.
                ast::Expr::CompoundFieldAccess { root, access_chain } => {
                    let dotted = access_chain.iter().map_while(|access| match access {
                        ast::AccessExpr::Dot(part) => Some(part),
                        ast::AccessExpr::Subscript(_) => None,
                    });
                    let parts = [&**root].into_iter().chain(dotted).map_while(|part| match part {
                        ast::Expr::Identifier(name) => Some(name),
                        _ => None,
                    });
                    parts.collect()
                }
                _ => Vec::new(),
            };
            names.extend(
                parts.windows(2).map(|pair| (pair[0].value.clone(), pair[1].value.clone())),
            );
            ControlFlow::<()>::Continue(())
        });
        Self(names)
    }

    /// Fails if an outer column that is never written with its table has the name of an inner one.
    pub fn check(&self, plan: &LogicalPlan) -> Result<()> {
        let check = |node: &LogicalPlan, expr: &Expr| {
            let Expr::OuterReferenceColumn(_, column) = expr else { return Ok(()) };
            let table = column.relation.as_ref().map_or("", |relation| relation.table());
            let inputs = node.inputs();
            let inner = inputs.iter().flat_map(|input| input.schema().fields().iter());
            if inner.filter(|field| *field.name() == column.name).count() > 1
                && !self.0.contains(&(table.to_owned(), column.name.clone()))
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
