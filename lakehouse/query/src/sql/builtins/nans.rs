//! SQL has one NaN, above all numbers. Processors give the NaN of `0e0 / 0e0` a sign bit, and DataFusion puts such a
//! NaN below all numbers. So the bit is cleared where a computation may have set it, as `scan` does for files.

use datafusion::arrow::datatypes::DataType;
use datafusion::common::{Column, DFSchema};
use datafusion::logical_expr::Expr;

use super::conversions::type_of;
use super::kernel::Kernel;
use crate::scan::with_positive_nan;
use crate::sql::syntax::spelling::HIDDEN;

const POSITIVE_NAN: Kernel = Kernel {
    name: "positive_nan",
    returns: DataType::clone,
    compute: |args| Ok(with_positive_nan(args[0].clone())),
};
/// Functions that are undefined for some numbers.
const PARTIAL: [&str; 14] = [
    "sqrt", "power", "ln", "log", "log2", "log10", "sin", "cos", "tan", "cot", "asin", "acos",
    "acosh", "atanh",
];
/// How the names of aggregates and windows begin that can make NaN of infinities.
const TOTALS: [&str; 7] = ["sum(", "avg(", "stddev", "var", "covar", "corr(", "regr_"];

/// Wraps a computation on floats, and returns whether `expr` was one. In a chain, only the last step stays wrapped.
pub(crate) fn make_positive(expr: &mut Expr, schema: &DFSchema) -> bool {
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
