//! `age`: the difference of two timestamps in months, days and a time.
//! As in PostgreSQL, a month that is borrowed has the days of the earlier timestamp's month.

use std::sync::Arc;

use chrono::{DateTime, Datelike};
use datafusion::arrow::array::{ArrayRef, AsArray, IntervalMonthDayNanoArray};
use datafusion::arrow::datatypes::{Int64Type, IntervalMonthDayNano};
use datafusion::common::exec_err;
use datafusion::error::Result;

use crate::sql::builtins::intervals::INTERVAL;
use crate::sql::builtins::kernel::Kernel;

const DAY_NANOSECONDS: i64 = 86_400_000_000_000;

/// `(end, start)`, in microseconds since 1970.
pub(crate) const AGE: Kernel = Kernel { name: "age", returns: |_| INTERVAL, compute: ages };

fn ages(args: &[ArrayRef]) -> Result<ArrayRef> {
    let rows = args[0].as_primitive::<Int64Type>().iter().zip(args[1].as_primitive::<Int64Type>());
    let ages = rows.map(|row| {
        let (Some(end), Some(start)) = row else { return Ok(None) };
        match age(end, start) {
            None => exec_err!("a timestamp is out of range for age"),
            length => Ok(length),
        }
    });
    Ok(Arc::new(ages.collect::<Result<IntervalMonthDayNanoArray>>()?))
}

fn age(end: i64, start: i64) -> Option<IntervalMonthDayNano> {
    if end < start {
        return age(start, end)?.checked_neg();
    }
    let end = DateTime::from_timestamp_micros(end)?;
    let start = DateTime::from_timestamp_micros(start)?;
    let mut months = (end.year() - start.year()) * 12 + end.month() as i32 - start.month() as i32;
    let mut days = end.day() as i32 - start.day() as i32;
    let mut nanoseconds = (end.time() - start.time()).num_nanoseconds()?;
    if nanoseconds < 0 {
        nanoseconds += DAY_NANOSECONDS;
        days -= 1;
    }
    if days < 0 {
        days += i32::from(start.num_days_in_month());
        months -= 1;
    }
    Some(IntervalMonthDayNano::new(months, days, nanoseconds))
}
