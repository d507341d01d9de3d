//! Bounds on what a few bytes of SQL can ask for, which refuse it long before the memory guard would.
//! Functions that build a value of a requested length are checked before they run, and a plan with a large
//! constant gets short batches, because the constant may be copied into every row.

use std::sync::Arc;

use datafusion::arrow::array::{Array, ArrayRef, AsArray};
use datafusion::arrow::compute::cast;
use datafusion::arrow::compute::kernels::length::length;
use datafusion::arrow::datatypes::{DataType, Float64Type, IntervalMonthDayNanoType, TimeUnit};
use datafusion::error::Result;
use datafusion::logical_expr::{ColumnarValue, Expr, LogicalPlan, ScalarFunctionArgs};
use datafusion::sql::sqlparser::ast::{self, Visit};
use nilas_config::size_text;

use super::subqueries::for_each_expression;
use crate::error::ErrorKind;
use crate::sql::syntax::walk::{self, Part};

const VALUE_BYTES_MAX: usize = 16 << 20;
const BATCH_BYTES_MAX: usize = 256 << 20;
/// The copies of one constant in one batch.
const CONSTANT_COPIES_BYTES_MAX: usize = 32 << 20;
/// What an element of a list counts as, at least.
const ELEMENT_BYTES: f64 = 8.0;
/// The functions whose arguments decide the size of their results.
const GROWING: [&str; 7] =
    ["repeat", "array_repeat", "lpad", "rpad", "array_resize", "range", "generate_series"];
const SECONDS_PER_DAY: f64 = 86_400.0;
/// DataFusion accepts 4,096 grouping sets, but lists all sets of a cube before it counts them.
const CUBE_ITEMS_MAX: usize = 16;
/// DataFusion plans `ANY` and `ALL` on a list with several copies of each operand.
const NESTED_QUANTIFIERS_MAX: usize = 4;

/// Refuses the syntax that is multiplied before there is a plan whose growth could be checked.
pub(crate) fn check_syntax(node: &impl Visit) -> crate::error::Result<()> {
    walk::expressions(node, |expr| {
        let message = match expr {
            ast::Expr::Cube(items) if items.len() > CUBE_ITEMS_MAX => format!(
                "CUBE takes at most {CUBE_ITEMS_MAX} columns; list the combinations that you need in GROUPING SETS"
            ),
            _ if quantifies_list(expr) && quantifiers(expr) > NESTED_QUANTIFIERS_MAX => format!(
                "at most {NESTED_QUANTIFIERS_MAX} comparisons with ANY or ALL of a list can be nested; use a subquery"
            ),
            _ => return Ok(()),
        };
        Err(ErrorKind::LimitExceeded.error(message))
    })
}

fn quantifies_list(expr: &ast::Expr) -> bool {
    matches!(expr, ast::Expr::AnyOp { right, .. } | ast::Expr::AllOp { right, .. }
        if !matches!(**right, ast::Expr::Subquery(_)))
}

fn quantifiers(expr: &ast::Expr) -> usize {
    let mut count = 0;
    walk::read(expr, |part| {
        count += usize::from(matches!(part, Part::Expr(it) if quantifies_list(it)))
    });
    count
}

/// The most rows that a batch of `plan` should have.
pub(crate) fn batch_rows_max(plan: &LogicalPlan) -> Result<usize> {
    let mut largest_bytes = 1;
    for_each_expression(plan, &mut |node, expr| {
        if let Expr::Literal(value, _) = expr
            && !matches!(node, LogicalPlan::Values(_))
        {
            largest_bytes = largest_bytes.max(value.size());
        }
        Ok(())
    })?;
    Ok((CONSTANT_COPIES_BYTES_MAX / largest_bytes).max(1))
}

/// Fails if a call asks for too much.
pub(crate) fn check_call(function: &str, call: &ScalarFunctionArgs) -> Result<()> {
    if !GROWING.contains(&function) {
        return Ok(());
    }
    let sizes = sizes(function, &ColumnarValue::values_to_arrays(&call.args)?)?;
    let sizes = || sizes.iter().filter(|bytes| **bytes > 0.0);
    // One result from constant arguments may be copied into every row.
    let is_constant = call.args.iter().all(|arg| matches!(arg, ColumnarValue::Scalar(_)));
    let copies = if is_constant { call.number_rows } else { 1 };
    if sizes().any(|bytes| *bytes > VALUE_BYTES_MAX as f64)
        || sizes().sum::<f64>() * copies as f64 > BATCH_BYTES_MAX as f64
    {
        let [value, batch] = [VALUE_BYTES_MAX, BATCH_BYTES_MAX].map(|it| size_text(it as u64));
        let message = format!(
            "{function} would return more than {value} in one row or {batch} in one batch of rows; \
                 ask for shorter values, or generate rows with FROM range(...)"
        );
        return Err(ErrorKind::LimitExceeded.error(message).into());
    }
    Ok(())
}

/// About how many bytes the result has in each row. A null argument gives NaN.
fn sizes(function: &str, args: &[ArrayRef]) -> Result<Vec<f64>> {
    let times = |counts: Vec<f64>, sizes: Vec<f64>| {
        counts.into_iter().zip(sizes).map(|(count, size)| count * size).collect()
    };
    let elements = |counts: Vec<f64>| counts.into_iter().map(|it| it * ELEMENT_BYTES).collect();
    Ok(match (function, args) {
        ("repeat", [text, count]) => times(numbers(count)?, value_sizes(text, 1.0)?),
        ("array_repeat", [value, count]) | ("array_resize", [_, count, value]) => {
            times(numbers(count)?, value_sizes(value, ELEMENT_BYTES)?)
        }
        ("lpad" | "rpad", [_, length, ..]) => numbers(length)?,
        ("array_resize", [_, count]) | ("range" | "generate_series", [count]) => {
            elements(numbers(count)?)
        }
        ("range" | "generate_series", [start, stop, step @ ..]) => {
            let steps = step.first().map(numbers).transpose()?;
            let ends = numbers(start)?.into_iter().zip(numbers(stop)?).enumerate();
            let counts = ends.map(|(row, (start, stop))| {
                (stop - start) / steps.as_ref().map_or(1.0, |steps| steps[row])
            });
            // The function itself refuses a step of zero.
            elements(counts.filter(|count| count.is_finite()).collect())
        }
        _ => Vec::new(),
    })
}

/// Times and intervals are in seconds.
fn numbers(values: &ArrayRef) -> Result<Vec<f64>> {
    if let Some(intervals) = values.as_primitive_opt::<IntervalMonthDayNanoType>() {
        let seconds = intervals.iter().map(|interval| {
            interval.map_or(f64::NAN, |it| {
                let days = f64::from(it.months) * 30.0 + f64::from(it.days);
                days * SECONDS_PER_DAY + it.nanoseconds as f64 / 1e9
            })
        });
        return Ok(seconds.collect());
    }
    let (values, unit) = match values.data_type() {
        DataType::Date32 => (cast(values, &DataType::Int32)?, SECONDS_PER_DAY),
        DataType::Date64 | DataType::Timestamp(TimeUnit::Millisecond, _) => {
            (cast(values, &DataType::Int64)?, 1e-3)
        }
        DataType::Timestamp(TimeUnit::Microsecond, _) => (cast(values, &DataType::Int64)?, 1e-6),
        DataType::Timestamp(TimeUnit::Nanosecond, _) => (cast(values, &DataType::Int64)?, 1e-9),
        _ => (Arc::clone(values), 1.0),
    };
    let doubles = cast(&values, &DataType::Float64)?;
    let doubles = doubles.as_primitive::<Float64Type>().iter();
    Ok(doubles.map(|value| value.map_or(f64::NAN, |value| value * unit)).collect())
}

/// The length of each string, and the average size of other values.
fn value_sizes(values: &ArrayRef, bytes_min: f64) -> Result<Vec<f64>> {
    if values.data_type().is_string() {
        return Ok(numbers(&length(values)?)?
            .into_iter()
            .map(|bytes| bytes.max(bytes_min))
            .collect());
    }
    let average = values.to_data().get_slice_memory_size()? as f64 / values.len() as f64;
    Ok(vec![average.max(bytes_min); values.len()])
}
