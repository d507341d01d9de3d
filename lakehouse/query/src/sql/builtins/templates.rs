//! PostgreSQL's patterns in `to_char`, `to_date` and `to_timestamp`, such as `YYYY-MM-DD`. A pattern for times that
//! has a `%` is one of `strftime` instead. PostgreSQL copies letters that it does not know, which turns a pattern of
//! another dialect into a plausible result; here they are refused.

mod numbers;
mod pattern;
mod reading;
mod writing;

use datafusion::arrow::datatypes::{DataType, TimeUnit};
use datafusion::common::DFSchema;
use datafusion::error::Result;
use datafusion::functions::expr_fn::{contains, lower};
use datafusion::logical_expr::planner::RawScalarExpr;
use datafusion::logical_expr::{Expr, cast, lit, when};

use super::calendar;
use super::conversions::type_of;
use super::intervals::INTERVAL;
use super::temporal::{DURATION, TIME, timestamptz};

/// DataFusion's formats for the difference of two timestamps.
const DURATION_FORMATS: [&str; 2] = ["pretty", "iso8601"];

/// The replacement for a call whose pattern is or may be one of PostgreSQL's.
pub(crate) fn plan(call: &RawScalarExpr, schema: &DFSchema) -> Result<Option<Expr>> {
    let (name @ ("to_char" | "to_date" | "to_timestamp"), [value, pattern]) =
        (call.func.name(), &call.args[..])
    else {
        return Ok(None);
    };
    let source = type_of(value, schema);
    let text = cast(pattern.clone(), DataType::Utf8View);
    let with = |data_type: DataType| [cast(value.clone(), data_type), text.clone()];
    let is_text = source.is_string() || source.is_null();
    let planned = match (name, &source) {
        ("to_date", _) if is_text => reading::DATE.call(with(DataType::Utf8View)),
        ("to_timestamp", _) if is_text => reading::TIMESTAMP.call(with(DataType::Utf8View)),
        ("to_date" | "to_timestamp", _) => return Ok(None),
        _ if source.is_numeric() => {
            let exact = if source.is_floating() { DataType::Float64 } else { DataType::Utf8View };
            return Ok(Some(numbers::WRITE.call(with(exact))));
        }
        (_, DataType::Interval(_)) => return Ok(Some(writing::WRITE.call(with(INTERVAL)))),
        (_, DataType::Duration(_)) => writing::WRITE.call(with(DURATION)),
        (_, DataType::Time32(_) | DataType::Time64(_)) => writing::WRITE.call(with(TIME)),
        (_, DataType::Timestamp(_, zone)) => {
            writing::WRITE.call(with(DataType::Timestamp(TimeUnit::Microsecond, zone.clone())))
        }
        _ => writing::WRITE.call(with(timestamptz())),
    };
    let is_duration = matches!(source, DataType::Duration(_));
    if let Some(constant) = pattern.as_literal() {
        let constant = constant.try_as_str().flatten().unwrap_or_default().to_lowercase();
        let is_named = is_duration && DURATION_FORMATS.contains(&constant.as_str());
        return Ok((!constant.contains('%') && !is_named).then_some(planned));
    }
    let mut is_other = contains(text.clone(), lit("%"));
    if is_duration {
        is_other = is_other.or(lower(text).in_list(DURATION_FORMATS.map(lit).to_vec(), false));
    }
    let other = calendar::widen(call, schema).unwrap_or_else(|| call.func.call(call.args.clone()));
    when(is_other, other).otherwise(planned).map(Some)
}
