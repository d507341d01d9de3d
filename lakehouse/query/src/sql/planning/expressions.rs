//! Changes to how DataFusion plans expressions and types. Parameters become literals. Quotients and averages
//! of decimals are doubles, where DataFusion would cut them off after four more digits. Times have Iceberg's microseconds.

use std::sync::Arc;

use datafusion::arrow::datatypes::{DataType, Field, FieldRef, TimeUnit};
use datafusion::common::{DFSchema, ScalarValue, plan_err};
use datafusion::error::Result;
use datafusion::logical_expr::expr::{Placeholder, ScalarFunction};
use datafusion::logical_expr::planner::{
    ExprPlanner, PlannerResult, RawAggregateExpr, RawBinaryExpr, RawScalarExpr, RawWindowExpr,
    TypePlanner,
};
use datafusion::logical_expr::{Expr, cast, lit, when};
use datafusion::sql::sqlparser::ast::{self, BinaryOperator, ExactNumberInfo, TimezoneInfo};

use super::call_clauses;
use super::planner::Parameters;
use crate::sql::builtins::conversions::{
    spell_uuids, type_of, unify, unify_operands, unify_with_elements,
};
use crate::sql::builtins::functions::Function;
use crate::sql::builtins::json_building::keep_mark;
use crate::sql::builtins::kernel::Kernel;
use crate::sql::builtins::{calendar, day_counts, nested, shorthands, templates, temporal};
use crate::sql::passes::decorrelate::{OUTER_AGGREGATE, ROW_COMPARISON};
use crate::sql::rewrites::collisions::{Calls, NUMBERED};
use crate::sql::rewrites::rewrite::PARAMETER;
use crate::sql::rewrites::uuid_texts::TEXT;
use crate::sql::syntax::function_calls::CASE;
use crate::sql::syntax::tokens::JSON_ARROW;

/// Significant bits of a `REAL`.
const REAL_BITS: u64 = 24;
/// The functions that are put into a statement, and that its expression planners replace.
pub(crate) const MARKERS: [&str; 3] = [TEXT, PARAMETER, CASE];
/// The functions that are put into a statement, and that stay in its plan.
pub(crate) const KERNELS: [Kernel; 3] = [OUTER_AGGREGATE, ROW_COMPARISON, NUMBERED];

/// A guard for `array_has_any`, in which DataFusion gives false for a null and an empty list.
fn are_present(left: &Expr, right: &Expr) -> Expr {
    left.clone().is_not_null().and(right.clone().is_not_null())
}

/// Runs before DataFusion's own expression planners.
#[derive(Debug)]
pub(crate) struct Expressions {
    parameters: Parameters,
    calls: Calls,
}

impl Expressions {
    pub(crate) fn new(parameters: Parameters) -> Self {
        Self { parameters, calls: Calls::default() }
    }

    fn parameter(&self, number: i64) -> Result<Expr> {
        let Some(values) = &self.parameters else {
            return Ok(Expr::Placeholder(Placeholder::new_with_field(format!("${number}"), None)));
        };
        match usize::try_from(number.saturating_sub(1)).ok().and_then(|index| values.get(index)) {
            Some(value) => Ok(Expr::Literal(value.clone(), None)),
            None => plan_err!("no value was given for ${number}"),
        }
    }
}

/// DataFusion's counts are unsigned, so their differences overflow, and their sums with other integers are decimals.
fn signed(call: Expr, schema: &DFSchema) -> Expr {
    match type_of(&call, schema) {
        DataType::UInt64 => cast(call, DataType::Int64),
        DataType::List(item) if *item.data_type() == DataType::UInt64 => {
            cast(call, DataType::new_list(DataType::Int64, true))
        }
        _ => call,
    }
}

fn spell_concatenated_uuids(call: &mut RawScalarExpr, schema: &DFSchema) {
    if matches!(call.func.name(), "concat" | "concat_ws") {
        spell_uuids(&mut call.args, schema);
    }
}

impl ExprPlanner for Expressions {
    fn plan_binary_op(
        &self,
        mut expr: RawBinaryExpr,
        schema: &DFSchema,
    ) -> Result<PlannerResult<RawBinaryExpr>> {
        use BinaryOperator::{Custom, Divide, Eq, Gt, GtEq, LongArrow, Lt, LtEq, NotEq};
        let RawBinaryExpr { op, left, right } = &mut expr;
        if let Some(planned) = temporal::arithmetic(op, [left, right], schema) {
            return Ok(PlannerResult::Planned(planned));
        }
        let json = |function| shorthands::expand(function, &[left.clone(), right.clone()], schema);
        match op {
            Divide if [&*right, &*left].iter().any(|it| type_of(it, schema).is_decimal()) => {
                let args = vec![expr.left, expr.right];
                return Ok(PlannerResult::Planned(Function::Quotient.call(args)));
            }
            Custom(name) if name == JSON_ARROW => {
                return json("json_extract").map(PlannerResult::Planned);
            }
            LongArrow => return json("json_extract_string").map(PlannerResult::Planned),
            BinaryOperator::StringConcat => {
                let types = [&*left, &*right].map(|it| type_of(it, schema));
                if types.iter().any(DataType::is_nested) && !types.iter().any(DataType::is_list) {
                    return nested::refuse("||");
                }
                spell_uuids([left, right], schema);
            }
            // DataFusion would refuse an interval beside text before `conversions` sees it.
            Eq | NotEq | Lt | LtEq | Gt | GtEq
                if [&*left, &*right]
                    .iter()
                    .any(|it| temporal::is_interval(&type_of(it, schema))) =>
            {
                unify([left, right], schema);
            }
            _ => {}
        }
        Ok(PlannerResult::Original(expr))
    }

    fn plan_scalar(
        &self,
        mut call: RawScalarExpr,
        schema: &DFSchema,
    ) -> Result<PlannerResult<RawScalarExpr>> {
        spell_concatenated_uuids(&mut call, schema);
        if let Some(of_times) =
            templates::plan(&call, schema)?.or_else(|| calendar::widen(&call, schema))
        {
            return Ok(PlannerResult::Planned(of_times));
        }
        if let Some(on_lists) = nested::plan(&call, schema)? {
            return Ok(PlannerResult::Planned(on_lists));
        }
        let planned = |call: RawScalarExpr| {
            Expr::ScalarFunction(ScalarFunction::new_udf(call.func, call.args))
        };
        Ok(PlannerResult::Planned(match (call.func.name(), call.args.as_mut_slice()) {
            (PARAMETER, [Expr::Literal(ScalarValue::Int64(Some(number)), _)]) => {
                self.parameter(*number)?
            }
            (CASE, [case]) => keep_mark(unify_operands(std::mem::take(case), schema)?.data, schema),
            ("coalesce" | "nvl" | "nvl2" | "nullif" | "greatest" | "least", _) => {
                unify_operands(planned(call), schema)?.data
            }

            (name, _) if KERNELS.iter().any(|kernel| kernel.name == name) => planned(call),
            (name, args) if shorthands::contains(name) => shorthands::expand(name, args, schema)?,
            ("array_has" | "array_position", [list, value, ..]) => {
                unify_with_elements(list, value, schema);
                signed(planned(call), schema)
            }
            ("array_has_any", [a, b]) => when(are_present(a, b), planned(call)).end()?,
            // Nulls come last, as in `ORDER BY`.
            ("array_sort", [_] | [_, _]) => {
                call.args.resize(2, lit("ASC"));
                call.args.push(lit("NULLS LAST"));
                planned(call)
            }
            // DataFusion panics on a negative length in a column.
            ("lpad" | "rpad", [_, length, ..]) if length.as_literal().is_none() => {
                let count = cast(std::mem::take(length), DataType::Int64);
                *length = when(count.clone().lt(lit(0_i64)), lit(0_i64)).otherwise(count)?;
                planned(call)
            }
            ("to_date", [value, ..]) if type_of(value, schema).is_numeric() => {
                day_counts::CHECKED.wrap(value);
                planned(call)
            }
            ("now", []) => cast(planned(call), temporal::timestamptz()),
            ("current_time", []) => cast(planned(call), DataType::Time64(TimeUnit::Microsecond)),
            ("power" | "log", args) => {
                for arg in args {
                    *arg = Function::Inexact.call(vec![std::mem::take(arg)]);
                }
                planned(call)
            }
            ("arrow_cast" | "arrow_try_cast", _) => return Ok(PlannerResult::Original(call)),
            _ => signed(planned(call), schema),
        }))
    }

    fn plan_aggregate(&self, call: RawAggregateExpr) -> Result<PlannerResult<RawAggregateExpr>> {
        call_clauses::aggregate(call, &self.calls).map(PlannerResult::Planned)
    }

    fn plan_window(&self, call: RawWindowExpr) -> Result<PlannerResult<RawWindowExpr>> {
        call_clauses::window(call, &self.calls).map(PlannerResult::Planned)
    }
}

/// Nanoseconds, DataFusion's default, reach only from the year 1677 to 2262.
#[derive(Debug)]
pub(crate) struct Types;

impl TypePlanner for Types {
    fn plan_type_field(&self, sql_type: &ast::DataType) -> Result<Option<FieldRef>> {
        let data_type = match sql_type {
            ast::DataType::Timestamp(None, TimezoneInfo::Tz | TimezoneInfo::WithTimeZone) => {
                temporal::timestamptz()
            }
            ast::DataType::Timestamp(None, _)
            | ast::DataType::TimestampNtz(None)
            | ast::DataType::Datetime(None) => DataType::Timestamp(TimeUnit::Microsecond, None),
            ast::DataType::Time(
                None | Some(6),
                TimezoneInfo::None | TimezoneInfo::WithoutTimeZone,
            ) => DataType::Time64(TimeUnit::Microsecond),
            ast::DataType::Float(ExactNumberInfo::Precision(bits)) if *bits > REAL_BITS => {
                DataType::Float64
            }
            _ => return Ok(None),
        };
        Ok(Some(Arc::new(Field::new("", data_type, true))))
    }
}
