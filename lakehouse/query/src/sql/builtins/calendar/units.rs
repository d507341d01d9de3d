//! Units of time, and the two ways to count them between two moments.
//! Moments are microseconds since 1970, in UTC.

use std::sync::Arc;

use chrono::{DateTime, Datelike, NaiveDateTime};
use datafusion::arrow::array::{ArrayRef, AsArray, Int64Array};
use datafusion::arrow::datatypes::{DataType, Int64Type};
use datafusion::common::{exec_datafusion_err, plan_err};
use datafusion::error::{DataFusionError, Result};

use crate::sql::builtins::kernel::{Kernel, LastParsed};

pub(crate) const DAY_MICROSECONDS: i64 = 86_400_000_000;

/// `(unit, start, end)`: how many times a new unit begins, as in DuckDB. Its weeks are seven new days.
pub(crate) const BOUNDARIES: Kernel = Kernel {
    name: "date_diff",
    returns: |_| DataType::Int64,
    compute: |args| count(args, boundaries),
};
/// `(unit, start, end)`: how many whole units fit, as in Spark.
pub(crate) const COMPLETE_UNITS: Kernel = Kernel {
    name: "timestampdiff",
    returns: |_| DataType::Int64,
    compute: |args| count(args, complete_units),
};

/// A unit, as a multiple of the one that it is computed in.
#[derive(Clone, Copy)]
pub(crate) enum Unit {
    Months(i32),
    Days(i32),
    Microseconds(i64),
}

impl Unit {
    pub(crate) fn named(name: &str) -> Result<Self> {
        let lower = name.to_lowercase();
        Ok(match lower.strip_suffix('s').unwrap_or(&lower) {
            "year" => Self::Months(12),
            "quarter" => Self::Months(3),
            "month" => Self::Months(1),
            "week" => Self::Days(7),
            "day" => Self::Days(1),
            "hour" => Self::Microseconds(3_600_000_000),
            "minute" => Self::Microseconds(60_000_000),
            "second" => Self::Microseconds(1_000_000),
            "millisecond" => Self::Microseconds(1_000),
            "microsecond" => Self::Microseconds(1),
            _ => {
                return plan_err!(
                    "'{name}' is not a unit; use year, quarter, month, week, day, hour, minute, \
                     second, millisecond or microsecond"
                );
            }
        })
    }
}

pub(crate) fn out_of_range() -> DataFusionError {
    exec_datafusion_err!("a timestamp is out of range")
}

pub(crate) fn civil(moment: i64) -> Result<NaiveDateTime> {
    DateTime::from_timestamp_micros(moment).map(|time| time.naive_utc()).ok_or_else(out_of_range)
}

/// Months since the year 0.
pub(crate) fn month_number(time: NaiveDateTime) -> i64 {
    i64::from(time.year()) * 12 + i64::from(time.month0())
}

fn count(args: &[ArrayRef], between: fn(Unit, i64, i64) -> Result<i64>) -> Result<ArrayRef> {
    let [starts, ends] = [&args[1], &args[2]].map(|times| times.as_primitive::<Int64Type>());
    let mut unit = LastParsed::new();
    let rows = args[0].as_string::<i32>().iter().zip(starts.iter().zip(ends));
    let counts = rows.map(|row| {
        let (Some(name), (Some(start), Some(end))) = row else { return Ok(None) };
        between(*unit.get(name, Unit::named)?, start, end).map(Some)
    });
    Ok(Arc::new(counts.collect::<Result<Int64Array>>()?))
}

fn boundaries(unit: Unit, start: i64, end: i64) -> Result<i64> {
    let crossed = |start: i64, end: i64, length: i64| {
        end.div_euclid(length).checked_sub(start.div_euclid(length)).ok_or_else(out_of_range)
    };
    match unit {
        Unit::Months(months) => {
            crossed(month_number(civil(start)?), month_number(civil(end)?), months.into())
        }
        Unit::Days(days) => Ok(crossed(start, end, DAY_MICROSECONDS)? / i64::from(days)),
        Unit::Microseconds(length) => crossed(start, end, length),
    }
}

fn complete_units(unit: Unit, start: i64, end: i64) -> Result<i64> {
    let elapsed = end.checked_sub(start).ok_or_else(out_of_range)?;
    Ok(match unit {
        Unit::Months(months) => {
            let (first, last) = (civil(start.min(end))?, civil(start.max(end))?);
            let is_partial = (last.day(), last.time()) < (first.day(), first.time());
            let complete = month_number(last) - month_number(first) - i64::from(is_partial);
            elapsed.signum() * complete / i64::from(months)
        }
        Unit::Days(days) => elapsed / (DAY_MICROSECONDS * i64::from(days)),
        Unit::Microseconds(length) => elapsed / length,
    })
}
