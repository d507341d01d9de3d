//! Numbers as people write them: with a decimal point or comma, thousands separators or an exponent.
//! They are read exactly. Separators must stand between groups of three digits, so `1,5` is never 15.

use std::borrow::Cow;
use std::fmt::Display;
use std::str::FromStr;

/// Digits that always fit a `u64`.
const SHORT_DIGITS_MAX: usize = 19;
/// Longer text is not examined. No number that a column can hold needs it.
const NUMBER_BYTES_MAX: usize = 400;
/// Letters in a currency code or a unit such as `kg`.
const UNIT_LETTERS_MAX: usize = 3;
/// Separate thousands under either decimal mark: spaces of three widths, and Swiss apostrophes.
const SEPARATORS: &[char] = &[' ', '\u{a0}', '\u{202f}', '\u{2009}', '\'', '\u{2019}'];

/// The decimal mark. The other character separates thousands.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Mark {
    Point,
    Comma,
}

impl Mark {
    pub(crate) fn character(self) -> char {
        match self {
            Self::Point => '.',
            Self::Comma => ',',
        }
    }

    pub(crate) fn other(self) -> Self {
        match self {
            Self::Point => Self::Comma,
            Self::Comma => Self::Point,
        }
    }
}

/// `unscaled` / 10^`scale`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Number {
    /// `None` if the digits exceed an `i128`.
    pub unscaled: Option<i128>,
    pub scale: i32,
    /// Counted from the first one that is not zero.
    pub digits: i32,
    pub has_exponent: bool,
}

impl Number {
    #[inline]
    pub(crate) fn parse(text: &str, mark: Mark) -> Option<Self> {
        Self::short(text, mark).or_else(|| Self::long(&plain(text, mark)?))
    }

    /// Reads the common spelling, `-123.45`, without allocating.
    #[inline]
    pub(crate) fn short(text: &str, mark: Mark) -> Option<Self> {
        let (negative, bytes) = match text.as_bytes() {
            [b'-', rest @ ..] => (true, rest),
            all => (false, all),
        };
        if bytes.is_empty() || bytes.len() > SHORT_DIGITS_MAX {
            return None;
        }
        let (mut value, mut scale) = (0u64, 0);
        for (index, &byte) in bytes.iter().enumerate() {
            if byte.is_ascii_digit() {
                value = value * 10 + u64::from(byte - b'0');
            } else if byte == mark.character() as u8 && scale == 0 && index + 1 < bytes.len() {
                scale = (bytes.len() - index - 1) as i32;
            } else {
                return None;
            }
        }
        let digits = value.checked_ilog10().map_or(0, |log| log as i32 + 1);
        let unscaled = if negative { -i128::from(value) } else { i128::from(value) };
        Some(Self { unscaled: Some(unscaled), scale, digits, has_exponent: false })
    }

    fn long(plain: &str) -> Option<Self> {
        let (mantissa, exponent) = match plain.split_once('e') {
            Some((mantissa, exponent)) => (mantissa, Some(exponent.parse::<i16>().ok()?)),
            None => (plain, None),
        };
        let (whole, fraction) = mantissa.split_once('.').unwrap_or((mantissa, ""));
        let all = || whole.trim_start_matches('-').bytes().chain(fraction.bytes());
        let sign = if whole.starts_with('-') { -1 } else { 1 };
        let append = |value: i128, digit: u8| {
            value.checked_mul(10)?.checked_add(sign * i128::from(digit - b'0'))
        };
        Some(Self {
            unscaled: all().try_fold(0, append),
            scale: fraction.len() as i32 - i32::from(exponent.unwrap_or(0)),
            digits: all().skip_while(|digit| *digit == b'0').count() as i32,
            has_exponent: exponent.is_some(),
        })
    }

    /// The number times 10^`scale`, if that is a whole number within an `i128`.
    #[inline]
    pub(crate) fn rescale(&self, scale: i32) -> Option<i128> {
        let unscaled = self.unscaled?;
        if scale == self.scale || unscaled == 0 {
            return Some(unscaled);
        }
        let factor = 10i128.checked_pow(scale.abs_diff(self.scale))?;
        if scale > self.scale {
            unscaled.checked_mul(factor)
        } else {
            (unscaled % factor == 0).then(|| unscaled / factor)
        }
    }
}

/// The number in Rust's syntax: no separators, a point, and `e`. `None` if it is not a number.
fn plain(text: &str, mark: Mark) -> Option<String> {
    let unsigned = text.strip_prefix(['-', '\u{2212}', '+']).unwrap_or(text);
    let starts_well = |first: char| first.is_ascii_digit() || first == mark.character();
    if text.len() > NUMBER_BYTES_MAX || !unsigned.starts_with(starts_well) {
        return None;
    }
    let is_digits = |part: &str| part.bytes().all(|byte| byte.is_ascii_digit());
    let (mantissa, exponent) = match unsigned.split_once(['e', 'E']) {
        Some((mantissa, exponent)) => (mantissa, Some(exponent)),
        None => (unsigned, None),
    };
    let (whole, fraction) = match mantissa.split_once(mark.character()) {
        Some((_, "")) => return None,
        Some(parts) => parts,
        None => (mantissa, ""),
    };
    if !is_digits(fraction) || exponent.is_some_and(|exponent| exponent.parse::<i16>().is_err()) {
        return None;
    }
    if let Some(separator) = whole.chars().find(|character| !character.is_ascii_digit()) {
        let mut groups = whole.split(separator);
        let first = groups.next()?;
        let is_grouped = (separator == mark.other().character() || SEPARATORS.contains(&separator))
            && exponent.is_none()
            && first.len() <= 3
            && !first.starts_with('0')
            && groups.all(|group| group.len() == 3 && is_digits(group));
        if !is_grouped {
            return None;
        }
    }
    let mut plain = String::with_capacity(text.len());
    plain.extend(text.starts_with(['-', '\u{2212}']).then_some('-'));
    plain.extend(whole.chars().filter(char::is_ascii_digit));
    if !fraction.is_empty() {
        plain.extend([".", fraction]);
    }
    if let Some(exponent) = exponent {
        plain.extend(["e", exponent]);
    }
    Some(plain)
}

/// Whether the text is NaN or an infinity.
pub(crate) fn is_not_finite(text: &str) -> bool {
    let word = text.strip_prefix(['-', '+']).unwrap_or(text);
    ["nan", "inf", "infinity"].iter().any(|name| word.eq_ignore_ascii_case(name))
}

/// Whether text that reads as a number is more likely a postcode, a phone number or an IP address.
#[inline]
pub(crate) fn is_identifier(text: &str) -> bool {
    match text.as_bytes() {
        [b'0', b'0'..=b'9', ..] | [b'-' | b'+', b'0', b'0'..=b'9', ..] => true,
        [b'+', rest @ ..] => rest.len() > 6 && !rest.contains(&b'.') && !rest.contains(&b','),
        [.., b'.', _, _, _, b'.', _, _, _] => text.parse::<std::net::Ipv4Addr>().is_ok(),
        _ => false,
    }
}

/// Whether a number is spelt like `12E3`, with neither a sign nor a decimal mark.
pub(crate) fn has_bare_exponent(text: &str) -> bool {
    text.bytes().all(|byte| byte.is_ascii_alphanumeric()) && text.contains(['e', 'E'])
}

/// Whether the text is a number with signs around it, as in `$12`, `12 %`, `12 EUR` or `(12.50)`.
pub(crate) fn is_amount(text: &str) -> bool {
    let unitless = text.trim_end_matches(|letter: char| letter.is_ascii_alphabetic());
    let has_unit = text.len() - unitless.len() <= UNIT_LETTERS_MAX && unitless.ends_with(' ');
    let text = if has_unit { unitless } else { text };
    let bare = text.trim_matches(['$', '€', '£', '¥', '%', '(', ')', '-', ' ', '\u{a0}']);
    [Mark::Point, Mark::Comma].into_iter().any(|mark| Number::parse(bare, mark).is_some())
}

/// The nearest float. `None` if the number is out of range, or is an integer that would change.
pub(crate) fn float<T>(text: &str, mark: Mark) -> Option<T>
where
    T: Copy + Display + FromStr + Into<f64>,
{
    let (number, plain) = match Number::short(text, mark) {
        Some(number) if mark == Mark::Point => (number, Cow::Borrowed(text)),
        _ if is_not_finite(text) => return text.parse().ok(),
        _ => plain(text, mark).and_then(|plain| Some((Number::long(&plain)?, plain.into())))?,
    };
    let value: T = plain.parse().ok()?;
    let wide: f64 = value.into();
    let in_range = wide.is_finite() && (wide != 0.0 || number.digits == 0);
    // Programs print a large float either exactly or as its shortest digits and zeros.
    let is_unchanged = || number.unscaled == Some(wide as i128) || value.to_string() == plain;
    (in_range && (number.scale != 0 || number.has_exponent || is_unchanged())).then_some(value)
}

/// Whether a double gives back the number as it was written.
pub(crate) fn survives_double(text: &str, mark: Mark) -> bool {
    let Some((value, plain)) = float::<f64>(text, mark).zip(plain(text, mark)) else {
        return false;
    };
    plain.split_once('.').is_none_or(|(_, fraction)| {
        value.to_string() == plain || format!("{value:.0$}", fraction.len()) == plain
    })
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn separators_must_stand_between_groups_of_three() {
        for text in ["1,5", "12,34", "1,2345", "1234,567", "0,123", ",123", "1,234 567", "1.", "-"]
        {
            assert_eq!(Number::parse(text, Mark::Point), None, "{text}");
        }
        let hundredths = |text, mark| Number::parse(text, mark).unwrap().rescale(2);
        assert_eq!(hundredths("1,234", Mark::Point), Some(123_400));
        assert_eq!(hundredths("1,234", Mark::Comma), None);
        assert_eq!(hundredths("\u{2212}1,5E+2", Mark::Comma), Some(-15_000));
    }

    #[test]
    fn floats_refuse_what_they_would_change() {
        assert_eq!(float::<f64>("9007199254740993", Mark::Point), None);
        assert_eq!(float::<f32>("16777217", Mark::Point), None);
        assert_eq!(float::<f32>("1e39", Mark::Point), None);
        assert_eq!(float::<f64>("1e-400", Mark::Point), None);
        assert!(!survives_double("1234567890123456.78", Mark::Point));
    }

    proptest! {
        #[test]
        fn every_spelling_reads_exactly(
            unscaled in prop_oneof![-99_999..99_999i128, any::<i128>().prop_map(|wide| wide / 100)],
            scale in 0..7usize,
            mark in prop_oneof![Just(Mark::Point), Just(Mark::Comma)],
            separator in 0..4usize,
        ) {
            let separator = ["", &mark.other().character().to_string(), "\u{a0}", "'"].map(String::from)[separator].clone();
            let digits = format!("{:01$}", unscaled.abs(), scale + 1);
            let (whole, fraction) = digits.split_at(digits.len() - scale);
            let groups: Vec<_> = whole.as_bytes().rchunks(3).rev().map(String::from_utf8_lossy).collect();
            let mut text = format!("{}{}", if unscaled < 0 { "-" } else { "" }, groups.join(&separator));
            if scale > 0 {
                text = format!("{text}{}{fraction}", mark.character());
            }
            prop_assert_eq!(Number::parse(&text, mark).unwrap().rescale(scale as i32 + 1), Some(unscaled * 10));
        }

        #[test]
        fn printed_doubles_read_back(value in prop::num::f64::NORMAL) {
            prop_assert_eq!(float(&format!("{value:e}"), Mark::Point), Some(value));
            prop_assert_eq!(float(&value.to_string().replace('.', ","), Mark::Comma), Some(value));
        }

        #[test]
        fn the_fast_and_the_general_reader_agree(text in "[-+0-9.,eE' \u{a0}]{0,7}") {
            let general = plain(&text, Mark::Point).map(|plain| Number::long(&plain).unwrap());
            prop_assert_eq!(Number::parse(&text, Mark::Point), general);
        }
    }
}
