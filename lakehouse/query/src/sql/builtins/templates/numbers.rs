//! Writes numbers by a PostgreSQL pattern such as `FM999,990.00`, in the C locale.
//! Exact numbers arrive as text and are rounded digit by digit, so none passes through a float.

use std::sync::Arc;

use datafusion::arrow::array::{Array, ArrayRef, AsArray, StringArray};
use datafusion::arrow::datatypes::{DataType, Float64Type};
use datafusion::common::exec_err;
use datafusion::error::Result;

use super::pattern::{literal, take};
use crate::sql::builtins::kernel::{Kernel, LastParsed};

const PLACES_MAX: usize = 100;

/// `(number, pattern)`, where the number is a double or text.
pub(crate) const WRITE: Kernel =
    Kernel { name: "write_number", returns: |_| DataType::Utf8, compute: all };

#[derive(Clone, Copy, Default, PartialEq)]
enum Sign {
    /// A minus or a space before the first digit.
    #[default]
    Minus,
    /// `S` at the start, and at the end.
    Leading,
    Trailing,
    /// `MI` at the end.
    TrailingMinus,
}

#[derive(Default)]
struct Pattern {
    prefix: String,
    /// `9`, `0` and `,` before the point.
    whole: String,
    /// `9` and `0` after the point.
    places: String,
    suffix: String,
    sign: Sign,
    /// `FM`.
    is_compact: bool,
}

fn all(args: &[ArrayRef]) -> Result<ArrayRef> {
    let mut last_pattern = LastParsed::new();
    let texts = args[1].as_string_view().iter().enumerate().map(|(row, text)| {
        let Some(text) = text.filter(|_| args[0].is_valid(row)) else { return Ok(None) };
        let pattern: &Pattern = last_pattern.get(text, Pattern::parse)?;
        Ok(Some(match args[0].as_primitive_opt::<Float64Type>().map(|it| it.value(row)) {
            Some(float) if !float.is_finite() => float.to_string().replace("inf", "Infinity"),
            Some(float) => pattern.write(&format!("{:.*}", pattern.places.len(), float)),
            None => pattern.write(args[0].as_string_view().value(row)),
        }))
    });
    Ok(Arc::new(texts.collect::<Result<StringArray>>()?))
}

impl Pattern {
    fn parse(text: &str) -> Result<Self> {
        let (mut pattern, mut rest) = (Self::default(), text);
        pattern.is_compact = take(&mut rest, "FM").is_some();
        pattern.prefix = literals(&mut rest);
        pattern.is_compact |= take(&mut rest, "FM").is_some();
        if take(&mut rest, "S").is_some() {
            pattern.sign = Sign::Leading;
        }
        pattern.whole = run(&mut rest, "90,Gg").replace(['G', 'g'], ",");
        if take(&mut rest, ".").or_else(|| take(&mut rest, "D")).is_some() {
            pattern.places = run(&mut rest, "90");
        }
        for (keyword, sign) in [("S", Sign::Trailing), ("MI", Sign::TrailingMinus)] {
            if pattern.sign == Sign::Minus && take(&mut rest, keyword).is_some() {
                pattern.sign = sign;
            }
        }
        pattern.is_compact |= take(&mut rest, "FM").is_some();
        pattern.suffix = literals(&mut rest);
        let has_digits =
            pattern.whole.starts_with(['9', '0']) && pattern.whole.ends_with(['9', '0']);
        if !rest.is_empty() || !has_digits || pattern.places.len() > PLACES_MAX {
            return exec_err!(
                "the pattern '{text}' is not supported for a number; write one such as \
                 'FM999,990.00', with letters before or after it in double quotes"
            );
        }
        Ok(pattern)
    }

    /// `number` has digits, and perhaps a minus and a point.
    fn write(&self, number: &str) -> String {
        let digits = rounded(number.trim_start_matches('-'), self.places.len());
        let is_negative = number.starts_with('-') && digits.bytes().any(|digit| digit != b'0');
        let space = if self.is_compact { "" } else { " " };
        let [minus, plus] = if is_negative { ["-", "-"] } else { [space, "+"] };
        let (before, after) = match self.sign {
            Sign::Minus => (minus, ""),
            Sign::Leading => (plus, ""),
            Sign::Trailing => ("", plus),
            Sign::TrailingMinus => ("", minus),
        };
        let (whole, places) = digits.split_at(digits.len() - self.places.len());
        let (whole, places) = self.fill(whole.trim_start_matches('0'), places);
        let padding = space.repeat(self.whole.len().saturating_sub(whole.len()));
        let point = if self.places.is_empty() { "" } else { "." };
        format!("{}{padding}{before}{whole}{point}{places}{after}{}", self.prefix, self.suffix)
    }

    /// The text before and after the point. A number that is too large is shown by `#`.
    fn fill(&self, whole: &str, mut places: &str) -> (String, String) {
        if whole.len() > self.whole.matches(['9', '0']).count() {
            return (self.whole.replace(['9', '0'], "#"), "#".repeat(places.len()));
        }
        if self.is_compact {
            let required = self.places.trim_end_matches('9').len();
            places = &places[..required.max(places.trim_end_matches('0').len())];
        }
        let mut rest = if whole.is_empty() && places.is_empty() { "0" } else { whole }.to_owned();
        let first_required = self.whole.find('0').unwrap_or(self.whole.len());
        let mut reversed = String::new();
        for (index, place) in self.whole.char_indices().rev() {
            if rest.is_empty() && index < first_required {
                break;
            }
            reversed.push(if place == ',' { place } else { rest.pop().unwrap_or('0') });
        }
        (reversed.chars().rev().collect(), places.to_owned())
    }
}

fn literals(rest: &mut &str) -> String {
    let mut text = String::new();
    while rest.starts_with(|it: char| !it.is_ascii_alphanumeric() && !".,#".contains(it)) {
        text.push_str(&literal(rest));
    }
    text
}

fn run(rest: &mut &str, allowed: &str) -> String {
    let (taken, after) =
        rest.split_at(rest.find(|it: char| !allowed.contains(it)).unwrap_or(rest.len()));
    *rest = after;
    taken.to_owned()
}

/// The digits of a number with so many places, without its point. A half rounds up.
fn rounded(number: &str, places: usize) -> String {
    let (whole, fraction) = number.split_once('.').unwrap_or((number, ""));
    let mut digits = format!("0{whole}{fraction:0<places$.places$}").into_bytes();
    if fraction.as_bytes().get(places).is_some_and(|next| *next >= b'5') {
        let last = digits.iter().rposition(|digit| *digit != b'9').unwrap_or(0);
        digits[last] += 1;
        digits[last + 1..].fill(b'0');
    }
    digits.into_iter().map(char::from).collect()
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn a_number_is_rounded_to_its_places(thousandths in 0..9_999_000_u32, text in r"(FM)?S?[09],?[09]{3}\.[09]0") {
            let number = format!("{}.{:03}", thousandths / 1000, thousandths % 1000);
            let written = Pattern::parse(&text).unwrap().write(&number);
            let digits: String = written.chars().filter(char::is_ascii_digit).collect();
            prop_assert_eq!(digits.parse::<u32>().unwrap(), (thousandths + 5) / 10);
        }

        #[test]
        fn no_pattern_panics(text in r#"(FM|MI|[90S.,é"\\]){0,8}"#) {
            let _ = Pattern::parse(&text).map(|pattern| pattern.write("-99.95"));
        }
    }
}
