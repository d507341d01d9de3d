//! The date and time functions of other engines, planned as DataFusion's functions where it has them.
//! Some of its own are replaced, because they compute in nanoseconds and so fail outside the years 1677 to 2262.

mod age;
mod bins;
mod parsing;
mod units;
mod zones;

use datafusion::arrow::datatypes::{DataType, IntervalMonthDayNano, TimeUnit};
use datafusion::common::{DFSchema, ScalarValue, plan_datafusion_err, plan_err};
use datafusion::error::Result;
use datafusion::functions::expr_fn::{current_date, date_part, to_char, to_timestamp_micros};
use datafusion::logical_expr::planner::RawScalarExpr;
use datafusion::logical_expr::{Expr, cast, lit};
use datafusion::sql::sqlparser::ast::BinaryOperator;

use self::bins::{BIN, Truncation};
use self::parsing::PARSE;
use self::units::{BOUNDARIES, COMPLETE_UNITS, Unit};
use super::conversions::type_of;
use super::intervals::{INTERVAL, MULTIPLY};
use super::temporal::{self, DURATION, TIME, TIMESTAMP, cast_in_place, is_interval, timestamptz};

/// Functions that return one part of a date or time, with the name of that part.
pub(crate) const PARTS: [(&str, &str); 20] = [
    ("year", "year"),
    ("quarter", "quarter"),
    ("month", "month"),
    ("week", "week"),
    ("weekofyear", "week"),
    ("week_of_year", "week"),
    ("day", "day"),
    ("dayofmonth", "day"),
    ("day_of_month", "day"),
    ("dayofyear", "doy"),
    ("day_of_year", "doy"),
    ("dayofweek", "dow"),
    ("day_of_week", "isodow"),
    ("isodow", "isodow"),
    ("hour", "hour"),
    ("minute", "minute"),
    ("second", "second"),
    ("millisecond", "millisecond"),
    ("microsecond", "microsecond"),
    ("epoch", "epoch"),
];
/// The other functions that [`expand`] plans.
pub(crate) const FUNCTIONS: [&str; 15] = [
    "age",
    "date_format",
    "date",
    "date_add",
    "dateadd",
    "timestampadd",
    "date_sub",
    "date_diff",
    "datediff",
    "timestampdiff",
    "last_day",
    "dayname",
    "monthname",
    "strftime",
    "strptime",
];
/// Those whose first of three arguments is a unit, which may be written without quotes.
pub(crate) const WITH_UNIT: [&str; 6] =
    ["date_add", "dateadd", "timestampadd", "date_diff", "datediff", "timestampdiff"];

/// The expression for a call, or `None` if the function has no such form.
pub(crate) fn expand(name: &str, args: &[Expr], schema: &DFSchema) -> Result<Option<Expr>> {
    let date = |time: &Expr| cast(time.clone(), DataType::Date32);
    let part = PARTS.iter().find(|(function, _)| *function == name);
    Ok(Some(match (name, args) {
        (_, [time]) if let Some((_, part)) = part => date_part(lit(*part), time.clone()),
        ("age", [end, start]) => age::AGE.call([end, start].map(|it| microseconds(it, schema))),
        ("age", [start]) => return expand(name, &[current_date(), start.clone()], schema),
        // Spark's patterns look like PostgreSQL's, but `mm` and `HH` mean something else.
        ("date_format", [time, pattern])
            if constant(name, pattern).is_ok_and(|text| !text.contains('%'))
                && !matches!(type_of(time, schema), DataType::Duration(_)) =>
        {
            return plan_err!("date_format takes a pattern such as '%Y-%m-%d %H:%M:%S'");
        }
        ("date_format", [time, pattern]) => formatted(time, pattern, schema),
        ("date", [time]) => date(time),
        ("date_add" | "dateadd" | "timestampadd", [unit, count, time]) => {
            add(Unit::named(constant(name, unit)?)?, whole(name, count, schema)?, time, schema)
        }
        ("date_add" | "dateadd", [time, length]) if is_interval(&type_of(length, schema)) => {
            let (mut time, mut length) = (time.clone(), length.clone());
            if type_of(&time, schema).is_string() {
                cast_in_place(&mut time, TIMESTAMP);
            }
            temporal::arithmetic(&BinaryOperator::Plus, [&mut time, &mut length], schema);
            time + length
        }
        ("date_add" | "dateadd", [time, days]) => {
            date(time) + times(whole(name, days, schema)?, 0, 1)
        }
        ("date_sub", [time, days]) => date(time) - times(whole(name, days, schema)?, 0, 1),
        ("date_diff" | "datediff", [end, start]) => date(end) - date(start),
        ("date_diff" | "datediff" | "timestampdiff", [unit, start, end]) => {
            let unit = constant(name, unit)?;
            Unit::named(unit)?;
            let kernel = if name == "timestampdiff" { COMPLETE_UNITS } else { BOUNDARIES };
            kernel.call([lit(unit), microseconds(start, schema), microseconds(end, schema)])
        }
        ("last_day", [time]) => {
            let month = [cast(time.clone(), TIMESTAMP), interval(1, 0), start_of_1970()];
            date(&BIN.call(month)) + interval(1, -1)
        }
        ("dayname", [time]) => to_char(date(time), lit("%A")),
        ("monthname", [time]) => to_char(date(time), lit("%B")),
        ("strftime", [time, pattern]) => {
            let is_swapped =
                type_of(time, schema).is_string() && !type_of(pattern, schema).is_string();
            let (time, pattern) = if is_swapped { (pattern, time) } else { (time, pattern) };
            let pattern = parsing::from_strftime(constant(name, pattern)?, false);
            let source = if shows_zone(&pattern) { timestamptz() } else { TIMESTAMP };
            to_char(cast(time.clone(), source), lit(pattern))
        }
        ("strptime", [text, pattern]) => {
            let pattern = parsing::from_strftime(constant(name, pattern)?, true);
            cast(parse(&[text.clone(), lit(pattern)]), TIMESTAMP)
        }
        _ => return Ok(None),
    }))
}

fn constant<'a>(function: &str, text: &'a Expr) -> Result<&'a str> {
    text.as_literal().and_then(|text| text.try_as_str().flatten()).ok_or_else(|| {
        plan_datafusion_err!("the unit or pattern of {function} must be a string in quotes")
    })
}

/// DataFusion formats a timestamp with a zone in nanoseconds, so the zone is dropped unless this holds.
fn shows_zone(pattern: &str) -> bool {
    pattern.contains(['z', 'Z', '+'])
}

/// A time as text, by a pattern with `%`.
fn formatted(time: &Expr, pattern: &Expr, schema: &DFSchema) -> Expr {
    let drops_zone = type_of(time, schema) == timestamptz()
        && constant("", pattern).is_ok_and(|text| !shows_zone(text));
    to_char(if drops_zone { cast(time.clone(), TIMESTAMP) } else { time.clone() }, pattern.clone())
}

fn whole(function: &str, count: &Expr, schema: &DFSchema) -> Result<Expr> {
    match type_of(count, schema) {
        found if found.is_integer() || found.is_null() => Ok(cast(count.clone(), DataType::Int64)),
        _ => plan_err!("{function} needs a whole number of units; use CAST or an interval"),
    }
}

fn interval(months: i32, days: i32) -> Expr {
    lit(ScalarValue::IntervalMonthDayNano(Some(IntervalMonthDayNano::new(months, days, 0))))
}

fn times(count: Expr, months: i32, days: i32) -> Expr {
    MULTIPLY.call([interval(months, days), cast(count, DataType::Float64)])
}

fn start_of_1970() -> Expr {
    lit(ScalarValue::TimestampMicrosecond(Some(0), None))
}

/// A date stays one if the unit is at least a day.
fn add(unit: Unit, count: Expr, time: &Expr, schema: &DFSchema) -> Expr {
    let source = type_of(time, schema);
    let length = match unit {
        Unit::Months(months) => times(count, months, 0),
        Unit::Days(days) => times(count, 0, days),
        Unit::Microseconds(length) if source == TIME => {
            cast(cast(count * lit(length), DURATION), INTERVAL)
        }
        Unit::Microseconds(length) => cast(count * lit(length), DURATION),
    };
    let is_widened = source == DataType::Date32 && matches!(unit, Unit::Microseconds(_));
    match is_widened || source.is_string() || source.is_null() {
        true => cast(time.clone(), TIMESTAMP) + length,
        false => time.clone() + length,
    }
}

/// Since 1970, or for a time of day since midnight.
fn microseconds(time: &Expr, schema: &DFSchema) -> Expr {
    let is_time = matches!(type_of(time, schema), DataType::Time32(_) | DataType::Time64(_));
    cast(cast(time.clone(), if is_time { TIME } else { TIMESTAMP }), DataType::Int64)
}

/// Text, and then any number of patterns to try.
fn parse(args: &[Expr]) -> Expr {
    match args {
        [text] => cast(text.clone(), timestamptz()),
        _ => {
            let texts = args.iter().map(|text| cast(text.clone(), DataType::Utf8View));
            PARSE.call(texts.collect::<Vec<_>>())
        }
    }
}

/// The replacement for a call of one of DataFusion's functions, if it needs one.
pub(crate) fn widen(call: &RawScalarExpr, schema: &DFSchema) -> Option<Expr> {
    let is_text = |value: &Expr| type_of(value, schema).is_string();
    let timestamp = |time: &Expr| match type_of(time, schema) {
        DataType::Timestamp(TimeUnit::Microsecond, _) => Some(time.clone()),
        other if other.is_string() || other == DataType::Date32 => {
            Some(cast(time.clone(), TIMESTAMP))
        }
        _ => None,
    };
    // Only DataFusion's parser reads the name of a zone.
    let is_parsed = |args: &[Expr]| {
        let names_zone = |pattern| constant("", pattern).is_ok_and(|text| text.contains("%Z"));
        args.first().is_some_and(is_text) && !args.iter().skip(1).any(names_zone)
    };
    match (call.func.name(), &call.args[..]) {
        ("date_trunc", [unit, time]) => Some(Truncation::call(&call.func, unit, timestamp(time)?)),
        ("date_bin", [stride, time, origin @ ..]) if origin.len() <= 1 => {
            let origin =
                origin.first().map_or_else(start_of_1970, |it| cast(it.clone(), TIMESTAMP));
            Some(BIN.call([timestamp(time)?, cast(stride.clone(), INTERVAL), origin]))
        }
        ("timezone", [zone, time]) => Some(match type_of(time, schema) {
            // Only DataFusion's function reads an offset in the text.
            text if text.is_string() => cast(call.func.call(call.args.clone()), timestamptz()),
            found => {
                let time = cast(
                    time.clone(),
                    if temporal::is_timestamp(&found) { found } else { TIMESTAMP },
                );
                zones::AT_TIME_ZONE.call([time, cast(zone.clone(), DataType::Utf8View)])
            }
        }),
        ("to_char", [time, pattern]) => Some(formatted(time, pattern, schema)),
        ("to_timestamp", args) if is_parsed(args) => Some(parse(args)),
        ("to_timestamp", [time]) => Some(match type_of(time, schema) {
            number if number.is_numeric() => {
                let wide = if number.is_floating() { DataType::Float64 } else { number };
                let count = cast(time.clone(), wide) * lit(1_000_000_i64);
                cast(to_timestamp_micros(vec![cast(count, DataType::Int64)]), timestamptz())
            }
            _ => cast(time.clone(), timestamptz()),
        }),
        (
            "to_timestamp_seconds" | "to_timestamp_millis" | "to_timestamp_micros" | "to_unixtime",
            args,
        ) if is_parsed(args) => Some(call.func.call(vec![parse(args)])),
        // DataFusion would return null for a timestamp that does not fit.
        ("range" | "generate_series", [start, stop, step]) => {
            let DataType::Timestamp(_, zone) = type_of(start, schema) else { return None };
            let narrow = DataType::Timestamp(TimeUnit::Nanosecond, zone);
            let [start, stop] = [start, stop].map(|end| cast(end.clone(), narrow.clone()));
            Some(call.func.call(vec![start, stop, step.clone()]))
        }
        _ => None,
    }
}
