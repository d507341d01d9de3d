//! Constructors of plan nodes. Unlike DataFusion's builder, they resolve no names and add no grouping keys, so a node
//! has exactly the columns that it is given.

use std::sync::Arc;

use datafusion::common::tree_node::{Transformed, TreeNode};
use datafusion::common::{Column, DFSchema, NullEquality, Spans};
use datafusion::error::Result;
use datafusion::functions_window::expr_fn::row_number;
use datafusion::logical_expr::{
    Aggregate, Expr, Filter, Join, JoinConstraint, JoinType, LogicalPlan, Projection, SortExpr,
    Subquery, Union, Window,
};

pub(crate) fn columns(schema: &DFSchema) -> Vec<Expr> {
    schema.columns().into_iter().map(Expr::Column).collect()
}

pub(crate) fn column(plan: &LogicalPlan, position: usize) -> Expr {
    Expr::Column(plan.schema().qualified_field(position).into())
}

pub(crate) fn last_column(plan: &LogicalPlan) -> Expr {
    column(plan, plan.schema().fields().len() - 1)
}

/// Whether `schema` has all columns that `expr` reads outside its subqueries.
pub(crate) fn provides(schema: &DFSchema, expr: &Expr) -> bool {
    expr.column_refs().into_iter().all(|column| schema.has_column(column))
}

pub(crate) fn project(
    input: LogicalPlan,
    exprs: impl IntoIterator<Item = Expr>,
) -> Result<LogicalPlan> {
    Projection::try_new(exprs.into_iter().collect(), Arc::new(input)).map(LogicalPlan::Projection)
}

pub(crate) fn extend(
    input: LogicalPlan,
    added: impl IntoIterator<Item = Expr>,
) -> Result<LogicalPlan> {
    let own = columns(input.schema());
    project(input, own.into_iter().chain(added))
}

/// `exprs`, of which the first get the names of `schema`.
pub(crate) fn named(exprs: Vec<Expr>, schema: &DFSchema) -> Vec<Expr> {
    named_as(exprs, schema.columns())
}

pub(crate) fn named_as(mut exprs: Vec<Expr>, names: Vec<Column>) -> Vec<Expr> {
    for (expr, name) in exprs.iter_mut().zip(names) {
        if expr.try_as_col() != Some(&name) {
            *expr = std::mem::take(expr).unalias().alias_qualified(name.relation, name.name);
        }
    }
    exprs
}

pub(crate) fn rename(input: LogicalPlan, schema: &DFSchema) -> Result<LogicalPlan> {
    let exprs = named(columns(input.schema()), schema);
    project(input, exprs)
}

/// Renames the columns for which `new_name` returns a name, if there are any.
pub(crate) fn rename_some(
    input: LogicalPlan,
    new_name: impl Fn(&Column) -> Option<Column>,
) -> Result<LogicalPlan> {
    let columns = input.schema().columns();
    if columns.iter().all(|column| new_name(column).is_none()) {
        return Ok(input);
    }
    let renamed = columns.into_iter().map(|column| match new_name(&column) {
        Some(new) => Expr::Column(column).alias_qualified(new.relation, new.name),
        None => Expr::Column(column),
    });
    project(input, renamed)
}

/// Names the columns by their positions.
pub(crate) fn prefix(input: LogicalPlan, prefix: &str) -> Result<LogicalPlan> {
    let exprs = columns(input.schema()).into_iter().enumerate();
    project(input, exprs.map(|(position, column)| column.alias(format!("{prefix}_{position}"))))
}

pub(crate) fn filter(input: LogicalPlan, condition: Option<Expr>) -> Result<LogicalPlan> {
    match condition {
        Some(condition) => Filter::try_new(condition, Arc::new(input)).map(LogicalPlan::Filter),
        None => Ok(input),
    }
}

pub(crate) fn aggregate(
    input: LogicalPlan,
    keys: Vec<Expr>,
    calls: Vec<Expr>,
) -> Result<LogicalPlan> {
    Aggregate::try_new(Arc::new(input), keys, calls).map(LogicalPlan::Aggregate)
}

pub(crate) fn join(
    left: LogicalPlan,
    kind: JoinType,
    right: LogicalPlan,
    condition: Option<Expr>,
) -> Result<LogicalPlan> {
    let (left, right, nulls) = (Arc::new(left), Arc::new(right), NullEquality::NullEqualsNothing);
    Join::try_new(left, right, Vec::new(), condition, kind, JoinConstraint::On, nulls, false)
        .map(LogicalPlan::Join)
}

/// `UNION ALL`, with columns that are named after `name`.
pub(crate) fn union(inputs: Vec<LogicalPlan>, name: &str) -> Result<LogicalPlan> {
    let inputs = inputs.into_iter().map(|input| prefix(input, name).map(Arc::new));
    let inputs: Vec<_> = inputs.collect::<Result<_>>()?;
    if let [only] = &inputs[..] {
        return Ok(LogicalPlan::clone(only));
    }
    Union::try_new_with_loose_types(inputs).map(LogicalPlan::Union)
}

/// Adds `row_number() OVER (PARTITION BY keys ORDER BY order) AS name`.
pub(crate) fn number(
    input: LogicalPlan,
    keys: Vec<Expr>,
    order: Vec<SortExpr>,
    name: &str,
) -> Result<LogicalPlan> {
    let mut number = row_number();
    if let Expr::WindowFunction(call) = &mut number {
        call.params.partition_by = keys;
        call.params.order_by = order;
    }
    Window::try_new(vec![number.alias(name)], Arc::new(input)).map(LogicalPlan::Window)
}

/// As the input of a join, this node makes `plan` lateral.
pub(crate) fn subquery(plan: LogicalPlan) -> LogicalPlan {
    LogicalPlan::Subquery(subquery_of(plan))
}

pub(crate) fn subquery_of(plan: LogicalPlan) -> Subquery {
    let outer_ref_columns = plan.all_out_ref_exprs();
    Subquery { subquery: Arc::new(plan), outer_ref_columns, spans: Spans::new() }
}

/// Replaces the only input of a node, and leaves its schema as it was.
pub(crate) fn with_input(node: LogicalPlan, input: LogicalPlan) -> Result<LogicalPlan> {
    Ok(node.map_children(|_| Ok(Transformed::yes(input.clone())))?.data)
}
