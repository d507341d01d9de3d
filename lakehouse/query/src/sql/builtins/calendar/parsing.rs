//! Reads timestamps by a pattern such as `%d.%m.%Y`, in any year.
//! Patterns are those of the `chrono` crate, which DataFusion uses too.

use std::sync::Arc;

use chrono::format::{Parsed, StrftimeItems};
use datafusion::arrow::array::{Array, ArrayRef, AsArray, TimestampMicrosecondArray};
use datafusion::common::exec_err;
use datafusion::error::Result;

use crate::sql::builtins::kernel::Kernel;
use crate::sql::builtins::temporal::timestamptz;

/// `(text, pattern, ...)`: the timestamp by the first pattern that fits. Text without an offset is in UTC.
pub(crate) const PARSE: Kernel =
    Kernel { name: "parse_timestamp", returns: |_| timestamptz(), compute: parse_all };

fn parse_all(args: &[ArrayRef]) -> Result<ArrayRef> {
    let times = args[0].as_string_view().iter().enumerate().map(|(row, text)| {
        let patterns = args[1..].iter().filter(|patterns| patterns.is_valid(row));
        let mut patterns = patterns.map(|patterns| patterns.as_string_view().value(row));
        let (Some(text), Some(first)) = (text, patterns.clone().next()) else { return Ok(None) };
        match patterns.find_map(|pattern| parse(text, pattern)) {
            None => exec_err!("'{text}' is not a timestamp with the pattern '{first}'"),
            time => Ok(time),
        }
    });
    Ok(Arc::new(times.collect::<Result<TimestampMicrosecondArray>>()?.with_timezone("UTC")))
}

fn parse(text: &str, pattern: &str) -> Option<i64> {
    let mut fields = Parsed::new();
    chrono::format::parse(&mut fields, text, StrftimeItems::new(pattern)).ok()?;
    // `%y` stands for 1969 to 2068, as in POSIX. `chrono` starts at 1970.
    if fields.year().is_none() && fields.year_mod_100() == Some(69) {
        let _ = fields.set_year_div_100(19);
    }
    // Fields that the pattern leaves out get their least values. A setter keeps a field that was read.
    if fields.timestamp().is_none() {
        let _ = fields.set_minute(0);
        if fields.hour_mod_12().is_none() {
            let _ = fields.set_hour(0);
        }
        if fields.to_naive_date().is_err() {
            let _ = (fields.set_month(1), fields.set_day(1));
        }
    }
    let _ = fields.set_offset(0);
    Some(fields.to_datetime().ok()?.timestamp_micros())
}

/// A pattern of DuckDB's `strftime` or `strptime` as one of `chrono`.
pub(crate) fn from_strftime(pattern: &str, is_for_parsing: bool) -> String {
    let (mut translated, mut characters) = (String::new(), pattern.chars());
    while let Some(character) = characters.next() {
        if character != '%' {
            translated.push(character);
            continue;
        }
        match characters.next() {
            // This reads a fraction of any length.
            Some('f' | 'g' | 'n') if is_for_parsing && translated.ends_with('.') => {
                translated.pop();
                translated.push_str("%.f");
            }
            Some('f') => translated.push_str("%6f"),
            Some('g') => translated.push_str("%3f"),
            Some('n') => translated.push_str("%9f"),
            Some('c') => translated.push_str("%F %T"),
            Some('x') => translated.push_str("%F"),
            Some('z') if is_for_parsing => translated.push_str("%#z"),
            other => translated.extend(['%'].into_iter().chain(other)),
        }
    }
    translated
}
