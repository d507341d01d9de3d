//! Finds the outer columns that a subquery reads. DataFusion's own list leaves out those of nested subqueries, and
//! includes those that a `LATERAL` join within the subquery provides. A name refers to the nearest query that has it.

use std::cell::RefCell;
use std::sync::Arc;

use datafusion::common::tree_node::{Transformed, TreeNode, TreeNodeRecursion};
use datafusion::common::{Column, DFSchema, DFSchemaRef};
use datafusion::error::Result;
use datafusion::logical_expr::{Expr, LogicalPlan, Subquery};

use super::build;
use crate::sql::passes::convert::rewrite_expressions;

pub(crate) fn subquery_of(expr: &Expr) -> Option<&Subquery> {
    match expr {
        Expr::ScalarSubquery(subquery) => Some(subquery),
        Expr::Exists(exists) => Some(&exists.subquery),
        Expr::InSubquery(among) => Some(&among.subquery),
        Expr::SetComparison(comparison) => Some(&comparison.subquery),
        _ => None,
    }
}

pub(crate) fn subquery_of_mut(expr: &mut Expr) -> Option<&mut Subquery> {
    match expr {
        Expr::ScalarSubquery(subquery) => Some(subquery),
        Expr::Exists(exists) => Some(&mut exists.subquery),
        Expr::InSubquery(among) => Some(&mut among.subquery),
        Expr::SetComparison(comparison) => Some(&mut comparison.subquery),
        _ => None,
    }
}

pub(crate) fn has_subquery(expr: &Expr) -> bool {
    matches!(expr.exists(|expr| Ok(subquery_of(expr).is_some())), Ok(true))
}

/// An outer reference has the exact qualifier of its column, so one without a qualifier matches no table's column.
pub(crate) fn defines(schema: &DFSchema, column: &Column) -> bool {
    schema
        .iter()
        .any(|(table, field)| *field.name() == column.name && table == column.relation.as_ref())
}

pub(crate) fn is_correlated(plan: &LogicalPlan) -> Result<bool> {
    Ok(!outer_columns(plan)?.is_empty())
}

/// The distinct columns that `plan` reads from outside itself.
pub(crate) fn outer_columns(plan: &LogicalPlan) -> Result<Vec<Column>> {
    let found = RefCell::new(Vec::new());
    rename(plan.clone(), &|column| {
        let mut found = found.borrow_mut();
        if !found.contains(column) {
            found.push(column.clone());
        }
        None
    })?;
    Ok(found.into_inner())
}

type NewName<'a> = &'a dyn Fn(&Column) -> Option<Column>;

/// Renames the references to columns outside `plan`.
pub(crate) fn rename(plan: LogicalPlan, new_name: NewName<'_>) -> Result<LogicalPlan> {
    Ok(Scope { new_name, visible: Vec::new(), beside: Vec::new() }.visit(plan)?.data)
}

#[derive(Clone)]
struct Scope<'a> {
    new_name: NewName<'a>,
    /// The columns within the plan that hide outer ones.
    visible: Vec<DFSchemaRef>,
    /// The left sides of the enclosing joins, which only a lateral subquery sees.
    beside: Vec<DFSchemaRef>,
}

impl Scope<'_> {
    fn with_visible(&self, more: impl IntoIterator<Item = DFSchemaRef>) -> Self {
        let visible = self.visible.iter().cloned().chain(more).collect();
        Self { new_name: self.new_name, visible, beside: Vec::new() }
    }

    fn visit(&self, plan: LogicalPlan) -> Result<Transformed<LogicalPlan>> {
        if let LogicalPlan::Subquery(subquery) = plan {
            let scope = self.with_visible(self.beside.clone());
            let inner = scope.visit(Arc::unwrap_or_clone(subquery.subquery))?;
            return Ok(inner.update_data(build::subquery));
        }
        let nested = self.with_visible(plan.inputs().iter().map(|it| Arc::clone(it.schema())));
        let is_join = matches!(plan, LogicalPlan::Join(_));
        let mut scope = self.clone();
        let plan = plan.map_children(|input| {
            let input = scope.visit(input)?;
            if is_join {
                scope.beside.push(Arc::clone(input.data.schema()));
            }
            Ok(input)
        })?;
        plan.transform_data(|plan| plan.map_subqueries(|subquery| nested.visit(subquery)))?
            .transform_data(|plan| self.visit_expressions(plan))
    }

    fn visit_expressions(&self, node: LogicalPlan) -> Result<Transformed<LogicalPlan>> {
        if !node.contains_outer_reference() {
            return Ok(Transformed::no(node));
        }
        rewrite_expressions(node, |expr, _| {
            if let Expr::OuterReferenceColumn(field, column) = &expr
                && !self.visible.iter().any(|schema| defines(schema, column))
                && let Some(name) = (self.new_name)(column)
            {
                return Ok(Transformed::yes(Expr::OuterReferenceColumn(Arc::clone(field), name)));
            }
            Ok(Transformed::no(expr))
        })
    }
}

/// Passes the columns that a subquery in `ORDER BY` reads through the select list, as DataFusion does for other keys.
pub(crate) fn expose_to_sort(node: LogicalPlan) -> Result<Transformed<LogicalPlan>> {
    let LogicalPlan::Sort(sort) = &node else { return Ok(Transformed::no(node)) };
    let LogicalPlan::Projection(select) = &*sort.input else { return Ok(Transformed::no(node)) };
    let mut missing = Vec::new();
    node.apply_subqueries(|subquery| {
        for column in outer_columns(subquery)? {
            let is_missing = !defines(&select.schema, &column) && !missing.contains(&column);
            if is_missing && defines(select.input.schema(), &column) {
                missing.push(column);
            }
        }
        Ok(TreeNodeRecursion::Continue)
    })?;
    if missing.is_empty() {
        return Ok(Transformed::no(node));
    }
    // The column's own name could clash with an alias.
    let name = |column: &Column| format!("$sorted {column}");
    let added = missing.iter().map(|column| Expr::Column(column.clone()).alias(name(column)));
    let exprs = select.expr.iter().cloned().chain(added);
    let input = build::project(LogicalPlan::clone(&select.input), exprs)?;
    let results = build::columns(&select.schema);
    let new_name = |it: &Column| missing.contains(it).then(|| Column::new_unqualified(name(it)));
    let sort = build::with_input(node, input)?
        .map_subqueries(|subquery| rename(subquery, &new_name).map(Transformed::yes))?;
    build::project(sort.data, results).map(Transformed::yes)
}
