//! Faster arithmetic on decimals, with Arrow's results. Arrow checks each step of 128-bit arithmetic for overflow, but
//! nearly all values fit into 64 bits, where no sum or product can overflow. A batch with a larger value goes to Arrow.
//! This pass runs after the optimiser and leaves conditions alone, so it hides nothing from pruning.

use std::sync::Arc;

use datafusion::arrow::array::{Array, AsArray, Datum, Decimal128Array};
use datafusion::arrow::buffer::NullBuffer;
use datafusion::arrow::compute::kernels::numeric;
use datafusion::arrow::datatypes::{DataType, Decimal128Type, Field, Float64Type};
use datafusion::common::tree_node::{Transformed, TreeNode, TreeNodeRecursion};
use datafusion::common::{DFSchema, internal_err};
use datafusion::error::Result;
use datafusion::logical_expr::{
    BinaryExpr, ColumnarValue, Expr, ExprSchemable, LogicalPlan, Operator, ScalarFunctionArgs,
};
use datafusion::physical_expr_common::datum::apply as apply_kernel;

use super::convert::rewrite_expressions;
use crate::sql::builtins::conversions::type_of;
use crate::sql::builtins::functions::Function;

/// Planning takes cubic time in the depth of calls, so deeper operands stay with their operators.
const DEPTH_MAX: usize = 8;

/// Rewrites one node of an optimised plan.
pub(crate) fn apply(plan: LogicalPlan) -> Result<Transformed<LogicalPlan>> {
    match plan {
        LogicalPlan::Projection(_) | LogicalPlan::Aggregate(_) => {
            rewrite_expressions(plan, rewrite)
        }
        other => Ok(Transformed::no(other)),
    }
}

fn rewrite(expr: Expr, schema: &DFSchema) -> Result<Transformed<Expr>> {
    let (operation, operands) = match &expr {
        Expr::BinaryExpr(BinaryExpr { left, op, right }) => match op {
            Operator::Plus => (Operation::Add, vec![left, right]),
            Operator::Minus => (Operation::Subtract, vec![left, right]),
            Operator::Multiply => (Operation::Multiply, vec![left, right]),
            _ => return Ok(Transformed::no(expr)),
        },
        Expr::Cast(cast) if *cast.field.data_type() == DataType::Float64 => {
            (Operation::ToDouble, vec![&cast.expr])
        }
        _ => return Ok(Transformed::no(expr)),
    };
    let scale = |operand: &Expr| match type_of(operand, schema) {
        DataType::Decimal128(_, scale) => Some(scale),
        _ => None,
    };
    if !operands.iter().all(|it| is_shallow(it, DEPTH_MAX) && scale(it).is_some()) {
        return Ok(Transformed::no(expr));
    }
    // Arrow is faster where it need not multiply.
    if let (Operation::Add | Operation::Subtract, [left, right]) = (operation, &operands[..])
        && scale(left) == scale(right)
    {
        return Ok(Transformed::no(expr));
    }
    let function = operation.function(expr.get_type(schema)?);
    let operands = operands.into_iter().map(|operand| (**operand).clone());
    Ok(Transformed::yes(function.call(operands.collect())))
}

fn is_shallow(expr: &Expr, levels: usize) -> bool {
    let mut is_within = levels > 0;
    let _ = expr.apply_children(|child| {
        is_within = is_within && is_shallow(child, levels - 1);
        Ok(TreeNodeRecursion::Continue)
    });
    is_within
}

#[derive(Clone, Copy, Debug, PartialEq)]
enum Operation {
    Add,
    Subtract,
    Multiply,
    ToDouble,
}

impl Operation {
    fn function(self, result: DataType) -> Function {
        let typed =
            |name, compute| Function::Typed(Arc::new(Field::new(name, result, true)), compute);
        match self {
            Self::Add => typed("decimal_add", |call| Self::Add.compute(call)),
            Self::Subtract => typed("decimal_subtract", |call| Self::Subtract.compute(call)),
            Self::Multiply => typed("decimal_multiply", |call| Self::Multiply.compute(call)),
            Self::ToDouble => typed("decimal_to_double", |call| Self::ToDouble.compute(call)),
        }
    }

    fn compute(self, call: ScalarFunctionArgs) -> Result<ColumnarValue> {
        let result = call.return_type();
        match &call.args[..] {
            [values] => to_double(values).map_or_else(|| values.cast_to(result, None), Ok),
            [left, right] => apply_kernel(left, right, |left, right| {
                match (self.in_64_bits(left, right), self) {
                    (Some(values), _) => Ok(Arc::new(values.with_data_type(result.clone()))),
                    (None, Self::Add) => numeric::add(left, right),
                    (None, Self::Subtract) => numeric::sub(left, right),
                    (None, _) => numeric::mul(left, right),
                }
            }),
            args => internal_err!("{self:?} was called with {} arguments", args.len()),
        }
    }

    /// `None` if the operands are left to Arrow.
    fn in_64_bits(self, left: &dyn Datum, right: &dyn Datum) -> Option<Decimal128Array> {
        let (left, right) = (Operand::new(left)?, Operand::new(right)?);
        let wide = |one: i64, other: i64| i128::from(one) * i128::from(other);
        Some(if self == Self::Multiply {
            combine(&left, &right, wide)
        } else {
            let scale = left.values.scale().max(right.values.scale());
            let factor = |side: &Operand<'_>| power_of_ten(scale.checked_sub(side.values.scale())?);
            let sign = if self == Self::Subtract { -1 } else { 1 };
            let (left_factor, right_factor) = (factor(&left)?, sign * factor(&right)?);
            // The factors have at most 60 bits, so the sum has at most 124.
            combine(&left, &right, |one, other| wide(one, left_factor) + wide(other, right_factor))
        })
    }
}

/// Decimals that all fit into 64 bits.
struct Operand<'a> {
    values: &'a Decimal128Array,
    is_constant: bool,
}

impl<'a> Operand<'a> {
    fn new(operand: &'a dyn Datum) -> Option<Self> {
        let (values, is_constant) = operand.get();
        let values = values.as_primitive_opt::<Decimal128Type>()?;
        let is_null = is_constant && values.is_null(0);
        (!is_null && fit::<{ i64::BITS }>(values)).then_some(Self { values, is_constant })
    }

    fn narrow(&self) -> impl Iterator<Item = i64> {
        self.values.values().iter().map(|value| *value as i64)
    }
}

/// Whether all values, including those behind nulls, are signed integers of so many bits.
fn fit<const BITS: u32>(values: &Decimal128Array) -> bool {
    let unsigned = values.values().iter().map(|value| value.wrapping_add(1 << (BITS - 1)));
    unsigned.fold(0, |bits, value| bits | value) >> BITS == 0
}

fn power_of_ten(exponent: i8) -> Option<i64> {
    10_i64.checked_pow(exponent.try_into().ok()?)
}

fn combine(
    left: &Operand<'_>,
    right: &Operand<'_>,
    compute: impl Fn(i64, i64) -> i128,
) -> Decimal128Array {
    if left.is_constant {
        let constant = left.values.value(0) as i64;
        return right.values.unary(|value| compute(constant, value as i64));
    }
    if right.is_constant {
        let constant = right.values.value(0) as i64;
        return left.values.unary(|value| compute(value as i64, constant));
    }
    let results: Vec<i128> =
        left.narrow().zip(right.narrow()).map(|(one, other)| compute(one, other)).collect();
    let nulls = NullBuffer::union(left.values.nulls(), right.values.nulls());
    Decimal128Array::new(results.into(), nulls)
}

/// `None` unless the values and their divisor are exact as doubles, so that the result is rounded once.
fn to_double(values: &ColumnarValue) -> Option<ColumnarValue> {
    let ColumnarValue::Array(values) = values else { return None };
    let values = values.as_primitive_opt::<Decimal128Type>()?;
    let divisor = power_of_ten(values.scale())? as f64;
    if !fit::<{ f64::MANTISSA_DIGITS }>(values) {
        return None;
    }
    let doubles = values.unary::<_, Float64Type>(|value| value as i64 as f64 / divisor);
    Some(ColumnarValue::Array(Arc::new(doubles)))
}
