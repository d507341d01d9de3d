//! Reduces the rows of a subquery to the value of its expression for each outer row: a scalar, `EXISTS`, or a
//! comparison with `IN`, `ANY` or `ALL`, which is null if it depends on a null.

use std::sync::Arc;

use datafusion::arrow::array::{ArrayRef, AsArray};
use datafusion::arrow::datatypes::{DataType, Int64Type};
use datafusion::common::tree_node::TreeNode;
use datafusion::common::{DFSchema, ScalarValue, exec_err, internal_err, plan_err};
use datafusion::error::Result;
use datafusion::functions_aggregate::expr_fn::{bool_or, count, first_value};
use datafusion::logical_expr::expr::{SetQuantifier, in_subquery_tuple_values};
use datafusion::logical_expr::{
    Expr, FetchType, JoinType, LogicalPlan, Operator, SubqueryAlias, ident, lit, when,
};

use super::outer::{Outer, Results, guarded};
use super::rows::{self, WITH_EACH_ROW, WITH_ONLY_ROW};
use super::{build, scope};
use crate::sql::builtins::kernel::Kernel;

/// `(value, rows)`. It is called on the outer row, so it fails only if the value is needed.
const ONLY_ROW: Kernel = Kernel { name: "only_row", returns: DataType::clone, compute: only_row };

fn only_row(args: &[ArrayRef]) -> Result<ArrayRef> {
    if args[1].as_primitive::<Int64Type>().iter().any(|rows| rows > Some(1)) {
        return exec_err!(
            "a subquery that is used as a value returned more than one row; \
             add an aggregate, or ORDER BY and LIMIT 1"
        );
    }
    Ok(Arc::clone(&args[0]))
}

/// Whether `schema` has all columns that `expr` and its subqueries read.
pub(crate) fn can_compute(expr: &Expr, schema: &DFSchema) -> Result<bool> {
    let lacks_column = expr.exists(|expr| {
        let Some(subquery) = scope::subquery_of(expr) else { return Ok(false) };
        Ok(scope::outer_columns(&subquery.subquery)?.iter().any(|it| !scope::defines(schema, it)))
    })?;
    Ok(!lacks_column && build::provides(schema, expr))
}

/// The replacement of `expr`, whose subquery has these results.
pub(crate) fn of(
    outer: &mut Outer<'_>,
    expr: &Expr,
    mut results: Results,
    guard: Option<&Expr>,
) -> Result<Expr> {
    results.rows = build::prefix(results.rows, &outer.rewriter.name("result"))?;
    let (value, is_negated) = match expr {
        Expr::ScalarSubquery(subquery) => {
            return Ok(only_values(outer, &subquery.subquery, results)?.remove(0));
        }
        Expr::Exists(exists) => (has_row(outer, &results, &|_| None)?, exists.negated),
        Expr::InSubquery(among) => {
            let operands = match in_subquery_tuple_values(&among.expr, &among.subquery.subquery)? {
                Some(values) => values.into_owned(),
                None => vec![Expr::clone(&among.expr)],
            };
            (any(outer, operands, Operator::Eq, results, guard)?, among.negated)
        }
        Expr::SetComparison(comparison) => {
            if let Some(members) = WITH_ONLY_ROW.arguments(&comparison.expr) {
                let members = computed(outer, members.to_vec(), guard)?;
                let values = only_values(outer, &comparison.subquery.subquery, results)?;
                return Ok(rows::compare(&members, comparison.op, values).unwrap_or_default());
            }
            // `x < ALL (...)` is `NOT x >= ANY (...)`.
            let is_all = comparison.quantifier == SetQuantifier::All;
            let op = if is_all { comparison.op.negate() } else { Some(comparison.op) };
            let Some(op) = op else {
                return plan_err!("ALL cannot follow {}; use NOT EXISTS", comparison.op);
            };
            let single = std::slice::from_ref(&*comparison.expr);
            let operands = WITH_EACH_ROW.arguments(&comparison.expr).unwrap_or(single);
            (any(outer, operands.to_vec(), op, results, guard)?, is_all)
        }
        _ => return internal_err!("{expr} is not a subquery"),
    };
    Ok(if is_negated { Expr::Not(Box::new(value)) } else { value })
}

/// The columns of a subquery that may have only one row.
fn only_values(
    outer: &mut Outer<'_>,
    subquery: &LogicalPlan,
    results: Results,
) -> Result<Vec<Expr>> {
    let mut rows = results.rows;
    let (mut values, key) = (build::columns(rows.schema()), build::last_column(&rows));
    values.truncate(subquery.schema().fields().len().max(1));
    if !has_one_row_at_most(subquery) {
        let (number, mut calls) = (outer.rewriter.name("rows"), Vec::new());
        for value in &mut values {
            let first = outer.rewriter.name("first");
            calls.push(first_value(std::mem::take(value), Vec::new()).alias(&first));
            *value = ONLY_ROW.call([ident(first), ident(&number)]);
        }
        calls.push(count(lit(1)).alias(number));
        rows = build::aggregate(rows, vec![key.clone()], calls)?;
    }
    outer.join(JoinType::Left, rows, results.key.eq(key))?;
    Ok(values)
}

/// The operands of a comparison as columns, since it uses each of them several times.
fn computed(outer: &mut Outer<'_>, operands: Vec<Expr>, guard: Option<&Expr>) -> Result<Vec<Expr>> {
    operands.into_iter().map(|operand| outer.add(guarded(operand, guard)?)).collect()
}

fn has_one_row_at_most(plan: &LogicalPlan) -> bool {
    match plan {
        LogicalPlan::Projection(_) | LogicalPlan::Filter(_) | LogicalPlan::SubqueryAlias(_) => {
            plan.inputs().into_iter().all(has_one_row_at_most)
        }
        LogicalPlan::Aggregate(aggregate) => aggregate.group_expr.is_empty(),
        LogicalPlan::Limit(limit) => {
            matches!(limit.get_fetch_type(), Ok(FetchType::Literal(Some(0 | 1))))
        }
        other => matches!(other, LogicalPlan::EmptyRelation(_)),
    }
}

/// Whether the subquery has a row that meets a condition on its columns.
fn has_row(
    outer: &mut Outer<'_>,
    results: &Results,
    condition: &dyn Fn(Vec<Expr>) -> Option<Expr>,
) -> Result<Expr> {
    // The join names its mark after the alias.
    let rows = SubqueryAlias::try_new(Arc::new(results.rows.clone()), outer.rewriter.name("rows"))?;
    let rows = LogicalPlan::SubqueryAlias(rows);
    let has_key = results.key.clone().eq(build::last_column(&rows));
    let condition = condition(build::columns(rows.schema())).into_iter().fold(has_key, Expr::and);
    let mut columns = build::columns(outer.rows.schema());
    outer.join(JoinType::LeftMark, rows, condition)?;
    let name = outer.rewriter.name("found");
    columns.push(build::last_column(&outer.rows).alias(&name));
    outer.rows = build::project(outer.rows.clone(), columns)?;
    Ok(ident(name))
}

/// `(operands) op ANY (subquery)`.
fn any(
    outer: &mut Outer<'_>,
    operands: Vec<Expr>,
    op: Operator,
    mut results: Results,
    guard: Option<&Expr>,
) -> Result<Expr> {
    let operands = computed(outer, operands, guard)?;
    let compare = |columns: Vec<Expr>| rows::compare(&operands, op, columns);
    results.rows = outer.storage.store("subquery", results.rows);
    let is_true = has_row(outer, &results, &compare)?;
    let is_unknown = if let [operand] = &operands[..] {
        // A summary for each key avoids comparing all pairs. An empty subquery has none.
        let (name, key) = (outer.rewriter.name("has_null"), build::last_column(&results.rows));
        let has_null = bool_or(build::column(&results.rows, 0).is_null()).alias(&name);
        let summary = build::aggregate(results.rows, vec![key.clone()], vec![has_null])?;
        outer.join(JoinType::Left, summary, results.key.eq(key))?;
        ident(&name).or(ident(&name).is_not_null().and(operand.clone().is_null()))
    } else {
        has_row(outer, &results, &|columns| compare(columns).map(Expr::is_null))?
    };
    when(is_true, lit(true)).when(is_unknown, lit(ScalarValue::Boolean(None))).otherwise(lit(false))
}
