//! Estimates the share of rows that pass a filter. Values are assumed to be spread evenly between a column's
//! bounds, and conditions on different columns to be independent.

use datafusion::common::{DFSchema, ScalarValue};
use datafusion::logical_expr::utils::split_conjunction;
use datafusion::logical_expr::{BinaryExpr, Expr, Operator};
use nilas_base::HashMap;

use super::estimate::Estimate;

/// The share of one value, or of one pattern, in a column without bounds.
const VALUE_SHARE: f64 = 0.1;
/// The share of any other condition.
const UNKNOWN_SHARE: f64 = 0.4;

/// `input` and `schema` describe the filtered rows.
pub(super) fn of(filter: &Expr, input: &Estimate, schema: &DFSchema) -> f64 {
    // The two ends of `BETWEEN` are not independent: what they exclude adds up.
    let mut excluded: HashMap<&Expr, f64> = HashMap::default();
    let mut share = 1.0;
    for condition in split_conjunction(filter) {
        match of_range(condition, input, schema) {
            Some((column, passing)) => *excluded.entry(column).or_default() += 1.0 - passing,
            None => share *= of_condition(condition, input, schema),
        }
    }
    excluded.values().fold(share, |share, excluded| share * (1.0 - excluded).max(0.0))
}

/// The column and the share of a comparison such as `x < 5`.
fn of_range<'a>(filter: &'a Expr, input: &Estimate, schema: &DFSchema) -> Option<(&'a Expr, f64)> {
    let Expr::BinaryExpr(BinaryExpr { left, op, right }) = filter else { return None };
    let (min, max) = input.domain(left, schema).range?;
    let value = number(right.as_literal()?)?;
    let steps = match op {
        Operator::Lt => value - min,
        Operator::LtEq => value - min + 1.0,
        Operator::Gt => max - value,
        Operator::GtEq => max - value + 1.0,
        _ => return None,
    };
    Some((left, (steps / (max - min + 1.0).max(1.0)).clamp(0.0, 1.0)))
}

fn of_condition(condition: &Expr, input: &Estimate, schema: &DFSchema) -> f64 {
    let of_value = |expr: &Expr| {
        let domain = input.domain(expr, schema);
        if domain.range.is_some() { 1.0 / domain.distinct() } else { VALUE_SHARE }
    };
    let unless = |is_negated: bool, share: f64| if is_negated { 1.0 - share } else { share };
    match condition {
        Expr::BinaryExpr(BinaryExpr { left, op: Operator::Or, right }) => {
            (of(left, input, schema) + of(right, input, schema)).min(1.0)
        }
        Expr::BinaryExpr(BinaryExpr {
            left, op: op @ (Operator::Eq | Operator::NotEq), ..
        }) => unless(*op == Operator::NotEq, of_value(left)),
        Expr::InList(list) => {
            unless(list.negated, (of_value(&list.expr) * list.list.len() as f64).min(1.0))
        }
        Expr::Like(like) => unless(like.negated, VALUE_SHARE),
        Expr::IsNotNull(_) => 1.0,
        _ => UNKNOWN_SHARE,
    }
}

/// A value in steps of its type, if the type has steps.
pub(super) fn number(value: &ScalarValue) -> Option<f64> {
    match *value {
        ScalarValue::Int32(value) | ScalarValue::Date32(value) => value.map(f64::from),
        ScalarValue::Int64(value)
        | ScalarValue::TimestampMicrosecond(value, _)
        | ScalarValue::TimestampNanosecond(value, _) => value.map(|value| value as f64),
        ScalarValue::Decimal128(value, ..) => value.map(|value| value as f64),
        _ => None,
    }
}
