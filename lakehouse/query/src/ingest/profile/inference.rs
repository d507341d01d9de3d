//! Chooses the type that holds all of a column's values without loss.
//! Text holds anything. Where a column stays text although it looks like more, the response explains why.

use datafusion::arrow::datatypes::{DECIMAL128_MAX_PRECISION, DataType, TimeUnit};

use super::{DECIMAL_SCALE_MAX, Example, KINDS, Kind, Profile};
use crate::ingest::number::Mark;
use crate::ingest::options::Format;
use crate::ingest::{date, shown};

/// The widest decimal that Parquet stores in 64 bits.
const SMALL_PRECISION: u8 = 18;
/// Iceberg cannot change the scale of a column, and the next file may have more places than this one.
const SPARE_PLACES: i32 = 2;
/// A spreadsheet drops the trailing zeros of prices, and keeps four places of a currency.
const DECIMAL_SCALE_MIN: i32 = 4;
/// Digits before the point that a narrow decimal has beyond the file's.
const SPARE_DIGITS: i32 = 2;

impl Profile {
    /// The type of the column `name`. Adds a note if it stays text for a reason worth knowing.
    pub(crate) fn infer(
        &self,
        name: &str,
        mark: Mark,
        format: Format,
        notes: &mut Vec<String>,
    ) -> DataType {
        let data_type = self.data_type(mark, format).unwrap_or_else(|reason| {
            notes.push(format!("column {} stays text: {reason}", shown(name)));
            DataType::Utf8
        });
        if let (DataType::Int64, Some(Example { line, value })) = (&data_type, &self.spaced_number)
        {
            notes.push(format!(
                "column {}: {value} in line {line} was read as a number with thousands separators; \
                 if it is a code, name the column with the option text",
                shown(name)
            ));
        }
        data_type
    }

    fn data_type(&self, mark: Mark, format: Format) -> Result<DataType, String> {
        let total: u64 = self.counts.iter().sum();
        let explain = |Example { line, value }: &Example, reason: &str| {
            Err(format!("{value} in line {line} {reason}"))
        };
        // A column of mostly words needs no explanation, unless they may be dates.
        let words = self.counts[Kind::Word as usize];
        if words * 3 > total * 2 || self.not_finite == total {
            return match &self.firsts[Kind::Word as usize] {
                Some(word) if date::resembles_date(word.value.trim_matches('"')) => explain(
                    word,
                    "may be a date in an unknown spelling; describe it with the option date_format",
                ),
                _ => Ok(DataType::Utf8),
            };
        }
        if self.numeric_dates == total {
            return Ok(DataType::Date32);
        }
        let present =
            || KINDS.into_iter().filter_map(|k| Some((k, self.firsts[k as usize].as_ref()?)));
        let typed = present().filter(|(kind, _)| *kind != Kind::Word);
        let Some((main, _)) = typed.rev().max_by_key(|(kind, _)| self.counts[*kind as usize])
        else {
            return Ok(DataType::Utf8);
        };
        let mut misfits = present().filter(|(kind, _)| {
            *kind != main
                || matches!(
                    kind,
                    Kind::Identifier
                        | Kind::ShortYear
                        | Kind::FineTime
                        | Kind::Amount
                        | Kind::TextNumber
                )
        });
        // Kinds that have an explanation of their own come last, and words after them.
        if let Some((kind, example)) = misfits.next_back() {
            return explain(example, misfit(kind, main, format));
        }
        match main {
            Kind::Boolean => Ok(DataType::Boolean),
            Kind::Time => Ok(DataType::Time64(TimeUnit::Microsecond)),
            Kind::Number => match (&self.needs_mark[mark.other() as usize], self.code(format)) {
                (Some(example), _) => {
                    explain(example, "has another decimal mark; see the option decimal")
                }
                (None, Some(code)) => explain(code, "may be a code or a number with an exponent"),
                (None, None) => self.number_type(mark, format),
            },
            _ => {
                // JSON values are read one by one, so an order that others show does not help.
                let order = self.order()?.filter(|_| format == Format::Csv);
                match (&self.either_order, order) {
                    (Some(example), None) => explain(
                        example,
                        "is ambiguous, as the day or the month may come first; say which with the \
                         option date_format, such as %d/%m/%Y",
                    ),
                    _ if !self.has_time => Ok(DataType::Date32),
                    _ => {
                        let zone = (main == Kind::ZonedDate).then(|| "UTC".into());
                        Ok(DataType::Timestamp(TimeUnit::Microsecond, zone))
                    }
                }
            }
        }
    }

    /// A CSV value that a number would change if it is a code, such as `01234` or `12E3`.
    pub(crate) fn possible_code(&self) -> Option<&Example> {
        self.firsts[Kind::Identifier as usize].as_ref().or(self.code(Format::Csv))
    }

    /// A value such as `12E3`, unless others show that the column holds floats.
    fn code(&self, format: Format) -> Option<&Example> {
        let has_floats = self.not_finite > 0
            || self.needs_mark.iter().any(Option::is_some)
            || self.extents.iter().any(|extent| extent.scale > 0);
        self.bare_exponent.as_ref().filter(|_| format == Format::Csv && !has_floats)
    }

    fn number_type(&self, mark: Mark, format: Format) -> Result<DataType, String> {
        let extent = self.extents[mark as usize];
        // Programs write JSON fractions from floats, so the next file would have another scale.
        let scale_max = if format == Format::Csv { DECIMAL_SCALE_MAX } else { 0 };
        let is_float = extent.has_exponent || self.not_finite > 0 || extent.scale > scale_max;
        let digits = extent.whole_digits + extent.scale;
        if is_float && !extent.exceeds_double {
            Ok(DataType::Float64)
        } else if !is_float && extent.scale == 0 && !extent.exceeds_long {
            Ok(DataType::Int64)
        } else if self.not_finite > 0 || digits > i32::from(DECIMAL128_MAX_PRECISION) {
            Err("its numbers have more digits than a double or a decimal can hold".to_owned())
        } else {
            Ok(roomy_decimal(extent.whole_digits.max(0), extent.scale))
        }
    }
}

/// A decimal for numbers of up to 38 digits, with room for later files.
fn roomy_decimal(whole_digits: i32, scale: i32) -> DataType {
    let wanted = if scale == 0 { 0 } else { DECIMAL_SCALE_MIN.max(scale + SPARE_PLACES) };
    let scale = wanted.min(i32::from(DECIMAL128_MAX_PRECISION) - whole_digits);
    let is_small = whole_digits + SPARE_DIGITS + scale <= i32::from(SMALL_PRECISION);
    let precision = if is_small { SMALL_PRECISION } else { DECIMAL128_MAX_PRECISION };
    DataType::Decimal128(precision, scale as i8)
}

/// Why a value of `kind` keeps a column of mostly `main` from having that type.
fn misfit(kind: Kind, main: Kind, format: Format) -> &'static str {
    match (kind, main) {
        (Kind::Identifier, _) => {
            "has a leading zero or is an identifier that a number would change"
        }
        (Kind::ShortYear, _) => {
            "is ambiguous, as its year has two digits; give the option date_format, such as %d/%m/%y"
        }
        (Kind::Amount, _) => "has a unit or a sign that is not part of a number",
        (Kind::TextNumber, _) => "is stored as text or formatted as a code in the workbook",
        (Kind::FineTime, _) => "is more precise than a microsecond",
        (Kind::ZonedDate, Kind::Date) => "has a time zone, unlike other values",
        (Kind::Date, Kind::ZonedDate) => "has no time zone, unlike other values",
        (Kind::Word, _) if format == Format::Csv => {
            "is not of the same type as other values; if it marks a missing value, name it with \
             the option null"
        }
        _ => "is not of the same type as other values",
    }
}
