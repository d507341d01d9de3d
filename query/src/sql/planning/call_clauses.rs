//! The clauses of aggregate and window calls that DataFusion accepts for every function, but applies only to some.
//! Each is restated so that it takes effect, or refused.

use datafusion::common::{DFSchema, ScalarValue, not_impl_err};
use datafusion::error::Result;
use datafusion::logical_expr::expr::NullTreatment;
use datafusion::logical_expr::planner::{RawAggregateExpr, RawWindowExpr};
use datafusion::logical_expr::simplify::SimplifyContext;
use datafusion::logical_expr::{Expr, WindowFunctionDefinition, lit, when};
use datafusion::optimizer::simplify_expressions::ExprSimplifier;

/// The aggregates that count duplicates in spite of `DISTINCT`.
const WITHOUT_DISTINCT: [&str; 2] = ["nth_value", "approx_percentile_cont"];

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
    let is_aggregate = matches!(call.func_def, WindowFunctionDefinition::AggregateUDF(_));
    // Duplicates cannot change the first value.
    if call.distinct && name != "first_value" && (!is_aggregate || WITHOUT_DISTINCT.contains(&name))
    {
        return not_impl_err!(
            "DISTINCT is not supported in {name}; use SELECT DISTINCT in a subquery"
        );
    }
    // The other functions apply the clause, or have the same result with and without it.
    if name == "any_value" && call.null_treatment == Some(NullTreatment::RespectNulls) {
        return not_impl_err!("RESPECT NULLS is not supported for any_value; use first_value");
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
