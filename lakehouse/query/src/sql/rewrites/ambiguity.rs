//! In a subquery, DataFusion takes a name that two of its tables have for a column of the outer query.
//! The plan does not show how a column was written, so the check compares it with the statement's bare names.

use datafusion::common::plan_err;
use datafusion::error::Result;
use datafusion::logical_expr::{Expr, LogicalPlan};
use datafusion::sql::sqlparser::ast::{self, OrderBy, Select, TableFactor, TableWithJoins};
use nilas_base::HashSet;

use crate::sql::passes::subqueries::for_each_expression;
use crate::sql::syntax::walk;

/// The names that stand without a table in a subquery that has several tables.
#[derive(Default)]
pub(crate) struct BareNames(HashSet<String>);

impl BareNames {
    /// Notes the names in a `SELECT` that has an outer query.
    pub(crate) fn add(&mut self, select: &mut Select, order_by: &mut Option<OrderBy>) {
        let is_joined = |table: &TableWithJoins| {
            !table.joins.is_empty()
                || matches!(
                    table.relation,
                    TableFactor::NestedJoin { .. } | TableFactor::Derived { alias: None, .. }
                )
        };
        if select.from.len() > 1 || select.from.iter().any(is_joined) {
            walk::edit_clauses(select, order_by.as_mut(), &mut |expr| {
                if let ast::Expr::Identifier(name) = expr {
                    self.0.insert(name.value.clone());
                }
            });
        }
    }

    /// Fails if an outer column has one of the names, and two inner columns have it too.
    pub(crate) fn check(&self, plan: &LogicalPlan) -> Result<()> {
        if self.0.is_empty() {
            return Ok(());
        }
        for_each_expression(plan, &mut |node, expr| {
            let Expr::OuterReferenceColumn(_, column) = expr else { return Ok(()) };
            let inner = node.inputs().into_iter().flat_map(|input| input.schema().fields().iter());
            let name = &column.name;
            if self.0.contains(name) && inner.filter(|field| field.name() == name).count() > 1 {
                return plan_err!("the column {name} is ambiguous in a subquery; name its table");
            }
            Ok(())
        })
    }
}
