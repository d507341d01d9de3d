//! The subqueries that are left to DataFusion, which moves their correlated conditions into one join. That is faster
//! than a domain, and right if the conditions pass nothing on their way but a select list and, for equalities, one
//! aggregation. DataFusion also accepts other shapes, and gets some of them wrong.

use datafusion::common::DFSchema;
use datafusion::common::tree_node::TreeNode;
use datafusion::error::Result;
use datafusion::logical_expr::utils::split_conjunction;
use datafusion::logical_expr::{BinaryExpr, Expr, Filter, LogicalPlan, Operator, Projection};

use super::{aggregates, has_subqueries, scope, storage};
use crate::sql::builtins::conversions::type_of;

/// Where a subquery stands. DataFusion plans joins only for those in filters and projections.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Place {
    Filter,
    Projection,
    /// In `ON`, where it may need the other side's columns too.
    Join,
    Other,
}

/// Whether DataFusion can evaluate one of the conditions that a filter on `outer` combines with `AND`.
pub(crate) fn is_condition(condition: &Expr, outer: &DFSchema) -> Result<bool> {
    // Only here is null as good as false.
    if let Expr::InSubquery(among) = condition
        && !among.negated
        && matches!(*among.expr, Expr::Column(_))
        && compares_other_column(&among.subquery.subquery)
        && is_selection(&among.subquery.subquery, outer)?
    {
        return Ok(true);
    }
    Ok(!condition.exists(|expr| Ok(!is_simple(expr, outer, Place::Filter)?))?)
}

/// Whether DataFusion can evaluate `expr`, apart from its operands.
pub(crate) fn is_simple(expr: &Expr, outer: &DFSchema, place: Place) -> Result<bool> {
    let Some(subquery) = scope::subquery_of(expr) else { return Ok(true) };
    let plan = &*subquery.subquery;
    match expr {
        Expr::SetComparison(_) => Ok(false),
        _ if !scope::is_correlated(plan)? => Ok(true),
        Expr::Exists(_) => is_selection(plan, outer),
        Expr::ScalarSubquery(_) => is_total(plan, outer, place),
        _ => Ok(false),
    }
}

/// Whether the result of an `IN` subquery is a column that no correlated condition reads. DataFusion drops a condition
/// that repeats the comparison, and its column with it.
fn compares_other_column(plan: &LogicalPlan) -> bool {
    let LogicalPlan::Projection(select) = plan else { return false };
    let (LogicalPlan::Filter(filter), [Expr::Column(result)]) = (&*select.input, &select.expr[..])
    else {
        return false;
    };
    correlated(&filter.predicate).iter().all(|it| !it.column_refs().contains(result))
}

/// `SELECT columns FROM ... WHERE ...`.
fn is_selection(plan: &LogicalPlan, outer: &DFSchema) -> Result<bool> {
    let LogicalPlan::Projection(select) = plan else { return Ok(false) };
    let LogicalPlan::Filter(filter) = &*select.input else { return Ok(false) };
    let is_plain = |it: &Expr| matches!(it.clone().unalias(), Expr::Column(_) | Expr::Literal(..));
    Ok(select.expr.iter().all(is_plain) && can_move(plan, select, filter, outer)?)
}

/// `SELECT 2 * sum(x) FROM ... WHERE key = outer.key`.
fn is_total(plan: &LogicalPlan, outer: &DFSchema, place: Place) -> Result<bool> {
    let LogicalPlan::Projection(select) = plan else { return Ok(false) };
    let LogicalPlan::Aggregate(total) = &*select.input else { return Ok(false) };
    let (LogicalPlan::Filter(filter), [], [call], [result]) =
        (&*total.input, &total.group_expr[..], &total.aggr_expr[..], &select.expr[..])
    else {
        return Ok(false);
    };
    let is_right_without_rows = match aggregates::name_of(call) {
        "count" => {
            place == Place::Filter
                && matches!(result.clone().unalias_nested().data, Expr::Column(_))
        }
        name => aggregates::NULL_WITHOUT_ROWS.contains(&name) && keeps_null(result),
    };
    Ok(is_right_without_rows
        && !call.contains_outer()
        && correlated(&filter.predicate).iter().all(|it| is_key(it, filter.input.schema()))
        && can_move(plan, select, filter, outer)?)
}

/// Whether `expr` is arithmetic on one column and constants.
fn keeps_null(expr: &Expr) -> bool {
    match expr {
        Expr::Column(_) => true,
        Expr::Alias(alias) => keeps_null(&alias.expr),
        Expr::Cast(cast) => keeps_null(&cast.expr),
        Expr::BinaryExpr(BinaryExpr { left, op, right }) if op.is_numerical_operators() => {
            let is_constant = |it: &Expr| !it.any_column_refs() && !it.contains_outer();
            (keeps_null(left) && is_constant(right)) || (is_constant(left) && keeps_null(right))
        }
        _ => false,
    }
}

fn correlated(predicate: &Expr) -> Vec<&Expr> {
    split_conjunction(predicate).into_iter().filter(|it| it.contains_outer()).collect()
}

/// Whether an outer row matches at most one value of an inner column. A conversion could make several values equal.
fn is_key(condition: &Expr, inner: &DFSchema) -> bool {
    let Expr::BinaryExpr(BinaryExpr { left, op, right }) = condition else { return false };
    match (&**left, op, &**right) {
        (own @ Expr::Column(_), Operator::Eq, Expr::OuterReferenceColumn(field, _))
        | (Expr::OuterReferenceColumn(field, _), Operator::Eq, own @ Expr::Column(_)) => {
            use datafusion::arrow::datatypes::DataType::Date32;
            let (own, other) = (type_of(own, inner), field.data_type());
            (own.is_signed_integer() && other.is_signed_integer())
                || (own == *other && (own.is_string() || own.is_decimal() || own == Date32))
        }
        // The optimiser extracts what both alternatives have in common.
        (_, Operator::Or, _) => {
            let common = correlated(left);
            common == correlated(right) && common.iter().all(|it| is_key(it, inner))
        }
        _ => false,
    }
}

/// Whether `filter` has the only outer references, and its columns keep their meaning in the join. DataFusion
/// identifies them there by their names alone.
fn can_move(
    plan: &LogicalPlan,
    select: &Projection,
    filter: &Filter,
    outer: &DFSchema,
) -> Result<bool> {
    if has_subqueries(plan) || storage::is_volatile(plan) || scope::is_correlated(&filter.input)? {
        return Ok(false);
    }
    let inner = filter.input.schema();
    let is_unique = |name: &str| {
        let is_alias = |it: &Expr| matches!(it, Expr::Alias(alias) if alias.name == name);
        inner.fields().iter().filter(|field| field.name() == name).count() == 1
            && !select.expr.iter().any(is_alias)
    };
    let mut moved = correlated(&filter.predicate).into_iter().flat_map(Expr::column_refs);
    let read = scope::outer_columns(plan)?;
    Ok(moved.all(|column| is_unique(&column.name))
        && read.iter().all(|column| scope::defines(outer, column) && !inner.has_column(column)))
}
