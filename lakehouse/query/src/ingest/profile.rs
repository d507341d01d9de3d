//! What the values of one column look like: their kinds, ranges, decimal marks and date orders.
//! Each block is profiled on its own and the profiles are merged, so the last line counts as much as the first.

mod inference;

use super::date::{self, DateFormat, Moment, Order};
use super::number::{self, Mark, Number};
use super::shown;

/// Fractions with more digits than this were computed as floats, not written as decimals.
const DECIMAL_SCALE_MAX: i32 = 9;
/// Digits that a double always keeps, and the most that printing one gives.
const DOUBLE_DIGITS: (i32, i32) = (15, 17);
/// After this many words and few other values, the rest of a block's column is not examined.
const WORDS_EXAMINED_MIN: u64 = 32;

/// A value, ready to be shown, and its line.
#[derive(Clone, Debug)]
pub(crate) struct Example {
    pub line: u64,
    pub value: String,
}

/// The first value of some sort.
pub(crate) type First = Option<Example>;

#[inline]
fn remember(first: &mut First, text: &str, line: u64) {
    if first.is_none() {
        *first = Some(Example { line, value: shown(text) });
    }
}

fn merge_firsts<const N: usize>(firsts: &mut [First; N], later: [First; N]) {
    for (first, later) in firsts.iter_mut().zip(later) {
        *first = first.take().or(later);
    }
}

/// Values of different kinds share no type but text.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Kind {
    Number,
    Boolean,
    Date,
    ZonedDate,
    Time,
    Identifier,
    ShortYear,
    FineTime,
    /// A number with a currency, a percent sign or an accountant's minus.
    Amount,
    /// A number that a workbook stores as text.
    TextNumber,
    Word,
}

const KINDS: [Kind; 11] = {
    use Kind::*;
    [
        Number, Boolean, Date, ZonedDate, Time, Identifier, ShortYear, FineTime, Amount,
        TextNumber, Word,
    ]
};

/// The range of a column's numbers under one decimal mark.
#[derive(Clone, Copy, Default)]
struct Extent {
    whole_digits: i32,
    scale: i32,
    has_exponent: bool,
    exceeds_long: bool,
    exceeds_double: bool,
    /// The most places of a fraction that ends in a zero, such as `1.10`, or 0.
    padded_scale: i32,
    /// The fewest places of a fraction that does not.
    bare_scale: Option<i32>,
}

impl Extent {
    #[inline]
    fn of(number: &Number, text: &str, mark: Mark) -> Self {
        let is_computed = number.scale > DECIMAL_SCALE_MAX && number.digits <= DOUBLE_DIGITS.1;
        let fits_double = if number.has_exponent {
            number::float::<f64>(text, mark).is_some()
        } else {
            number.digits <= DOUBLE_DIGITS.0
                || is_computed
                || (number.scale == 0 && number.unscaled.is_some_and(|n| n as f64 as i128 == n))
                || number::survives_double(text, mark)
        };
        let is_fraction = number.scale > 0 && !number.has_exponent;
        let is_padded = is_fraction && text.ends_with('0');
        let is_whole = || text.trim_end_matches('0').ends_with(mark.character());
        Self {
            padded_scale: if is_padded && !is_whole() { number.scale } else { 0 },
            bare_scale: (is_fraction && !is_padded).then_some(number.scale),
            whole_digits: number.digits - number.scale,
            scale: number.scale,
            has_exponent: number.has_exponent,
            exceeds_long: number.unscaled.is_none_or(|unscaled| i64::try_from(unscaled).is_err()),
            exceeds_double: !fits_double,
        }
    }

    #[inline]
    fn merge(&mut self, other: Self) {
        self.whole_digits = self.whole_digits.max(other.whole_digits);
        self.scale = self.scale.max(other.scale);
        self.has_exponent |= other.has_exponent;
        self.exceeds_long |= other.exceeds_long;
        self.exceeds_double |= other.exceeds_double;
        self.padded_scale = self.padded_scale.max(other.padded_scale);
        self.bare_scale = match (self.bare_scale, other.bare_scale) {
            (Some(one), Some(other)) => Some(one.min(other)),
            (one, other) => one.or(other),
        };
    }
}

/// A summary of a column's values.
#[derive(Clone, Default)]
pub(crate) struct Profile {
    counts: [u64; KINDS.len()],
    firsts: [First; KINDS.len()],
    extents: [Extent; 2],
    not_finite: u64,
    /// Numbers that also match `date_format`, such as `20240131`.
    numeric_dates: u64,
    has_time: bool,
    /// By [`Mark`]: a number that can be read only with this decimal mark.
    pub needs_mark: [First; 2],
    /// By the [`Mark`] that it contains: a number such as `1,234`, which can be read with either.
    pub either_mark: [First; 2],
    /// By [`Order`]: a date that can be read only in this order.
    needs_order: [First; 2],
    /// A date such as `01/02/2024`, which can be read in either order.
    either_order: First,
    /// A bit for each separator in dates whose order matters.
    date_separators: u8,
    /// A number such as `12E3`, which may be a code.
    bare_exponent: First,
    /// A number such as `556 123 456`, which may be an identifier.
    spaced_number: First,
}

impl Profile {
    /// Adds a value that is not null.
    #[inline]
    pub(crate) fn add(&mut self, text: &str, line: u64, format: Option<&DateFormat>) {
        if self.is_settled() {
            return;
        }
        let kind = if let Some(number) = Number::short(text, Mark::Point) {
            self.numeric_dates += u64::from(format.is_some_and(|f| f.parse(text).is_some()));
            let with_comma = match number.scale {
                0 => Some(number),
                3 => Number::parse(text, Mark::Comma),
                _ => None,
            };
            self.number([Some(number), with_comma], text, line)
        } else {
            self.date(text, line, format).unwrap_or_else(|| self.rare_kind(text, line))
        };
        self.count(kind, text, line);
    }

    /// Adds a JSON string, which may be a date but is never a number or a boolean.
    pub(crate) fn add_string(&mut self, text: &str, line: u64, format: Option<&DateFormat>) {
        if !self.is_settled() {
            let kind = self.date(text, line, format).unwrap_or(Kind::Word);
            self.count(kind, text, line);
        }
    }

    /// Adds a workbook's text cell. It is like a JSON string, but people type numbers into such cells by mistake.
    pub(crate) fn add_text_cell(&mut self, text: &str, line: u64, format: Option<&DateFormat>) {
        if self.is_settled() {
            return;
        }
        let is_number = |mark| Number::parse(text, mark).is_some();
        let kind = match self.date(text, line, format) {
            Some(kind) => kind,
            None if is_number(Mark::Point) || is_number(Mark::Comma) => Kind::TextNumber,
            None if date::has_short_year(text) => Kind::ShortYear,
            None if number::is_amount(text) => Kind::Amount,
            None => Kind::Word,
        };
        self.count(kind, text, line);
    }

    #[inline]
    fn is_settled(&self) -> bool {
        let words = self.counts[Kind::Word as usize];
        words >= WORDS_EXAMINED_MIN && words * 10 > self.counts.iter().sum::<u64>() * 9
    }

    #[inline]
    fn count(&mut self, kind: Kind, text: &str, line: u64) {
        self.counts[kind as usize] += 1;
        remember(&mut self.firsts[kind as usize], text, line);
    }

    fn rare_kind(&mut self, text: &str, line: u64) -> Kind {
        let readings = [Mark::Point, Mark::Comma].map(|mark| Number::parse(text, mark));
        if readings != [None; 2] {
            if text.contains(' ') {
                remember(&mut self.spaced_number, text, line);
            } else if number::has_bare_exponent(text) {
                remember(&mut self.bare_exponent, text, line);
            }
            self.number(readings, text, line)
        } else if text.eq_ignore_ascii_case("true") || text.eq_ignore_ascii_case("false") {
            Kind::Boolean
        } else if number::is_not_finite(text) {
            self.not_finite += 1;
            Kind::Number
        } else if let Some(time) = date::time_of_day(text).filter(|_| text.len() > "12:30".len()) {
            // Without seconds, `12:30` may as well be a duration or a ratio.
            if time % 1000 == 0 { Kind::Time } else { Kind::FineTime }
        } else if date::has_short_year(text) {
            Kind::ShortYear
        } else if number::is_amount(text) {
            Kind::Amount
        } else {
            Kind::Word
        }
    }

    #[inline]
    fn number(&mut self, readings: [Option<Number>; 2], text: &str, line: u64) -> Kind {
        if let [Some(point), Some(comma)] = &readings
            && point == comma
        {
            let extent = Extent::of(point, text, Mark::Point);
            self.extents.iter_mut().for_each(|known| known.merge(extent));
        } else {
            for mark in [Mark::Point, Mark::Comma] {
                let Some(number) = &readings[mark as usize] else { continue };
                self.extents[mark as usize].merge(Extent::of(number, text, mark));
                if readings[mark.other() as usize].is_none() {
                    remember(&mut self.needs_mark[mark as usize], text, line);
                } else if number.scale > 0 {
                    remember(&mut self.either_mark[mark as usize], text, line);
                }
            }
        }
        if number::is_identifier(text) { Kind::Identifier } else { Kind::Number }
    }

    #[inline]
    fn date(&mut self, text: &str, line: u64, format: Option<&DateFormat>) -> Option<Kind> {
        let readings = date::readings(text, format);
        match readings {
            [Some(_), None] => remember(&mut self.needs_order[0], text, line),
            [None, Some(_)] => remember(&mut self.needs_order[1], text, line),
            [one, other] if one != other => remember(&mut self.either_order, text, line),
            _ => {}
        }
        let Moment { nanoseconds, offset_seconds, .. } = readings[0].or(readings[1])?;
        if readings[0] != readings[1] {
            let separator = text.bytes().find_map(|byte| b"-./".iter().position(|it| *it == byte));
            self.date_separators |= separator.map_or(0, |index| 1 << index);
        }
        self.has_time |= nanoseconds.is_some();
        Some(match offset_seconds {
            _ if nanoseconds.is_some_and(|time| time % 1000 != 0) => Kind::FineTime,
            Some(_) => Kind::ZonedDate,
            None => Kind::Date,
        })
    }

    /// Adds the profile of a later block.
    pub(crate) fn merge(&mut self, later: Self) {
        self.counts.iter_mut().zip(later.counts).for_each(|(count, more)| *count += more);
        self.extents.iter_mut().zip(later.extents).for_each(|(known, more)| known.merge(more));
        self.not_finite += later.not_finite;
        self.numeric_dates += later.numeric_dates;
        self.has_time |= later.has_time;
        self.either_order = self.either_order.take().or(later.either_order);
        self.date_separators |= later.date_separators;
        self.bare_exponent = self.bare_exponent.take().or(later.bare_exponent);
        self.spaced_number = self.spaced_number.take().or(later.spaced_number);
        merge_firsts(&mut self.firsts, later.firsts);
        merge_firsts(&mut self.needs_mark, later.needs_mark);
        merge_firsts(&mut self.either_mark, later.either_mark);
        merge_firsts(&mut self.needs_order, later.needs_order);
    }

    /// The profile of a whole file with this decimal mark, as if it had points and the year first.
    /// Such profiles can be merged without taking one file's notation for another's.
    pub(crate) fn in_standard_notation(mut self, mark: Mark) -> Self {
        if mark == Mark::Comma {
            self.extents.reverse();
            self.needs_mark.reverse();
        }
        if let Ok(order) = self.order() {
            self.either_order.take_if(|_| order.is_some());
            self.needs_order = Default::default();
        }
        self
    }

    /// Whether there are fractions such as `1.2` and `1.10`, which no program writes for numbers.
    pub(crate) fn may_be_codes(&self, mark: Mark) -> bool {
        let Extent { padded_scale, bare_scale, .. } = self.extents[mark as usize];
        bare_scale.is_some_and(|scale| scale < padded_scale)
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.counts == [0; KINDS.len()]
    }

    /// Whether all values are numbers under one decimal mark.
    pub(crate) fn is_numeric(&self) -> bool {
        self.counts[Kind::Number as usize] == self.counts.iter().sum::<u64>()
            && self.needs_mark.iter().any(Option::is_none)
    }

    /// The order of day and month, if the column's own dates show it. Fails if they show both.
    pub(crate) fn order(&self) -> Result<Option<Order>, String> {
        match &self.needs_order {
            [None, None] => Ok(None),
            // `25.03.2024` says nothing about `01/02/2024`, which another program wrote.
            [_, None] | [None, _] if self.date_separators.count_ones() > 1 => Ok(None),
            [Some(_), None] => Ok(Some(Order::DayFirst)),
            [None, Some(_)] => Ok(Some(Order::MonthFirst)),
            [Some(day), Some(month)] => Err(format!(
                "{} in line {} has the day first, but {} in line {} has the month first",
                day.value, day.line, month.value, month.line
            )),
        }
    }
}
