//! The text of a cell. A workbook stores dates, times and codes such as `00123` as doubles, and only the cell's
//! number format tells them apart. Other formats, such as percent or two decimal places, do not change the value.

use std::borrow::Cow;

use calamine::{DataRef, ExcelDateTime};
use chrono::{DateTime, Datelike, NaiveTime};

const DAY_MILLISECONDS: i64 = 86_400_000;
/// The serial number of 1970-01-01 in each date system.
const UNIX_EPOCH_1900: i64 = 25_569;
const UNIX_EPOCH_1904: i64 = 24_107;
/// 29 February 1900, which only Excel's calendar has.
const FALSE_LEAP_DAY: i64 = 60;
/// Excel keeps 15 digits of what is typed, so a number from here on may have lost some.
const EXACT_NUMBERS_END: f64 = 1e15;
/// From 2^53 on, a double cannot hold every whole number.
const WHOLE_NUMBERS_END: f64 = 9_007_199_254_740_992.0;
/// Smaller numbers are written with an exponent.
const PLAIN_NUMBER_MIN: f64 = 1e-9;

/// What the user should know about a cell.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Doubt {
    Error,
    NoDate,
    LongNumber,
}

impl Doubt {
    pub(crate) fn description(self) -> &'static str {
        match self {
            Self::Error => "errors such as #N/A are text, unless the option null names them",
            Self::NoDate => "numbers that have a date's format but are no date stay numbers",
            Self::LongNumber => {
                "a workbook may have lost the digits of a number after the 15th; store codes as text"
            }
        }
    }
}

/// A cell as it is written.
pub(crate) struct Written<'a> {
    pub text: Cow<'a, str>,
    /// Whether it is not to be taken for a number or a boolean.
    pub is_text: bool,
    pub doubt: Option<Doubt>,
}

impl<'a> Written<'a> {
    fn text(text: impl Into<Cow<'a, str>>) -> Self {
        Self { text: text.into(), is_text: true, doubt: None }
    }

    fn value(text: String) -> Self {
        Self { text: text.into(), is_text: false, doubt: None }
    }
}

/// What a number format says about the meaning of a number.
#[derive(Default)]
pub(crate) struct NumberFormat {
    has_date: bool,
    has_time: bool,
    /// A format that pads with zeros, such as `00000` or `000-00-0000`.
    mask: Option<String>,
}

impl NumberFormat {
    pub(crate) fn parse(code: &str) -> Self {
        // The first section without colours, conditions and locales; and that without its literal text.
        let (mut visible, mut symbols) = (String::new(), String::new());
        let mut characters = code.chars();
        while let Some(character) = characters.next() {
            match character {
                ';' => break,
                '[' => _ = characters.find(|it| *it == ']'),
                '_' | '*' => _ = characters.next(),
                '"' => visible.extend(characters.by_ref().take_while(|it| *it != '"')),
                '\\' => visible.extend(characters.next()),
                _ => {
                    visible.push(character);
                    symbols.push(character.to_ascii_lowercase());
                }
            }
        }
        let is_mask = symbols.matches('0').count() > 1
            && symbols.chars().all(|it| "0-() ".contains(it))
            && symbols.matches('0').count() == visible.matches('0').count();
        Self {
            has_date: symbols.contains(['y', 'd']),
            has_time: symbols.contains(['h', 's']),
            mask: is_mask.then(|| visible.trim().to_owned()),
        }
    }
}

pub(crate) fn is_blank(value: &DataRef) -> bool {
    match value {
        DataRef::String(text) => text.is_empty(),
        other => matches!(other, DataRef::Empty | DataRef::SharedString("")),
    }
}

pub(crate) fn write<'a>(value: &'a DataRef, format: &NumberFormat, is_1904: bool) -> Written<'a> {
    match value {
        DataRef::Empty => Written::text(""),
        DataRef::SharedString(text) => Written::text(*text),
        DataRef::DateTimeIso(text) if text.parse::<NaiveTime>().is_ok() => {
            Written::value(text.trim().to_owned())
        }
        DataRef::String(text) | DataRef::DateTimeIso(text) | DataRef::DurationIso(text) => {
            Written::text(text.as_str())
        }
        DataRef::Bool(value) => Written::value(value.to_string()),
        DataRef::Int(value) => Written::value(value.to_string()),
        DataRef::Error(error) => {
            Written { doubt: Some(Doubt::Error), ..Written::text(error.to_string()) }
        }
        DataRef::Float(value) => {
            let is_code = value.is_sign_positive() && value.fract() == 0.0;
            let written = match format.mask.as_deref().filter(|_| is_code) {
                Some(mask) => Written::text(masked(value.to_string(), mask)),
                None => Written::value(number(*value)),
            };
            let doubt = (value.abs() >= EXACT_NUMBERS_END).then_some(Doubt::LongNumber);
            Written { doubt, ..written }
        }
        DataRef::DateTime(serial) => moment(serial, format, is_1904).unwrap_or_else(|| Written {
            doubt: Some(Doubt::NoDate),
            ..Written::value(number(serial.as_f64()))
        }),
    }
}

/// Puts digits in the places of the mask's zeros. The first place takes all that are left over.
fn masked(mut digits: String, mask: &str) -> String {
    let (prefix, places) = mask.split_at(mask.find('0').unwrap_or(0));
    let fill = |place: char| if place == '0' { digits.pop().unwrap_or('0') } else { place };
    let reversed: Vec<char> = places.chars().rev().map(fill).collect();
    prefix.chars().chain(digits.chars()).chain(reversed.into_iter().rev()).collect()
}

fn number(mut value: f64) -> String {
    if value != 0.0 && !(PLAIN_NUMBER_MIN..WHOLE_NUMBERS_END).contains(&value.abs()) {
        return format!("{value:.16e}");
    }
    // Excel shows 15 digits, so its users know `=0.1+0.2` as 0.3. Digits after them are dropped only where the
    // result is short, which shows that they are the noise of binary arithmetic.
    if value.fract() != 0.0 {
        let rounded = format!("{value:.14e}");
        if rounded.contains("0000e") {
            value = rounded.parse().unwrap_or(value);
        }
    }
    value.to_string()
}

/// A date, time or duration, to Excel's precision of a millisecond.
fn moment(
    serial: &ExcelDateTime,
    format: &NumberFormat,
    is_1904: bool,
) -> Option<Written<'static>> {
    let days = Some(serial.as_f64()).filter(|days| days.abs() < f64::from(i32::MAX))?;
    let milliseconds = (days * DAY_MILLISECONDS as f64).round() as i64;
    let day = milliseconds.div_euclid(DAY_MILLISECONDS);
    let has_time = format.has_time || milliseconds % DAY_MILLISECONDS != 0;
    let is_clock = has_time && !format.has_date;
    if is_clock && day == 0 && !serial.is_duration() {
        return Some(Written::value(clock(milliseconds)));
    }
    if serial.is_duration() || (is_clock && day <= FALSE_LEAP_DAY) {
        return Some(Written::text(clock(milliseconds)));
    }
    let epoch = match day {
        _ if is_1904 => UNIX_EPOCH_1904,
        0 | FALSE_LEAP_DAY => return None,
        1..FALSE_LEAP_DAY => UNIX_EPOCH_1900 - 1,
        // Excel has no negative dates. The programs that write them have no false leap day.
        _ => UNIX_EPOCH_1900,
    };
    let time = DateTime::from_timestamp_millis(milliseconds - epoch * DAY_MILLISECONDS)?;
    let time = Some(time.naive_utc()).filter(|time| (1..=9999).contains(&time.year()))?;
    Some(Written::value(if has_time { time.to_string() } else { time.date().to_string() }))
}

fn clock(milliseconds: i64) -> String {
    let sign = if milliseconds < 0 { "-" } else { "" };
    let (seconds, fraction) = (milliseconds.abs() / 1000, milliseconds.abs() % 1000);
    let text = format!("{sign}{:02}:{:02}:{:02}", seconds / 3600, seconds / 60 % 60, seconds % 60);
    if fraction == 0 { text } else { format!("{text}.{fraction:03}") }
}

#[cfg(test)]
mod tests {
    use calamine::ExcelDateTimeType;
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn a_number_of_15_digits_keeps_its_value(digits in 0..10_i64.pow(15), exponent in -30..20) {
            let value: f64 = format!("{digits}e{exponent}").parse().unwrap();
            prop_assert_eq!(number(value).parse::<f64>().unwrap(), value);
        }

        #[test]
        fn a_mask_loses_no_digit(value in any::<u32>(), code in r#"[0é; "\\\[\]_-]{0,12}"#) {
            let cell = DataRef::Float(value.into());
            let text = write(&cell, &NumberFormat::parse(&code), false).text;
            let digits: String = text.chars().filter(char::is_ascii_digit).collect();
            prop_assert_eq!(digits.parse::<u32>().unwrap(), value);
        }

        #[test]
        fn dates_agree_with_the_library(days in 61..2_900_000_i32, is_1904 in any::<bool>()) {
            let serial = ExcelDateTime::new(days.into(), ExcelDateTimeType::DateTime, is_1904);
            let text = moment(&serial, &NumberFormat::default(), is_1904).unwrap().text;
            prop_assert_eq!(text.into_owned(), serial.as_datetime().unwrap().date().to_string());
        }
    }
}
