//! Writes timestamps, times and intervals by a PostgreSQL pattern.
//! A time of day counts as an interval, so fields of the calendar do not apply to it.

use std::sync::Arc;

use chrono::{DateTime, Datelike, NaiveDate, NaiveTime, Offset, TimeZone};
use datafusion::arrow::array::timezone::Tz;
use datafusion::arrow::array::{Array, ArrayRef, AsArray, StringArray};
use datafusion::arrow::datatypes::{
    DataType, DurationMicrosecondType, IntervalMonthDayNanoType, Time64MicrosecondType,
    TimestampMicrosecondType,
};
use datafusion::common::exec_datafusion_err;
use datafusion::error::Result;

use super::pattern::{self, Field, Item, JULIAN_DAYS_BEFORE_ERA, MONTHS, Unit, WEEKDAYS};
use crate::sql::builtins::kernel::{Kernel, LastParsed};

const SECOND_MICROSECONDS: i64 = 1_000_000;
const DAY_MICROSECONDS: i64 = 86_400 * SECOND_MICROSECONDS;

/// `(time, pattern)`, where the time is an interval or counts microseconds.
pub(crate) const WRITE: Kernel =
    Kernel { name: "write_time", returns: |_| DataType::Utf8, compute: all };

/// A point in time if it has a date, and otherwise a length of time.
#[derive(Default)]
pub(crate) struct Parts {
    date: Option<NaiveDate>,
    months: i64,
    days: i64,
    microseconds: i64,
    offset_seconds: Option<i32>,
}

fn all(args: &[ArrayRef]) -> Result<ArrayRef> {
    let zone: Option<Tz> = match args[0].data_type() {
        DataType::Timestamp(_, Some(zone)) => Some(zone.parse()?),
        _ => None,
    };
    let mut last_pattern = LastParsed::new();
    let texts = args[1].as_string_view().iter().enumerate().map(|(row, text)| {
        let Some(text) = text.filter(|it| args[0].is_valid(row) && !it.is_empty()) else {
            return Ok(None);
        };
        let parts = Parts::at(&args[0], row, zone)
            .ok_or_else(|| exec_datafusion_err!("a timestamp is out of range for to_char"))?;
        let items: &Vec<Item> = last_pattern.get(text, pattern::parse)?;
        parts.write(items).map(Some)
    });
    Ok(Arc::new(texts.collect::<Result<StringArray>>()?))
}

impl Parts {
    fn at(values: &ArrayRef, row: usize, zone: Option<Tz>) -> Option<Self> {
        let (months, days, microseconds): (i64, i64, i64) = match values.data_type() {
            DataType::Interval(_) => {
                let length = values.as_primitive::<IntervalMonthDayNanoType>().value(row);
                (length.months.into(), length.days.into(), length.nanoseconds / 1000)
            }
            DataType::Duration(_) => {
                let length = values.as_primitive::<DurationMicrosecondType>().value(row);
                (0, length / DAY_MICROSECONDS, length % DAY_MICROSECONDS)
            }
            DataType::Time64(_) => {
                (0, 0, values.as_primitive::<Time64MicrosecondType>().value(row))
            }
            _ => {
                return Self::of(
                    values.as_primitive::<TimestampMicrosecondType>().value(row),
                    zone,
                );
            }
        };
        Some(Self { months, days, microseconds, ..Self::default() })
    }

    /// A timestamp in microseconds since 1970.
    pub(crate) fn of(timestamp: i64, zone: Option<Tz>) -> Option<Self> {
        let utc = DateTime::from_timestamp_micros(timestamp)?.naive_utc();
        let offset = zone.map(|zone| zone.offset_from_utc_datetime(&utc).fix());
        let local = offset.map_or(Some(utc), |offset| utc.checked_add_offset(offset))?;
        Some(Self {
            date: Some(local.date()),
            microseconds: (local.time() - NaiveTime::MIN).num_microseconds()?,
            offset_seconds: offset.map(|offset| offset.local_minus_utc()),
            ..Self::default()
        })
    }

    pub(crate) fn write(&self, items: &[Item]) -> Result<String> {
        let mut text = String::new();
        for item in items {
            match item {
                Item::Literal(character) => text.push(*character),
                Item::Field(field) => {
                    let written = match field.unit.is_number() {
                        true => self.number(field).map(|number| digits(number, field)),
                        false => self.word(field),
                    };
                    text.push_str(&written.ok_or_else(|| {
                        exec_datafusion_err!(
                            "{} needs a date, not a time or interval",
                            field.keyword
                        )
                    })?);
                }
            }
        }
        Ok(text)
    }

    fn number(&self, field: &Field) -> Option<i64> {
        let seconds = self.microseconds / SECOND_MICROSECONDS;
        let number: i64 = match (field.unit, self.date) {
            (Unit::Hour, _) => seconds / 3600,
            (Unit::Hour12, _) if seconds / 3600 % 12 == 0 => 12,
            (Unit::Hour12, _) => seconds / 3600 % 12,
            (Unit::Minute, _) => seconds / 60 % 60,
            (Unit::Second, _) => seconds % 60,
            (Unit::SecondOfDay, _) => seconds,
            (Unit::Fraction, _) => {
                self.microseconds % SECOND_MICROSECONDS / 10_i64.pow(6 - field.width as u32)
            }
            (Unit::OffsetMinute, Some(_)) => {
                (self.offset_seconds.unwrap_or(0).abs() / 60 % 60).into()
            }
            (Unit::Year, None) => self.months / 12,
            (Unit::Month, None) => self.months % 12,
            (Unit::Day, None) => self.days,
            (unit, date) => of_date(date?, unit)?,
        };
        let is_cut = matches!(field.unit, Unit::Year | Unit::IsoYear) && field.width < 4;
        Some(if is_cut { number % 10_i64.pow(field.width as u32) } else { number })
    }

    fn word(&self, field: &Field) -> Option<String> {
        let dotted = |letters: &str| match field.width {
            4 => format!("{}.{}.", &letters[..1], &letters[1..]),
            _ => letters.to_owned(),
        };
        let (width, padding) = (field.width, if field.is_padded { field.width } else { 0 });
        let name = |names: &str, index: u32| {
            names.split(' ').nth(index as usize).map(|name| format!("{name:padding$.width$}"))
        };
        let minutes = self.offset_seconds.unwrap_or(0) / 60;
        let (sign, minutes) = (if minutes < 0 { '-' } else { '+' }, minutes.abs());
        let word = match (field.unit, self.date) {
            (Unit::Meridiem, _) => {
                let is_late = self.microseconds % DAY_MICROSECONDS >= DAY_MICROSECONDS / 2;
                dotted(if is_late { "PM" } else { "AM" })
            }
            (_, None) => return None,
            (Unit::Era, Some(date)) => dotted(if date.year() > 0 { "AD" } else { "BC" }),
            (Unit::MonthName, Some(date)) => name(MONTHS, date.month0())?,
            (Unit::WeekdayName, Some(date)) => {
                name(WEEKDAYS, date.weekday().num_days_from_monday())?
            }
            (Unit::Zone, _) if self.offset_seconds.is_none() => String::new(),
            (Unit::Zone, _) if minutes == 0 => "UTC".to_owned(),
            (unit, _) => {
                let padding = if unit == Unit::Offset { padding } else { 2 };
                let hours = format!("{sign}{:0padding$}", minutes / 60);
                match unit == Unit::OffsetHour || minutes % 60 == 0 {
                    true => hours,
                    false => format!("{hours}:{:02}", minutes % 60),
                }
            }
        };
        Some(field.case.apply(&word))
    }
}

fn of_date(date: NaiveDate, unit: Unit) -> Option<i64> {
    // There is no year 0.
    let of_era = |year: i32| i64::from(if year > 0 { year } else { 1 - year });
    Some(match unit {
        Unit::Century if date.year() > 0 => (of_era(date.year()) + 99) / 100,
        Unit::Century => -(of_era(date.year()) + 99) / 100,
        Unit::Year => of_era(date.year()),
        Unit::IsoYear => of_era(date.iso_week().year()),
        Unit::Quarter => i64::from(date.month0() / 3 + 1),
        Unit::Month => i64::from(date.month()),
        Unit::Week => i64::from(date.ordinal0() / 7 + 1),
        Unit::IsoWeek => i64::from(date.iso_week().week()),
        Unit::WeekOfMonth => i64::from(date.day0() / 7 + 1),
        Unit::Day => i64::from(date.day()),
        Unit::DayOfYear => i64::from(date.ordinal()),
        Unit::IsoDayOfYear => {
            i64::from(date.iso_week().week0() * 7 + date.weekday().number_from_monday())
        }
        Unit::JulianDay => i64::from(date.num_days_from_ce()) + JULIAN_DAYS_BEFORE_ERA,
        Unit::Weekday => i64::from(date.weekday().number_from_sunday()),
        Unit::IsoWeekday => i64::from(date.weekday().number_from_monday()),
        _ => return None,
    })
}

fn digits(number: i64, field: &Field) -> String {
    let width = match field.unit {
        Unit::Fraction | Unit::OffsetMinute => field.width,
        _ if !field.is_padded => 0,
        Unit::Day => field.width,
        _ => field.width + usize::from(number < 0),
    };
    let suffix = match (number.abs() / 10 % 10, number.abs() % 10) {
        (1, _) => "th",
        (_, 1) => "st",
        (_, 2) => "nd",
        (_, 3) => "rd",
        _ => "th",
    };
    let suffix = field.ordinal.map(|case| case.apply(suffix)).unwrap_or_default();
    format!("{number:0width$}{suffix}")
}
