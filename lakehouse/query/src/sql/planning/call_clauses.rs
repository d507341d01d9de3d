//! Plans aggregate and window calls. DataFusion accepts their clauses for every function, but applies them only to some.
//! Each is restated so that it takes effect, or refused.

use datafusion::arrow::datatypes::DataType;
use datafusion::common::{DFSchema, ScalarValue, not_impl_err};
use datafusion::error::Result;
use datafusion::functions::core::expr_fn::coalesce;
use datafusion::functions_aggregate::array_agg::array_agg_udaf;
use datafusion::functions_nested::expr_fn::array_to_string;
use datafusion::logical_expr::expr::{AggregateFunction, NullTreatment, WindowFunction};
use datafusion::logical_expr::planner::{RawAggregateExpr, RawWindowExpr};
use datafusion::logical_expr::simplify::SimplifyContext;
use datafusion::logical_expr::utils::COUNT_STAR_EXPANSION;
use datafusion::logical_expr::{Expr, WindowFunctionDefinition, cast, lit, when};
use datafusion::optimizer::simplify_expressions::ExprSimplifier;

use crate::sql::builtins::functions::Function;
use crate::sql::passes::run;
use crate::sql::rewrites::collisions::Calls;

/// The functions to which DataFusion gives an unsigned result.
const UNSIGNED: [&str; 6] =
    ["row_number", "rank", "dense_rank", "ntile", "approx_distinct", "regr_count"];
/// The aggregates that count duplicates in spite of `DISTINCT`.
const WITHOUT_DISTINCT: [&str; 2] = ["nth_value", "approx_percentile_cont"];

/// Plans a call without `OVER`.
pub(crate) fn aggregate(call: RawAggregateExpr, calls: &Calls) -> Result<Expr> {
    let RawAggregateExpr { func, mut args, distinct, filter, order_by, null_treatment } = call;
    let name = func.name().to_owned();
    check_distinct(&name, distinct && WITHOUT_DISTINCT.contains(&func.name()))?;
    // DataFusion sorts the input of `string_agg`, so all its calls need one order. `array_agg` can sort by itself.
    if let ("string_agg", [value, separator], false) =
        (&*name, &args[..], distinct || order_by.is_empty())
    {
        let values = vec![cast(value.clone(), DataType::Utf8)];
        let is_kept = filter.into_iter().fold(value.clone().is_not_null(), |all, it| all.and(*it));
        let list = AggregateFunction::new_udf(
            array_agg_udaf(),
            values,
            false,
            Some(is_kept.into()),
            order_by,
            None,
        );
        let separator = coalesce(vec![separator.clone(), lit("")]);
        return Ok(array_to_string(calls.separate(Expr::AggregateFunction(list)), separator));
    }
    prepare_arguments(&name, &mut args);
    let call = AggregateFunction::new_udf(func, args, distinct, filter, order_by, null_treatment);
    Ok(signed(&name, calls.separate(Expr::AggregateFunction(call))))
}

/// Plans a call with `OVER`.
pub(crate) fn window(mut call: RawWindowExpr, calls: &Calls) -> Result<Expr> {
    check_window(&mut call)?;
    let name = call.func_def.name().to_owned();
    // DataFusion takes only a constant as the default, and casts it to the type of the value, which may have too few digits.
    if let ("lag" | "lead", [value, offset, default]) = (&*name, &call.args[..])
        && constant(default)
            .is_none_or(|it| it.data_type().is_decimal() || it.data_type().is_floating())
    {
        let shifted = |value| {
            window(RawWindowExpr { args: vec![value, offset.clone()], ..call.clone() }, calls)
        };
        let ignores_nulls = call.null_treatment == Some(NullTreatment::IgnoreNulls);
        let found = shifted(if ignores_nulls { value.clone() } else { lit(true) })?;
        return when(found.is_not_null(), shifted(value.clone())?).otherwise(default.clone());
    }
    prepare_arguments(&name, &mut call.args);
    let mut planned = WindowFunction::new(call.func_def, call.args);
    let params = &mut planned.params;
    (params.partition_by, params.order_by) = (call.partition_by, call.order_by);
    (params.window_frame, params.filter) = (call.window_frame, call.filter);
    (params.null_treatment, params.distinct) = (call.null_treatment, call.distinct);
    Ok(signed(&name, calls.separate(Expr::from(planned))))
}

fn prepare_arguments(function: &str, args: &mut Vec<Expr>) {
    match (function, &mut args[..]) {
        ("avg", [value]) => *value = Function::Inexact.call(vec![std::mem::take(value)]),
        ("count", [star]) if star.variant_name() == "Wildcard" => *star = lit(COUNT_STAR_EXPANSION),
        ("count", []) => args.push(lit(COUNT_STAR_EXPANSION)),
        _ => {}
    }
}

fn signed(function: &str, call: Expr) -> Expr {
    if UNSIGNED.contains(&function) { cast(call, DataType::Int64) } else { call }
}

fn check_distinct(name: &str, is_ignored: bool) -> Result<()> {
    if is_ignored {
        return not_impl_err!(
            "DISTINCT is not supported in {name}; use SELECT DISTINCT in a subquery"
        );
    }
    Ok(())
}

fn check_window(call: &mut RawWindowExpr) -> Result<()> {
    let name = call.func_def.name();
    let is_aggregate = matches!(call.func_def, WindowFunctionDefinition::AggregateUDF(_));
    // Duplicates cannot change the first value.
    let is_ignored = name != "first_value" && (!is_aggregate || WITHOUT_DISTINCT.contains(&name));
    check_distinct(name, call.distinct && is_ignored)?;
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
    let analyzed = run::analyze_expression(expr.clone(), &DFSchema::empty()).ok()?;
    simplifier.simplify(analyzed).ok()?.unalias().as_literal().cloned()
}
