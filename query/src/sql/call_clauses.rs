//! The clauses of aggregate and window calls that DataFusion accepts for every function, but applies only to some.
//! Each is restated so that it takes effect, or refused.

use datafusion::common::{DFSchema, ScalarValue, not_impl_err};
use datafusion::error::Result;
use datafusion::logical_expr::planner::{RawAggregateExpr, RawWindowExpr};
use datafusion::logical_expr::simplify::SimplifyContext;
use datafusion::logical_expr::{Expr, WindowFunctionDefinition, lit, when};
use datafusion::optimizer::simplify_expressions::ExprSimplifier;

/// The aggregates that count duplicates in spite of `DISTINCT`.
const WITHOUT_DISTINCT: [&str; 2] = ["nth_value", "approx_percentile_cont"];
/// The window functions that can skip nulls.
const WITH_NULL_TREATMENT: [&str; 5] = ["lag", "lead", "first_value", "last_value", "nth_value"];

/// Checks a call without `OVER`.
pub fn aggregate(call: &RawAggregateExpr) -> Result<()> {
    let name = call.func.name();
    if call.distinct && WITHOUT_DISTINCT.contains(&name) {
        return not_impl_err!(
            "DISTINCT is not supported in {name}; use SELECT DISTINCT in a subquery"
        );
    }
    Ok(())
}

/// Checks a call with `OVER`.
pub fn window(call: &mut RawWindowExpr) -> Result<()> {
    let name = call.func_def.name();
    let (is_aggregate, treats_nulls) = match &call.func_def {
        WindowFunctionDefinition::AggregateUDF(function) => {
            (true, function.supports_null_handling_clause())
        }
        WindowFunctionDefinition::WindowUDF(_) => (false, WITH_NULL_TREATMENT.contains(&name)),
    };
    if call.distinct && (!is_aggregate || WITHOUT_DISTINCT.contains(&name)) {
        return not_impl_err!(
            "DISTINCT is not supported in {name}; use SELECT DISTINCT in a subquery"
        );
    }
    if call.null_treatment.is_some() && !treats_nulls {
        return not_impl_err!(
            "IGNORE NULLS or RESPECT NULLS is not supported for {name}; leave it out"
        );
    }
    if let ("lag" | "lead", [value, offset, ..]) = (name, &call.args[..]) {
        match constant(offset) {
            // DataFusion takes a null offset for 0.
            Some(offset) if offset.is_null() => {
                call.args = vec![when(lit(false), value.clone()).end()?]
            }
            // The offset 0 is the current row, whether or not its value is null.
            Some(offset) if offset.to_string() == "0" => call.null_treatment = None,
            _ => {}
        }
    }
    Ok(())
}

fn constant(expr: &Expr) -> Option<ScalarValue> {
    let simplifier = ExprSimplifier::new(SimplifyContext::builder().build());
    let coerced = simplifier.coerce(expr.clone(), &DFSchema::empty()).ok()?;
    simplifier.simplify(coerced).ok()?.unalias().as_literal().cloned()
}
