//! Dates and times as people write them: year first, with a month's name, or with day and month in either order.
//! A date such as `01/02/2024` has two readings. This module returns both and never chooses.

use chrono::format::{Fixed, Item, Parsed, StrftimeItems, parse_and_remainder};
use chrono::{Datelike, NaiveDate, Timelike};

const SECOND_NANOSECONDS: i64 = 1_000_000_000;
const DAY_NANOSECONDS: i128 = 86_400 * SECOND_NANOSECONDS as i128;
/// 1970-01-01 as chrono counts days.
const EPOCH_DAY: i32 = 719_163;
/// The longest spelling of a date with a weekday, a time and a zone.
const DATE_BYTES_MAX: usize = 48;
const MONTHS: [&str; 12] = [
    "january",
    "february",
    "march",
    "april",
    "may",
    "june",
    "july",
    "august",
    "september",
    "october",
    "november",
    "december",
];

/// The order of day and month before a year. It indexes the result of [`readings`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Order {
    DayFirst,
    MonthFirst,
}

/// A date, with a time of day and an offset from UTC if they were written.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Moment {
    /// Since 1970-01-01.
    pub days: i32,
    /// Since midnight.
    pub nanoseconds: Option<i64>,
    pub offset_seconds: Option<i32>,
}

impl Moment {
    /// Nanoseconds since 1970, taking a time without an offset as UTC.
    pub(crate) fn instant(&self) -> i128 {
        let offset = i64::from(self.offset_seconds.unwrap_or(0)) * SECOND_NANOSECONDS;
        i128::from(self.days) * DAY_NANOSECONDS + i128::from(self.nanoseconds.unwrap_or(0) - offset)
    }
}

/// The option `date_format`, a `strftime` pattern. If it has no time of day, one may still follow.
#[derive(Debug)]
pub(crate) struct DateFormat {
    items: Vec<Item<'static>>,
    /// Whether ISO dates can be accepted beside it, because it cannot mean something else by them.
    pub allows_iso: bool,
}

impl DateFormat {
    /// `None` if the pattern is invalid or does not determine a date.
    pub(crate) fn new(pattern: &str) -> Option<Self> {
        let items = StrftimeItems::new(pattern).parse_to_owned().ok()?;
        // chrono skips a zone's name without applying it.
        if items.contains(&Item::Fixed(Fixed::TimezoneName)) {
            return None;
        }
        let sample = NaiveDate::from_ymd_opt(2024, 11, 23)?.and_hms_opt(13, 14, 15)?.and_utc();
        let mut text = String::new();
        sample.format_with_items(items.iter()).write_to(&mut text).ok()?;
        let format = Self { items, allows_iso: !text.starts_with("2024-23") };
        format.parse(&text).is_some().then_some(format)
    }

    pub(crate) fn parse(&self, text: &str) -> Option<Moment> {
        let mut parsed = Parsed::new();
        let rest = parse_and_remainder(&mut parsed, text, self.items.iter()).ok()?;
        // chrono's %Y also takes a year of two digits, as one in the first century.
        let date = parsed.to_naive_date().ok().filter(|date| date.year() >= 1000)?;
        if parsed.hour_mod_12().is_none() && parsed.minute().is_none() {
            return Cursor(rest.as_bytes()).after_date(date).filter(|_| parsed.offset().is_none());
        }
        let time = parsed.to_naive_time().ok().filter(|_| rest.is_empty())?;
        let fraction = Some(i64::from(time.nanosecond())).filter(|n| *n < SECOND_NANOSECONDS)?;
        let whole = i64::from(time.num_seconds_from_midnight()) * SECOND_NANOSECONDS;
        let days = date.num_days_from_ce() - EPOCH_DAY;
        Some(Moment { days, nanoseconds: Some(whole + fraction), offset_seconds: parsed.offset() })
    }
}

/// What the text means if the day comes first, and if the month does.
#[inline]
pub(crate) fn readings(text: &str, format: Option<&DateFormat>) -> [Option<Moment>; 2] {
    let cursor = Cursor(text.as_bytes());
    if let Some(format) = format {
        let iso = || cursor.year_first().filter(|_| format.allows_iso && cursor.0[4] == b'-');
        return [format.parse(text).or_else(iso); 2];
    }
    match cursor.year_first().or_else(|| cursor.with_month_name()) {
        Some(moment) => [Some(moment); 2],
        None => cursor.year_last().unwrap_or_default(),
    }
}

/// Whether the text starts like `31/01/24` or `31-Jan-24`, whose century and order are unknown.
pub(crate) fn has_short_year(text: &str) -> bool {
    let mut cursor = Cursor(text.as_bytes());
    let mut matches = || {
        cursor.number(1, 2)?;
        let separator = cursor.one_of(b"/.-")?;
        cursor.number(1, 2).or_else(|| cursor.month())?;
        cursor.one_of(&[separator])?;
        cursor.number(2, 2).filter(|_| matches!(cursor.0, [] | [b' ', ..]))
    };
    matches().is_some()
}

/// Whether short text has a year and a day, as `2. Januar 2024` has. A code such as `INV-2024-01` does not count.
pub(crate) fn resembles_date(text: &str) -> bool {
    let has_number = |digits_max: usize, range: std::ops::Range<u32>| {
        let runs = text.split(|character: char| !character.is_ascii_digit());
        runs.filter(|run| run.len() <= digits_max).flat_map(str::parse).any(|n| range.contains(&n))
    };
    text.len() <= DATE_BYTES_MAX
        && (text.contains(' ') || text.starts_with(|first: char| first.is_ascii_digit()))
        && has_number(4, 1900..2100)
        && has_number(2, 1..32)
}

/// Nanoseconds since midnight, for text that is only a time of day.
pub(crate) fn time_of_day(text: &str) -> Option<i64> {
    let mut cursor = Cursor(text.as_bytes());
    cursor.time().filter(|_| cursor.0.is_empty())
}

/// The text that is still to be read.
#[derive(Clone, Copy)]
struct Cursor<'a>(&'a [u8]);

impl Cursor<'_> {
    #[inline]
    fn year_first(mut self) -> Option<Moment> {
        let length = self.0.len();
        let year = self.number(4, 4)?;
        let separator = self.one_of(b"-/.")?;
        let month = self.number(1, 2)?;
        self.one_of(&[separator])?;
        let day = self.number(1, 2)?;
        // `2024.1.2` is more likely a version, and `4711-1-2` a part number.
        let is_padded = length - self.0.len() == "2024-01-02".len();
        if !is_padded && (separator == b'.' || !(1900..2100).contains(&year)) {
            return None;
        }
        self.after_date(NaiveDate::from_ymd_opt(year as i32, month, day)?)
    }

    fn year_last(mut self) -> Option<[Option<Moment>; 2]> {
        let first = self.number(1, 2)?;
        let separator = self.one_of(b"/.-")?;
        let second = self.number(1, 2)?;
        self.one_of(&[separator])?;
        let year = self.number(4, 4)? as i32;
        let reading = |(day, month)| self.after_date(NaiveDate::from_ymd_opt(year, month, day)?);
        Some([(first, second), (second, first)].map(reading))
    }

    /// `31 Jan 2024`, `31-Jan-2024` or `January 31, 2024`.
    fn with_month_name(mut self) -> Option<Moment> {
        let day = self.number(1, 2);
        self.skip(if day.is_some() { b" -./" } else { b"" });
        let month = self.month()?;
        self.skip(b" -./,");
        let day = day.or_else(|| self.number(1, 2))?;
        self.skip(b" -./,");
        let year = self.number(4, 4)?;
        self.after_date(NaiveDate::from_ymd_opt(year as i32, month, day)?)
    }

    #[inline]
    fn after_date(mut self, date: NaiveDate) -> Option<Moment> {
        let days = date.num_days_from_ce() - EPOCH_DAY;
        if self.0.is_empty() {
            return Some(Moment { days, nanoseconds: None, offset_seconds: None });
        }
        self.one_of(b"Tt ,")?;
        self.skip(b" ");
        let nanoseconds = Some(self.time()?);
        self.skip(b" ");
        let offset_seconds = match self.0 {
            b"" => None,
            b"Z" | b"z" | b"UTC" | b"GMT" => Some(0),
            _ => Some(self.offset()?),
        };
        Some(Moment { days, nanoseconds, offset_seconds })
    }

    fn time(&mut self) -> Option<i64> {
        let mut hour = self.number(1, 2)?;
        self.one_of(b":")?;
        let minute = self.number(2, 2)?;
        let (mut second, mut fraction) = (0, 0);
        if self.one_of(b":").is_some() {
            second = self.number(2, 2)?;
            if self.one_of(b".,").is_some() {
                let length = self.0.len();
                fraction = self.number(1, 9)? * 10u32.pow(9 - (length - self.0.len()) as u32);
            }
        }
        if let [half @ (b'a' | b'A' | b'p' | b'P'), b'm' | b'M', rest @ ..] =
            self.0.trim_ascii_start()
        {
            let afternoon = if half.eq_ignore_ascii_case(&b'p') { 12 } else { 0 };
            hour = (1..=12).contains(&hour).then_some(hour % 12 + afternoon)?;
            self.0 = rest;
        }
        let seconds = i64::from(hour * 3600 + minute * 60 + second);
        (hour < 24 && minute < 60 && second < 60)
            .then_some(seconds * SECOND_NANOSECONDS + i64::from(fraction))
    }

    /// `+02`, `+0200` or `+02:00`, at the end of the text.
    fn offset(mut self) -> Option<i32> {
        let sign = if self.one_of(b"+-")? == b'-' { -1 } else { 1 };
        let (hours, minutes) = match self.number(4, 4) {
            Some(both) => (both / 100, both % 100),
            None => (self.number(2, 2)?, self.one_of(b":").map_or(Some(0), |_| self.number(2, 2))?),
        };
        (self.0.is_empty() && hours <= 18 && minutes < 60)
            .then_some(sign * (hours * 3600 + minutes * 60) as i32)
    }

    /// An English month, in full or by its first three letters.
    fn month(&mut self) -> Option<u32> {
        let length = self.0.iter().take_while(|byte| byte.is_ascii_alphabetic()).count();
        let (word, rest) = self.0.split_at(length);
        let index = MONTHS.iter().position(|name| {
            [name, &name[..3]].iter().any(|name| word.eq_ignore_ascii_case(name.as_bytes()))
        })?;
        self.0 = rest;
        Some(index as u32 + 1)
    }

    /// A whole run of digits, if its length is within the bounds.
    #[inline]
    fn number(&mut self, digits_min: usize, digits_max: usize) -> Option<u32> {
        let length = self.0.iter().take_while(|byte| byte.is_ascii_digit()).count();
        if length < digits_min || length > digits_max {
            return None;
        }
        let (digits, rest) = self.0.split_at(length);
        self.0 = rest;
        Some(digits.iter().fold(0, |value, digit| value * 10 + u32::from(digit - b'0')))
    }

    #[inline]
    fn one_of(&mut self, bytes: &[u8]) -> Option<u8> {
        let (first, rest) = self.0.split_first()?;
        let found = bytes.iter().find(|byte| *byte == first)?;
        self.0 = rest;
        Some(*found)
    }

    fn skip(&mut self, bytes: &[u8]) {
        while self.one_of(bytes).is_some() {}
    }
}

#[cfg(test)]
mod tests {
    use chrono::{DateTime, FixedOffset};
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn impossible_and_doubtful_dates_have_no_reading() {
        let texts = ["2023-02-29", "13/13/2024", "1/2/24", "2024.1.2", "2024-01-02 24:00"];
        for text in texts.into_iter().chain(["2024-01-02 13:00 PM", "2024-01-02 10:00 EST"]) {
            assert_eq!(readings(text, None), [None; 2], "{text}");
        }
        assert_eq!(DateFormat::new("%d/%m/%Y").unwrap().parse("1/2/24"), None);
        for pattern in ["%d/%m", "dd/MM/yyyy", "%F %I:%M", "%F %R %Z", "%Q"] {
            assert!(DateFormat::new(pattern).is_none(), "{pattern}");
        }
    }

    proptest! {
        #[test]
        fn what_chrono_prints_reads_back(
            seconds in -2_000_000_000..4_000_000_000i64,
            nanoseconds in 0..1_000_000_000u32,
            quarters in -48..56i32,
            (date, order) in prop::sample::select(vec![
                ("%Y-%m-%d", 0), ("%Y/%-m/%-d", 1), ("%d.%m.%Y", 0), ("%-m/%-d/%Y", 1), ("%-d %b %Y", 1), ("%B %-d, %Y", 0),
            ]),
            time in prop::sample::select(vec!["T%H:%M:%S%.f%:z", " %-I:%M:%S%.f %p %z"]),
        ) {
            let instant = DateTime::from_timestamp(seconds, nanoseconds).unwrap();
            let pattern = format!("{date}{time}");
            let text = instant.with_timezone(&FixedOffset::east_opt(quarters * 900).unwrap()).format(&pattern).to_string();
            let expected = instant.timestamp_nanos_opt().map(i128::from);
            for format in [None, DateFormat::new(date), DateFormat::new(&pattern)] {
                prop_assert_eq!(readings(&text, format.as_ref())[order].map(|moment| moment.instant()), expected);
            }
        }

        #[test]
        fn no_text_panics(text in "[0-9]{0,5}([-/.: T+é]([0-9]{0,11}|Jan|PM)){0,8}") {
            let [day_first, month_first] = readings(&text, None);
            prop_assert!(!has_short_year(&text) || day_first.or(month_first).is_none());
            readings(&text, DateFormat::new("%d.%m.%Y").as_ref());
            time_of_day(&text);
        }
    }
}
