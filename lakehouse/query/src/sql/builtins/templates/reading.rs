//! Reads dates and timestamps by a PostgreSQL pattern. As there, any separator matches any other, extra spaces and
//! text after the last field are skipped, and a missing field has its least value. Text without an offset is in UTC.

use std::collections::BTreeMap;
use std::sync::Arc;

use chrono::{NaiveDate, NaiveDateTime, NaiveTime, Weekday};
use datafusion::arrow::array::{ArrayRef, AsArray, Date32Array, TimestampMicrosecondArray};
use datafusion::arrow::datatypes::{DataType, Date32Type};
use datafusion::common::exec_err;
use datafusion::error::Result;

use super::pattern::{self, Field, Item, JULIAN_DAYS_BEFORE_ERA, MONTHS, Unit, WEEKDAYS, take};
use crate::sql::builtins::kernel::{Kernel, LastParsed};
use crate::sql::builtins::temporal::timestamptz;

/// A year with fewer than four digits is the one nearest to this.
const PIVOT_YEAR: u32 = 2020;

/// `(text, pattern)`.
pub(crate) const DATE: Kernel =
    Kernel { name: "read_date", returns: |_| DataType::Date32, compute: dates };
/// `(text, pattern)`.
pub(crate) const TIMESTAMP: Kernel =
    Kernel { name: "read_timestamp", returns: |_| timestamptz(), compute: timestamps };

fn dates(args: &[ArrayRef]) -> Result<ArrayRef> {
    let days = all(args, |found| Some(Date32Type::from_naive_date(found.local()?.date())))?;
    Ok(Arc::new(Date32Array::from(days)))
}

fn timestamps(args: &[ArrayRef]) -> Result<ArrayRef> {
    Ok(Arc::new(TimestampMicrosecondArray::from(all(args, Found::timestamp)?).with_timezone("UTC")))
}

fn all<T>(args: &[ArrayRef], finish: fn(&Found) -> Option<T>) -> Result<Vec<Option<T>>> {
    let mut last_pattern = LastParsed::new();
    let values = args[0].as_string_view().iter().zip(args[1].as_string_view()).map(|row| {
        let (Some(text), Some(pattern)) = row else { return Ok(None) };
        let items: &Vec<Item> = last_pattern.get(pattern, readable)?;
        match read(text, items).as_ref().and_then(finish) {
            None => exec_err!("'{text}' is not a date or time with the pattern '{pattern}'"),
            value => Ok(value),
        }
    });
    values.collect()
}

fn readable(text: &str) -> Result<Vec<Item>> {
    use Unit::*;
    let items = pattern::parse(text)?;
    let find = |units: &[Unit]| {
        items.iter().find_map(|item| match item {
            Item::Field(field) if units.contains(&field.unit) => Some(field.keyword),
            _ => None,
        })
    };
    if let Some(keyword) = find(&[Century, Quarter, Week, WeekOfMonth, IsoDayOfYear, Zone]) {
        return exec_err!("{keyword} in the pattern '{text}' is supported only by to_char");
    }
    let rivals: [(&[Unit], &[Unit]); 4] = [
        (&[IsoYear, IsoWeek, IsoWeekday], &[Year, Month, MonthName, Day, DayOfYear, Weekday]),
        (&[JulianDay], &[Year, IsoYear, IsoWeek]),
        (&[JulianDay, DayOfYear], &[Month, MonthName, Day]),
        (&[SecondOfDay], &[Hour, Hour12, Minute, Second]),
    ];
    if let Some((one, other)) = rivals.iter().find_map(|(one, other)| find(one).zip(find(other))) {
        return exec_err!("the pattern '{text}' cannot have both {one} and {other}");
    }
    Ok(items)
}

/// The fields of one text.
#[derive(Default)]
struct Found {
    values: BTreeMap<Unit, u32>,
    is_behind_utc: bool,
}

fn read(mut rest: &str, items: &[Item]) -> Option<Found> {
    let mut found = Found::default();
    for (index, item) in items.iter().enumerate() {
        let next = match items.get(index + 1) {
            Some(Item::Field(field)) => Some(field.unit),
            _ => None,
        };
        rest = rest.trim_start();
        match item {
            // Only the time of day may be left out, as a shorter date is more likely a mistake.
            Item::Field(field) if rest.is_empty() && field.unit >= Unit::Hour => {}
            Item::Field(field) => {
                found.field(&mut rest, field, next.is_some_and(Unit::is_number))?
            }
            Item::Literal(wanted) if wanted.is_alphanumeric() => {
                rest = rest
                    .strip_prefix(|it: char| it == *wanted || it.is_alphabetic())
                    .unwrap_or(rest);
            }
            Item::Literal(_) => {
                let is_sign = matches!(next, Some(Unit::Offset | Unit::OffsetHour));
                let is_separator =
                    |it: char| !(it.is_alphanumeric() || is_sign && "+-".contains(it));
                rest = rest.strip_prefix(is_separator).unwrap_or(rest);
            }
        }
    }
    (!found.values.is_empty()).then_some(found)
}

/// Takes a number, and returns it with the count of its digits.
fn number(rest: &mut &str, digits_max: usize) -> Option<(u32, usize)> {
    let length = rest.bytes().take(digits_max).take_while(u8::is_ascii_digit).count();
    let (digits, after) = rest.split_at(length);
    *rest = after;
    Some((digits.parse().ok()?, length))
}

/// Takes one of `words`, cut to `width`, and returns its index.
fn word(rest: &mut &str, words: &str, width: usize) -> Option<u32> {
    let index = words.split(' ').position(|it| take(rest, &it[..width.min(it.len())]).is_some());
    index.map(|index| index as u32)
}

impl Found {
    /// `is_fixed` says that another number follows without a separator.
    fn field(&mut self, rest: &mut &str, field: &Field, is_fixed: bool) -> Option<()> {
        let Field { unit, width, .. } = *field;
        let is_fixed = is_fixed && field.is_padded && field.ordinal.is_none();
        let value = match unit {
            Unit::MonthName => return self.set(Unit::Month, word(rest, MONTHS, width)? + 1),
            Unit::WeekdayName => word(rest, WEEKDAYS, width)? + 1,
            Unit::Era => word(rest, "AD BC A.D. B.C.", usize::MAX)? % 2,
            Unit::Meridiem => word(rest, "AM PM A.M. P.M.", usize::MAX)? % 2,
            Unit::Offset | Unit::OffsetHour => {
                self.is_behind_utc = word(rest, "+ -", 1) == Some(1);
                self.set(Unit::OffsetHour, number(rest, 2)?.0)?;
                let has_minutes = unit == Unit::Offset
                    && (take(rest, ":").is_some()
                        || rest.starts_with(|it: char| it.is_ascii_digit()));
                return if has_minutes {
                    self.set(Unit::OffsetMinute, number(rest, 2)?.0)
                } else {
                    Some(())
                };
            }
            _ => match (unit, number(rest, if is_fixed { width } else { usize::MAX })?) {
                (_, (_, length)) if is_fixed && length < width => return None,
                (Unit::Fraction, (_, length)) if length > width => return None,
                (Unit::Fraction, (value, length)) => value * 10_u32.pow(6 - length as u32),
                (Unit::Year | Unit::IsoYear, (value, 1..4)) if width < 4 => {
                    let period = if value < 100 { 100 } else { 1000 };
                    let first = PIVOT_YEAR - period / 2;
                    first + (value + period - first % period) % period
                }
                (_, (value, _)) => value,
            },
        };
        if field.ordinal.is_some() {
            word(rest, "st nd rd th", 2)?;
        }
        self.set(unit, value)
    }

    /// Fails if the text has given another value before.
    fn set(&mut self, unit: Unit, value: u32) -> Option<()> {
        (*self.values.entry(unit).or_insert(value) == value).then_some(())
    }

    fn get(&self, unit: Unit) -> Option<u32> {
        self.values.get(&unit).copied()
    }

    fn date(&self) -> Option<NaiveDate> {
        if let Some(day) = self.get(Unit::JulianDay) {
            let days = i32::try_from(i64::from(day) - JULIAN_DAYS_BEFORE_ERA).ok()?;
            return NaiveDate::from_num_days_from_ce_opt(days);
        }
        let year =
            i32::try_from(self.get(Unit::Year).or(self.get(Unit::IsoYear)).unwrap_or(0)).ok()?;
        let year = if self.get(Unit::Era) == Some(1) { 1 - year } else { year };
        if let Some(week) = self.get(Unit::IsoWeek) {
            let day = self.get(Unit::IsoWeekday).or(self.get(Unit::WeekdayName)).unwrap_or(1);
            let day = Weekday::try_from(u8::try_from(day.checked_sub(1)?).ok()?).ok()?;
            return NaiveDate::from_isoywd_opt(year, week, day);
        }
        let [month, day] = [Unit::Month, Unit::Day].map(|unit| self.get(unit).unwrap_or(1));
        match self.get(Unit::DayOfYear) {
            Some(day) => NaiveDate::from_yo_opt(year, day),
            None => NaiveDate::from_ymd_opt(year, month, day),
        }
    }

    fn local(&self) -> Option<NaiveDateTime> {
        let part = |unit| self.get(unit).unwrap_or(0);
        let mut hour = self.get(Unit::Hour12).unwrap_or(part(Unit::Hour));
        if self.get(Unit::Hour12).or(self.get(Unit::Meridiem)).is_some() {
            if !(1..=12).contains(&hour) {
                return None;
            }
            hour = hour % 12 + 12 * part(Unit::Meridiem);
        }
        let nanoseconds = part(Unit::Fraction) * 1000;
        let time = match self.get(Unit::SecondOfDay) {
            Some(seconds) => NaiveTime::from_num_seconds_from_midnight_opt(seconds, nanoseconds),
            None => NaiveTime::from_hms_nano_opt(
                hour,
                part(Unit::Minute),
                part(Unit::Second),
                nanoseconds,
            ),
        };
        Some(self.date()?.and_time(time?))
    }

    /// In microseconds since 1970.
    fn timestamp(&self) -> Option<i64> {
        let [hours, minutes] =
            [Unit::OffsetHour, Unit::OffsetMinute].map(|unit| self.get(unit).unwrap_or(0));
        if hours > 15 || minutes > 59 {
            return None;
        }
        let offset = i64::from(hours * 60 + minutes) * 60_000_000;
        let local = self.local()?.and_utc().timestamp_micros();
        Some(if self.is_behind_utc { local + offset } else { local - offset })
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::super::writing::Parts;
    use super::*;

    proptest! {
        #[test]
        fn a_written_timestamp_reads_back(
            timestamp in -60_000_000_000_000_000..250_000_000_000_000_000_i64,
            pattern in "(YYYYMMDD|Day, FMDDth Month YYYY|IYYY-IW-ID|J|YYYY DDD) (HH24MISS|FMHH:MI:SS am|SSSS) US",
        ) {
            let items = readable(&pattern).unwrap();
            let text = Parts::of(timestamp, None).unwrap().write(&items).unwrap();
            prop_assert_eq!(read(&text, &items).unwrap().timestamp(), Some(timestamp));
        }

        #[test]
        fn no_text_panics(text in "[019é :+-]{0,16}", pattern in r#"(YY|Mon|DDth|J|MS|OF|FM|[é "\\]){0,6}"#) {
            if let Ok(items) = readable(&pattern) {
                let _ = read(&text, &items).map(|found| found.timestamp());
            }
        }
    }
}
