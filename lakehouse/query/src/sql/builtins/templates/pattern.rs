//! Splits a PostgreSQL pattern for dates and times into fields and literal text.
//! The keywords are those of its manual, under "Data Type Formatting Functions".

use datafusion::common::exec_err;
use datafusion::error::Result;

pub(crate) const MONTHS: &str =
    "January February March April May June July August September October November December";
pub(crate) const WEEKDAYS: &str = "Monday Tuesday Wednesday Thursday Friday Saturday Sunday";
/// The Julian day before 0001-01-01.
pub(crate) const JULIAN_DAYS_BEFORE_ERA: i64 = 1_721_425;

/// What a keyword stands for. The units of a date come before `Hour`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Unit {
    Century,
    Year,
    IsoYear,
    Era,
    Quarter,
    Month,
    MonthName,
    Week,
    IsoWeek,
    WeekOfMonth,
    Day,
    DayOfYear,
    IsoDayOfYear,
    JulianDay,
    Weekday,
    IsoWeekday,
    WeekdayName,
    Hour,
    Hour12,
    Meridiem,
    Minute,
    Second,
    SecondOfDay,
    Fraction,
    Zone,
    Offset,
    OffsetHour,
    OffsetMinute,
}

/// Each keyword with its width. The longest one that matches counts.
#[rustfmt::skip]
const KEYWORDS: &[(&str, Unit, usize)] = {
    use Unit::*;
    &[
        ("CC", Century, 2), ("YYYY", Year, 4), ("YYY", Year, 3), ("YY", Year, 2), ("Y", Year, 1),
        ("IYYY", IsoYear, 4), ("IYY", IsoYear, 3), ("IY", IsoYear, 2), ("I", IsoYear, 1),
        ("AD", Era, 2), ("BC", Era, 2), ("A.D.", Era, 4), ("B.C.", Era, 4),
        ("Q", Quarter, 1), ("MM", Month, 2), ("MONTH", MonthName, 9), ("MON", MonthName, 3),
        ("WW", Week, 2), ("IW", IsoWeek, 2), ("W", WeekOfMonth, 1),
        ("DD", Day, 2), ("DDD", DayOfYear, 3), ("IDDD", IsoDayOfYear, 3), ("J", JulianDay, 0),
        ("D", Weekday, 1), ("ID", IsoWeekday, 1), ("DAY", WeekdayName, 9), ("DY", WeekdayName, 3),
        ("HH24", Hour, 2), ("HH12", Hour12, 2), ("HH", Hour12, 2),
        ("AM", Meridiem, 2), ("PM", Meridiem, 2), ("A.M.", Meridiem, 4), ("P.M.", Meridiem, 4),
        ("MI", Minute, 2), ("SS", Second, 2), ("SSSS", SecondOfDay, 0), ("SSSSS", SecondOfDay, 0),
        ("MS", Fraction, 3), ("US", Fraction, 6), ("FF1", Fraction, 1), ("FF2", Fraction, 2),
        ("FF3", Fraction, 3), ("FF4", Fraction, 4), ("FF5", Fraction, 5), ("FF6", Fraction, 6),
        ("TZ", Zone, 0), ("OF", Offset, 2), ("TZH", OffsetHour, 2), ("TZM", OffsetMinute, 2),
    ]
};

impl Unit {
    /// Whether it is written with digits alone.
    pub(crate) fn is_number(self) -> bool {
        use Unit::{Era, Meridiem, MonthName, Offset, OffsetHour, WeekdayName, Zone};
        !matches!(self, Era | Meridiem | MonthName | Offset | OffsetHour | WeekdayName | Zone)
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Case {
    Upper,
    Capitalized,
    Lower,
}

impl Case {
    fn of(word: &str) -> Self {
        if !word.contains(char::is_lowercase) {
            Self::Upper
        } else if word.starts_with(char::is_uppercase) {
            Self::Capitalized
        } else {
            Self::Lower
        }
    }

    pub(crate) fn apply(self, capitalized: &str) -> String {
        match self {
            Self::Upper => capitalized.to_uppercase(),
            Self::Capitalized => capitalized.to_owned(),
            Self::Lower => capitalized.to_lowercase(),
        }
    }
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct Field {
    pub keyword: &'static str,
    pub unit: Unit,
    pub width: usize,
    pub case: Case,
    /// False after the prefix `FM`.
    pub is_padded: bool,
    /// The suffix `TH`.
    pub ordinal: Option<Case>,
}

#[derive(Clone, Copy, Debug)]
pub(crate) enum Item {
    Field(Field),
    Literal(char),
}

pub(crate) fn parse(pattern: &str) -> Result<Vec<Item>> {
    let upper = pattern.to_ascii_uppercase();
    if upper.contains("HH:MM") || upper.contains("HH24:MM") || upper.contains("MM:SS") {
        return exec_err!("MM is the month in the pattern '{pattern}'; write a time as HH24:MI:SS");
    }
    let (mut items, mut rest) = (Vec::new(), pattern);
    while let Some(first) = rest.chars().next() {
        let before = rest;
        if !first.is_ascii_alphabetic() {
            items.extend(literal(&mut rest).chars().map(Item::Literal));
        } else if let Some(field) = field(&mut rest) {
            items.push(Item::Field(field));
        } else {
            return exec_err!(
                "the pattern '{pattern}' is not supported at '{before}'; write one such as \
                 'YYYY-MM-DD HH24:MI:SS', with other letters in double quotes, or '%Y-%m-%d'"
            );
        }
    }
    Ok(items)
}

/// Takes `word` in any letter case from the start of `rest`, and returns it as it was written.
pub(crate) fn take<'a>(rest: &mut &'a str, word: &str) -> Option<&'a str> {
    let (start, after) = rest.split_at_checked(word.len())?;
    if !start.eq_ignore_ascii_case(word) {
        return None;
    }
    *rest = after;
    Some(start)
}

/// Takes one character, or text in double quotes.
pub(crate) fn literal(rest: &mut &str) -> String {
    if take(rest, "\\\"").is_some() {
        return "\"".to_owned();
    }
    let (mut characters, mut text) = (rest.chars(), String::new());
    match characters.next() {
        Some('"') => {
            while let Some(character) = characters.next().filter(|it| *it != '"') {
                text.extend(if character == '\\' { characters.next() } else { Some(character) });
            }
        }
        other => text.extend(other),
    }
    *rest = characters.as_str();
    text
}

fn field(rest: &mut &str) -> Option<Field> {
    let is_padded = take(rest, "FM").is_none();
    let text = *rest;
    let starts_with =
        |word: &str| text.get(..word.len()).is_some_and(|it| it.eq_ignore_ascii_case(word));
    if starts_with("Y,YYY") {
        return None;
    }
    let matching = KEYWORDS.iter().filter(|(keyword, ..)| starts_with(keyword));
    let &(keyword, unit, width) = matching.max_by_key(|(keyword, ..)| keyword.len())?;
    let case = Case::of(take(rest, keyword)?);
    // Other dialects lengthen a keyword, as in `MMMM`, which would be read as two.
    if starts_with(&keyword[..1].repeat(keyword.len() + 1)) {
        return None;
    }
    let ordinal = if unit.is_number() { take(rest, "TH").map(Case::of) } else { None };
    Some(Field { keyword, unit, width, case, is_padded, ordinal })
}
