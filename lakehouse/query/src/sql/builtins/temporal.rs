//! Where dates, timestamps, intervals and text meet. DataFusion converts them to nanoseconds, which reach only from
//! the year 1677 to 2262. The casts that are added here, before type coercion, keep Iceberg's microseconds.

use std::sync::Arc;

use datafusion::arrow::datatypes::{DataType, Field, Schema, TimeUnit};
use datafusion::common::tree_node::Transformed;
use datafusion::common::{DFSchema, ScalarValue, plan_err};
use datafusion::error::Result;
use datafusion::functions::expr_fn::date_part;
use datafusion::logical_expr::WindowFrameBound::{Following, Preceding};
use datafusion::logical_expr::expr::WindowFunctionParams;
use datafusion::logical_expr::{BinaryExpr, Expr, LogicalPlan, Operator, Values, cast, lit};
use datafusion::sql::sqlparser::ast::BinaryOperator;

use super::conversions::{is_comparison, type_of};
use super::intervals::{DIVIDE, INTERVAL, MULTIPLY};

pub(crate) const TIMESTAMP: DataType = DataType::Timestamp(TimeUnit::Microsecond, None);
pub(crate) const TIME: DataType = DataType::Time64(TimeUnit::Microsecond);
pub(crate) const DURATION: DataType = DataType::Duration(TimeUnit::Microsecond);
/// By how much a year of 365.25 days exceeds twelve months of 30 days.
const YEAR_EXCESS_SECONDS: f64 = 5.25 * 86_400.0;

pub(crate) fn timestamptz() -> DataType {
    DataType::Timestamp(TimeUnit::Microsecond, Some("UTC".into()))
}

pub(crate) fn is_interval(data_type: &DataType) -> bool {
    matches!(data_type, DataType::Interval(_) | DataType::Duration(_))
}

pub(crate) fn is_timestamp(data_type: &DataType) -> bool {
    matches!(data_type, DataType::Timestamp(..))
}

pub(crate) fn cast_in_place(expr: &mut Expr, data_type: DataType) {
    *expr = cast(std::mem::take(expr), data_type);
}

/// The type that the dates, durations and texts among `types` are converted to, if any need to be.
pub(crate) fn common_type(types: &[DataType]) -> Option<DataType> {
    let has_text = types.iter().any(DataType::is_string);
    if types.iter().any(is_timestamp) {
        let has = |wanted: fn(&DataType) -> bool| types.iter().any(wanted);
        let unit = match has(|it| matches!(it, DataType::Timestamp(TimeUnit::Nanosecond, _))) {
            true => TimeUnit::Nanosecond,
            false => TimeUnit::Microsecond,
        };
        let zone = has(|it| matches!(it, DataType::Timestamp(_, Some(_)))).then(|| "UTC".into());
        let is_mixed = has_text || types.contains(&DataType::Date32);
        return is_mixed.then_some(DataType::Timestamp(unit, zone));
    }
    if types.iter().any(is_interval) {
        let has_duration = types.iter().any(|it| matches!(it, DataType::Duration(_)));
        return (has_text || has_duration && types.contains(&INTERVAL)).then_some(INTERVAL);
    }
    types
        .iter()
        .find(|it| has_text && matches!(it, DataType::Date32 | DataType::Time64(_)))
        .cloned()
}

/// Casts the operands of an arithmetic operator. Returns the whole operation if DataFusion has none for them.
pub(crate) fn arithmetic(
    op: &BinaryOperator,
    [left, right]: [&mut Expr; 2],
    schema: &DFSchema,
) -> Option<Expr> {
    use BinaryOperator::{Divide, Minus, Multiply, Plus};
    if !matches!(op, Plus | Minus | Multiply | Divide) {
        return None;
    }
    let (mut first, mut second) = ((type_of(left, schema), left), (type_of(right, schema), right));
    // Puts the operands of `+` and `*` into one order, in which the cases below are written.
    let is_swapped = match op {
        Multiply => is_interval(&second.0),
        Plus => second.0 == DataType::Date32 || is_interval(&first.0),
        _ => false,
    };
    if is_swapped {
        std::mem::swap(&mut first, &mut second);
    }
    let ((left_type, left), (right_type, right)) = (first, second);
    match (op, &left_type, &right_type) {
        (Multiply | Divide, length, factor)
            if is_interval(length) && (factor.is_numeric() || factor.is_null()) =>
        {
            let length = cast(std::mem::take(left), INTERVAL);
            let factor = cast(std::mem::take(right), DataType::Float64);
            return Some(if *op == Multiply { MULTIPLY } else { DIVIDE }.call([length, factor]));
        }
        // A date plus an interval is a date, so it becomes a timestamp unless the interval is known to be whole days.
        (Plus | Minus, DataType::Date32, length) if is_interval(length) && !is_days(right) => {
            cast_in_place(left, TIMESTAMP);
        }
        (Plus, DataType::Date32, DataType::Time32(_) | DataType::Time64(_)) => {
            cast_in_place(left, TIMESTAMP);
            *right = cast(cast(cast(std::mem::take(right), TIME), DataType::Int64), DURATION);
        }
        (Minus, DataType::Date32, DataType::Timestamp(..)) => cast_in_place(left, TIMESTAMP),
        (Minus, DataType::Timestamp(..), DataType::Date32) => cast_in_place(right, TIMESTAMP),
        (Plus | Minus, DataType::Time64(_), DataType::Duration(_)) => {
            cast_in_place(right, INTERVAL)
        }
        _ => {}
    }
    None
}

fn is_days(interval: &Expr) -> bool {
    matches!(interval.as_literal(),
        Some(ScalarValue::IntervalMonthDayNano(Some(length))) if length.nanoseconds == 0)
}

/// Corrects one expression in ways that keep its type.
pub(crate) fn rewrite(mut expr: Expr, schema: &DFSchema) -> Result<Transformed<Expr>> {
    if let Expr::BinaryExpr(binary) = &expr
        && is_comparison(binary.op)
    {
        let types = [&binary.left, &binary.right].map(|side| type_of(side, schema));
        if types.contains(&DataType::Date32) && types.iter().any(DataType::is_integer) {
            return plan_err!("a date cannot be compared with a number; write DATE '2026-01-31'");
        }
    }
    // To estimate a filter, DataFusion takes the difference of two dates for a duration, and fails an assertion.
    if let Expr::BinaryExpr(BinaryExpr { left, op: Operator::Minus, right }) = &mut expr
        && [&*right, &*left].iter().all(|side| type_of(side, schema) == DataType::Date32)
    {
        cast_in_place(left, DataType::Int64);
        cast_in_place(right, DataType::Int64);
        return Ok(Transformed::yes(expr));
    }
    if let Expr::WindowFunction(call) = &mut expr {
        let is_changed = check_range(&mut call.params, schema)?;
        return Ok(Transformed::new_transformed(expr, is_changed));
    }
    let Expr::ScalarFunction(call) = &mut expr else { return Ok(Transformed::no(expr)) };
    let ("date_part", [part, value]) = (call.func.name(), &mut call.args[..]) else {
        return Ok(Transformed::no(expr));
    };
    let part = part.as_literal().and_then(|part| part.try_as_str().flatten());
    let is_epoch = part.is_some_and(|part| part.trim_matches('\'').eq_ignore_ascii_case("epoch"));
    match type_of(value, schema) {
        text if text.is_string() || text.is_null() => cast_in_place(value, TIMESTAMP),
        // DataFusion would give all hours of a duration, not those beyond its days.
        DataType::Duration(_) if !is_epoch => cast_in_place(value, INTERVAL),
        INTERVAL if is_epoch => {
            let years = date_part(lit("year"), value.clone());
            return Ok(Transformed::yes(expr + years * lit(YEAR_EXCESS_SECONDS)));
        }
        _ => return Ok(Transformed::no(expr)),
    }
    Ok(Transformed::yes(expr))
}

/// In a `RANGE` over dates, a number counts days. DataFusion would read it as months, also over timestamps.
fn check_range(window: &mut WindowFunctionParams, schema: &DFSchema) -> Result<bool> {
    let key = window.order_by.first().map_or(DataType::Null, |key| type_of(&key.expr, schema));
    let (frame, mut is_changed) = (&mut window.window_frame, false);
    for bound in [&mut frame.start_bound, &mut frame.end_bound] {
        if let Preceding(ScalarValue::Utf8(Some(length)))
        | Following(ScalarValue::Utf8(Some(length))) = bound
            && length.parse::<f64>().is_ok()
        {
            if !key.is_temporal() {
                require_exact_range(length, &key)?;
                continue;
            } else if key != DataType::Date32 || length.parse::<u32>().is_err() {
                return plan_err!("this RANGE needs a unit, as in INTERVAL '{length} days'");
            }
            length.push_str(" days");
            is_changed = true;
        }
    }
    Ok(is_changed)
}

/// DataFusion casts a `RANGE` to its key's type. That rounds a decimal, and an integer that is too large means no bound.
fn require_exact_range(length: &str, key: &DataType) -> Result<()> {
    let scale = match key {
        DataType::Decimal128(_, scale) => usize::try_from(*scale).unwrap_or(0),
        _ if key.is_integer() => 0,
        _ => return Ok(()),
    };
    let digits = length.split_once('.').map_or(0, |it| it.1.trim_end_matches('0').len());
    if digits > scale || ScalarValue::try_from_string(length.to_owned(), key).is_err() {
        let scale = scale.max(digits);
        return plan_err!(
            "this RANGE does not fit its key's type; cast the key to DECIMAL(38, {scale})"
        );
    }
    Ok(())
}

/// Gives microseconds to the columns of `VALUES` that DataFusion has cast to nanoseconds because they mix dates
/// and timestamps.
pub(crate) fn unify_values(mut values: Values) -> Result<Transformed<LogicalPlan>> {
    let mut fields: Vec<Field> = values.schema.fields().iter().map(|it| Field::clone(it)).collect();
    let mut is_changed = false;
    for (column, field) in fields.iter_mut().enumerate() {
        if !matches!(field.data_type(), DataType::Timestamp(TimeUnit::Nanosecond, _)) {
            continue;
        }
        let written = |cell: &Expr| match cell {
            Expr::Cast(outer) => Expr::clone(&outer.expr),
            Expr::Literal(value, _) if value.is_null() => lit(ScalarValue::Null),
            other => other.clone(),
        };
        let cells: Vec<Expr> = values.values.iter().map(|row| written(&row[column])).collect();
        let types: Vec<_> = cells.iter().map(|cell| type_of(cell, &DFSchema::empty())).collect();
        let is_mixed = types.contains(&DataType::Date32) && !types.iter().any(DataType::is_string);
        let Some(common) = common_type(&types).filter(|_| is_mixed) else { continue };
        for (row, cell) in values.values.iter_mut().zip(cells) {
            row[column] = cast(cell, common.clone());
        }
        field.set_data_type(common);
        is_changed = true;
    }
    if is_changed {
        values.schema = Arc::new(DFSchema::try_from(Schema::new(fields))?);
    }
    Ok(Transformed::new_transformed(LogicalPlan::Values(values), is_changed))
}
