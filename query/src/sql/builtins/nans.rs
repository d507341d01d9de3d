//! SQL has one NaN, above all numbers. Processors give the NaN of `0e0 / 0e0` a sign bit, and DataFusion puts such a
//! NaN below all numbers. So the bit is cleared where a computation may have set it, as `scan` does for files.

use std::sync::Arc;

use datafusion::arrow::array::{ArrayRef, AsArray};
use datafusion::arrow::datatypes::{DataType, Float32Type, Float64Type};
use datafusion::common::{Column, DFSchema};
use datafusion::error::Result;
use datafusion::logical_expr::Expr;

use super::conversions::type_of;
use super::kernel::Kernel;
use crate::sql::syntax::spelling::HIDDEN;

const POSITIVE_NAN: Kernel =
    Kernel { name: "positive_nan", returns: DataType::clone, compute: positive_nan };
/// Functions that are undefined for some numbers.
const PARTIAL: [&str; 14] = [
    "sqrt", "power", "ln", "log", "log2", "log10", "sin", "cos", "tan", "cot", "asin", "acos",
    "acosh", "atanh",
];
/// How the names of aggregates and windows begin that can make NaN of infinities.
const TOTALS: [&str; 7] = ["sum(", "avg(", "stddev", "var", "covar", "corr(", "regr_"];

/// Wraps a computation on floats, and returns whether `expr` was one. In a chain, only the last step stays wrapped.
pub fn make_positive(expr: &mut Expr, schema: &DFSchema) -> bool {
    let computes = match &*expr {
        Expr::BinaryExpr(binary) => binary.op.is_numerical_operators(),
        Expr::ScalarFunction(call) => PARTIAL.contains(&call.func.name()),
        // An aggregate cannot be wrapped where it is computed, only where it is used.
        Expr::Column(Column { relation: None, name, .. }) if !name.ends_with(HIDDEN) => {
            name.contains('(') && TOTALS.iter().any(|prefix| name.starts_with(prefix))
        }
        other => matches!(other, Expr::Negative(_)),
    };
    if !computes || !type_of(expr, schema).is_floating() {
        return false;
    }
    if let Expr::BinaryExpr(binary) = expr {
        for operand in [&mut *binary.left, &mut *binary.right] {
            if let Expr::ScalarFunction(call) = operand
                && call.name() == POSITIVE_NAN.name
            {
                *operand = call.args.remove(0);
            }
        }
    }
    POSITIVE_NAN.wrap(expr);
    true
}

fn positive_nan(args: &[ArrayRef]) -> Result<ArrayRef> {
    if let Some(floats) = args[0].as_primitive_opt::<Float64Type>()
        && floats.values().iter().any(|x| x.is_nan())
    {
        let positive = |x: f64| if x.is_nan() { f64::NAN } else { x };
        return Ok(Arc::new(floats.unary::<_, Float64Type>(positive)));
    }
    if let Some(floats) = args[0].as_primitive_opt::<Float32Type>()
        && floats.values().iter().any(|x| x.is_nan())
    {
        let positive = |x: f32| if x.is_nan() { f32::NAN } else { x };
        return Ok(Arc::new(floats.unary::<_, Float32Type>(positive)));
    }
    Ok(Arc::clone(&args[0]))
}
