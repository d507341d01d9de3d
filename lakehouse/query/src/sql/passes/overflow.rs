//! DataFusion's integer arithmetic and its sums wrap around. This pass, which runs after type coercion, makes
//! them fail instead. It changes no column's name or type.

use std::sync::Arc;

use datafusion::arrow::datatypes::DataType;
use datafusion::common::tree_node::Transformed;
use datafusion::common::{DFSchema, ScalarValue};
use datafusion::error::Result;
use datafusion::logical_expr::{BinaryExpr, Expr, LogicalPlan, Operator, cast, lit};

use super::convert::rewrite_expressions;
use crate::sql::builtins::conversions::{cast_columns, type_of};
use crate::sql::builtins::functions::Function;
use crate::sql::builtins::sum::CheckedSum;

/// Holds any 64-bit integer. Its sum is accumulated in 128 bits.
const WIDE: DataType = DataType::Decimal128(20, 0);
/// Decimals of up to so many digits leave room in 128 bits for ten billion rows.
const NARROW_DIGITS_MAX: u8 = 28;

/// Rewrites one node.
pub(crate) fn apply(plan: LogicalPlan) -> Result<Transformed<LogicalPlan>> {
    rewrite_expressions(plan, check_arithmetic)?.transform_data(check_sums)
}

/// Rewrites one expression, but not its operands.
pub(crate) fn check_arithmetic(expr: Expr, schema: &DFSchema) -> Result<Transformed<Expr>> {
    Ok(match expr {
        Expr::BinaryExpr(BinaryExpr {
            left,
            op: op @ (Operator::Plus | Operator::Minus | Operator::Multiply),
            right,
        }) if type_of(&right, schema).is_integer() && type_of(&left, schema).is_integer() => {
            Transformed::yes(Function::Checked(op).call(vec![*left, *right]))
        }
        Expr::Negative(value) if type_of(&value, schema).is_integer() => {
            let zero = lit(ScalarValue::new_zero(&type_of(&value, schema))?);
            Transformed::yes(Function::Checked(Operator::Minus).call(vec![zero, *value]))
        }
        other => Transformed::no(other),
    })
}

/// Window sums and distinct sums use a wider type, and are cast back in a projection above the node.
fn check_sums(plan: LogicalPlan) -> Result<Transformed<LogicalPlan>> {
    if !matches!(plan, LogicalPlan::Aggregate(_) | LogicalPlan::Window(_)) {
        return Ok(Transformed::no(plan));
    }
    let before = Arc::clone(plan.schema());
    let widened = rewrite_expressions(plan, check_sum)?;
    if !widened.transformed {
        return Ok(widened);
    }
    let plan = Arc::new(widened.data.recompute_schema()?);
    let types = before.fields().iter().zip(plan.schema().fields());
    let types =
        types.map(|(old, new)| Some(old.data_type().clone()).filter(|old| old != new.data_type()));
    let types: Vec<_> = types.collect();
    let restored =
        if types.iter().all(Option::is_none) { plan } else { cast_columns(&plan, &types)? };
    Ok(Transformed::yes(Arc::unwrap_or_clone(restored)))
}

fn check_sum(mut expr: Expr, schema: &DFSchema) -> Result<Transformed<Expr>> {
    if let Expr::AggregateFunction(call) = &mut expr
        && call.func.name() == "sum"
        && !call.params.distinct
        && let [value] = &call.params.args[..]
        && can_overflow(&type_of(value, schema))
    {
        call.func = Arc::new(CheckedSum(Arc::clone(&call.func)).into());
        return Ok(Transformed::yes(expr));
    }
    widen_sum(expr, schema)
}

fn can_overflow(summed: &DataType) -> bool {
    match summed {
        DataType::Decimal128(digits, _) => *digits > NARROW_DIGITS_MAX,
        other => matches!(other, DataType::Int64 | DataType::UInt64),
    }
}

fn widen_sum(mut expr: Expr, schema: &DFSchema) -> Result<Transformed<Expr>> {
    let args = match &mut expr {
        Expr::AggregateFunction(call) if call.func.name() == "sum" => &mut call.params.args[..],
        Expr::WindowFunction(call) if call.fun.name() == "sum" => &mut call.params.args[..],
        _ => &mut [],
    };
    let [value] = args else { return Ok(Transformed::no(expr)) };
    let wider = match type_of(value, schema) {
        data_type if data_type.is_integer() => WIDE,
        DataType::Decimal128(digits, scale) if digits > NARROW_DIGITS_MAX => {
            DataType::Decimal256(digits, scale)
        }
        _ => return Ok(Transformed::no(expr)),
    };
    *value = cast(std::mem::take(value), wider);
    Ok(Transformed::yes(expr))
}
