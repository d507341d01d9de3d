//! Changes to how DataFusion plans expressions and types. Parameters become literals. Quotients and averages
//! of decimals are doubles, where DataFusion would cut them off after four more digits. Times have Iceberg's microseconds.

use std::sync::Arc;

use datafusion::arrow::datatypes::{DataType, Field, FieldRef, TimeUnit};
use datafusion::common::tree_node::TreeNode;
use datafusion::common::{DFSchema, ScalarValue, plan_err};
use datafusion::error::Result;
use datafusion::functions::expr_fn::{date_part, signum};
use datafusion::logical_expr::expr::{Placeholder, ScalarFunction};
use datafusion::logical_expr::planner::{
    ExprPlanner, PlannerResult, RawAggregateExpr, RawBinaryExpr, RawScalarExpr, RawWindowExpr,
    TypePlanner,
};
use datafusion::logical_expr::{Expr, ExprSchemable, cast, lit, when};
use datafusion::sql::sqlparser::ast::{self, BinaryOperator, ExactNumberInfo, TimezoneInfo};

use super::conversions::prefer_floats;
use super::functions::Function;
use super::planner::Parameters;
use super::rewrite::{CASE, PARAMETER};

/// Significant bits of a `REAL`.
const REAL_BITS: u64 = 24;
/// Functions of other engines that DataFusion lacks, and that are planned as other expressions.
pub const SHORTHANDS: [&str; 6] = ["year", "month", "day", "if", "sign", "mod"];

/// Runs before DataFusion's own expression planners.
#[derive(Debug)]
pub struct Expressions {
    pub parameters: Parameters,
}

impl Expressions {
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

fn is_decimal(expr: &Expr, schema: &DFSchema) -> bool {
    expr.get_type(schema).is_ok_and(|data_type| data_type.is_decimal())
}

fn average_in_doubles(function: &str, args: &mut [Expr]) {
    if let ("avg", [value]) = (function, args) {
        *value = Function::Inexact.call(vec![std::mem::take(value)]);
    }
}

/// DataFusion merges calls by name, and a name leaves out casts: `max(x)` would collide with `max(CAST(x AS INT))`.
fn name_casts(args: &mut [Expr]) -> Result<()> {
    if let Some(value) = args.first_mut()
        && value.exists(|expr| Ok(matches!(expr, Expr::Cast(_) | Expr::TryCast(_))))?
    {
        let name = value.to_string();
        *value = std::mem::take(value).alias(name);
    }
    Ok(())
}

/// A date plus an interval is a date, so it becomes a timestamp unless the interval is known to be whole days.
fn keep_time_of_day(date: &mut Expr, interval: &Expr, schema: &DFSchema) {
    let is_days = matches!(interval.as_literal(),
        Some(ScalarValue::IntervalMonthDayNano(Some(length))) if length.nanoseconds == 0);
    if !is_days
        && matches!(interval.get_type(schema), Ok(DataType::Interval(_) | DataType::Duration(_)))
        && matches!(date.get_type(schema), Ok(DataType::Date32))
    {
        *date = cast(std::mem::take(date), DataType::Timestamp(TimeUnit::Microsecond, None));
    }
}

fn expand_shorthand(name: &str, args: &[Expr], schema: &DFSchema) -> Result<Expr> {
    Ok(match (name, args) {
        ("year" | "month" | "day", [time]) => date_part(lit(name), time.clone()),
        ("if", [condition, then, otherwise]) => {
            let case = when(condition.clone(), then.clone()).otherwise(otherwise.clone())?;
            prefer_floats(case, schema)?.data
        }
        ("sign", [number]) => {
            cast(signum(Function::Inexact.call(vec![number.clone()])), DataType::Int32)
        }
        ("mod", [dividend, divisor]) => dividend.clone() % divisor.clone(),
        _ => return plan_err!("{name} does not take {} arguments", args.len()),
    })
}

/// DataFusion would return a pattern such as `YYYY-MM` as it is. Durations have named formats.
fn is_foreign_pattern(value: &Expr, pattern: &Expr, schema: &DFSchema) -> bool {
    let text = pattern.as_literal().and_then(|pattern| pattern.try_as_str().flatten());
    text.is_some_and(|text| !text.contains('%'))
        && !matches!(value.get_type(schema), Ok(DataType::Duration(_)))
}

impl ExprPlanner for Expressions {
    fn plan_binary_op(
        &self,
        mut expr: RawBinaryExpr,
        schema: &DFSchema,
    ) -> Result<PlannerResult<RawBinaryExpr>> {
        if expr.op == BinaryOperator::Divide
            && (is_decimal(&expr.right, schema) || is_decimal(&expr.left, schema))
        {
            let args = vec![expr.left, expr.right];
            return Ok(PlannerResult::Planned(Function::Quotient.call(args)));
        }
        if matches!(expr.op, BinaryOperator::Plus | BinaryOperator::Minus) {
            keep_time_of_day(&mut expr.left, &expr.right, schema);
            keep_time_of_day(&mut expr.right, &expr.left, schema);
        }
        Ok(PlannerResult::Original(expr))
    }

    fn plan_scalar(
        &self,
        mut call: RawScalarExpr,
        schema: &DFSchema,
    ) -> Result<PlannerResult<RawScalarExpr>> {
        let planned = |call: RawScalarExpr| {
            Expr::ScalarFunction(ScalarFunction::new_udf(call.func, call.args))
        };
        Ok(PlannerResult::Planned(match (call.func.name(), call.args.as_mut_slice()) {
            (PARAMETER, [Expr::Literal(ScalarValue::Int64(Some(number)), _)]) => {
                self.parameter(*number)?
            }
            (CASE, [case]) => prefer_floats(std::mem::take(case), schema)?.data,
            ("coalesce" | "nvl" | "nvl2" | "nullif" | "greatest" | "least", _) => {
                prefer_floats(planned(call), schema)?.data
            }
            (name, args) if SHORTHANDS.contains(&name) => expand_shorthand(name, args, schema)?,
            ("to_char", [value, pattern]) if is_foreign_pattern(value, pattern, schema) => {
                return plan_err!(
                    "to_char and date_format take a pattern such as '%Y-%m-%d %H:%M:%S'"
                );
            }
            ("now", []) => {
                cast(planned(call), DataType::Timestamp(TimeUnit::Microsecond, Some("UTC".into())))
            }
            ("current_time", []) => cast(planned(call), DataType::Time64(TimeUnit::Microsecond)),
            ("power" | "log", args) => {
                for arg in args {
                    *arg = Function::Inexact.call(vec![std::mem::take(arg)]);
                }
                planned(call)
            }
            _ => return Ok(PlannerResult::Original(call)),
        }))
    }

    fn plan_aggregate(
        &self,
        mut call: RawAggregateExpr,
    ) -> Result<PlannerResult<RawAggregateExpr>> {
        name_casts(&mut call.args)?;
        average_in_doubles(call.func.name(), &mut call.args);
        Ok(PlannerResult::Original(call))
    }

    fn plan_window(&self, mut call: RawWindowExpr) -> Result<PlannerResult<RawWindowExpr>> {
        name_casts(&mut call.args)?;
        average_in_doubles(call.func_def.name(), &mut call.args);
        Ok(PlannerResult::Original(call))
    }
}

/// Nanoseconds, DataFusion's default, reach only from the year 1677 to 2262.
#[derive(Debug)]
pub struct Types;

impl TypePlanner for Types {
    fn plan_type_field(&self, sql_type: &ast::DataType) -> Result<Option<FieldRef>> {
        let data_type = match sql_type {
            ast::DataType::Timestamp(None, TimezoneInfo::Tz | TimezoneInfo::WithTimeZone) => {
                DataType::Timestamp(TimeUnit::Microsecond, Some("UTC".into()))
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
