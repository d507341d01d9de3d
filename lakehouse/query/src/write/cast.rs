//! Casts of primitive values that lose nothing.
//! Arrow's casts round, truncate or reinterpret in silence, so each result is compared with its source.

use std::sync::Arc;

use datafusion::arrow::array::{
    Array, ArrayRef, AsArray, BooleanArray, FixedSizeBinaryArray, new_null_array,
};
use datafusion::arrow::compute::kernels::cmp::{distinct, neq};
use datafusion::arrow::compute::{and, can_cast_types, cast, is_not_null, is_null};
use datafusion::arrow::datatypes::{DataType, Decimal128Type, Float64Type, TimeUnit};
use datafusion::arrow::error::ArrowError;

/// Why an array cannot be cast.
#[derive(Debug)]
pub(crate) enum Misfit {
    /// No value of this type converts.
    Type,
    /// The value at this index would change.
    Value(usize),
}

impl From<ArrowError> for Misfit {
    fn from(_: ArrowError) -> Self {
        Self::Type
    }
}

/// Types whose values can be compared with each other.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Family {
    Boolean,
    Number,
    Instant,
    Time,
    Text,
    Bytes,
}

fn family(data_type: &DataType) -> Result<Family, Misfit> {
    use DataType::*;
    Ok(match data_type {
        Boolean => Family::Boolean,
        Date32 | Date64 | Timestamp(..) => Family::Instant,
        Time32(_) | Time64(_) => Family::Time,
        Utf8 | LargeUtf8 | Utf8View => Family::Text,
        Binary | LargeBinary | BinaryView | FixedSizeBinary(_) => Family::Bytes,
        other if other.is_numeric() => Family::Number,
        _ => return Err(Misfit::Type),
    })
}

/// Casts `source` to a primitive column's type. Text is parsed.
/// The only rounding is that of decimals and text to the nearest floating-point number.
pub(crate) fn cast_exactly(source: &ArrayRef, to: &DataType) -> Result<ArrayRef, Misfit> {
    let result = match source.data_type() {
        from if from == to => source.clone(),
        _ if source.logical_null_count() == source.len() => new_null_array(to, source.len()),
        DataType::Dictionary(_, values) => return cast_exactly(&cast(source, values)?, to),
        // Widening is exact, but changes the bits of some NaNs.
        DataType::Float16 => return cast_exactly(&cast(source, &DataType::Float32)?, to),
        DataType::Float32 if *to == DataType::Float64 => cast(source, to)?,
        // Otherwise the comparison would take a UTC time for a local one.
        DataType::Timestamp(unit, Some(_)) if !to.is_string() => {
            convert(&cast(source, &DataType::Timestamp(*unit, Some("+00:00".into())))?, to)?
        }
        // Arrow divides by a power of ten, which does not always give the nearest number.
        from if from.is_decimal() && to.is_floating() => {
            convert(&cast(source, &DataType::Utf8)?, to)?
        }
        _ => convert(source, to)?,
    };
    // Decimal arithmetic can yield more digits than the type declares.
    if let DataType::Decimal128(precision, _) = to {
        let valid = result.as_primitive::<Decimal128Type>().null_if_overflow_precision(*precision);
        refuse(&lost(&result, &valid)?)?;
    }
    Ok(result)
}

fn convert(source: &ArrayRef, to: &DataType) -> Result<ArrayRef, Misfit> {
    let from = source.data_type();
    let families = (family(from)?, family(to)?);
    let result = match (families, to) {
        ((Family::Text, _), DataType::FixedSizeBinary(16)) => parse_uuids(source)?,
        ((Family::Bytes, _), DataType::FixedSizeBinary(_)) => {
            cast(&cast(source, &DataType::LargeBinary)?, to)?
        }
        ((Family::Text, _) | (_, Family::Text), _) => cast(source, to)?,
        ((one, other), _) if one == other => cast(source, to)?,
        _ => return Err(Misfit::Type),
    };
    refuse(&lost(source, &result)?)?;
    match families {
        (_, Family::Text | Family::Bytes) => {}
        (Family::Text, _) => check_parsed(source, &result)?,
        _ if (from, to) == (&DataType::Float64, &DataType::Float32) => {
            // 0.1 differs between the two widths, but it is the same number to a user.
            let printed = cast(&cast(&result, &DataType::Utf8)?, from)?;
            refuse(&and(&distinct(source, &cast(&result, from)?)?, &distinct(source, &printed)?)?)?;
        }
        _ if can_cast_types(to, from) => refuse(&distinct(source, &cast(&result, from)?)?)?,
        _ => return Err(Misfit::Type),
    }
    Ok(result)
}

/// Parses the text again with more digits, to find those that the first parse dropped.
fn check_parsed(text: &ArrayRef, parsed: &ArrayRef) -> Result<(), Misfit> {
    let finer = match parsed.data_type() {
        DataType::Decimal128(..) => DataType::Decimal256(76, 38),
        DataType::Date32 => DataType::Timestamp(TimeUnit::Microsecond, None),
        DataType::Timestamp(_, zone) => DataType::Timestamp(TimeUnit::Nanosecond, zone.clone()),
        DataType::Time64(_) => DataType::Time64(TimeUnit::Nanosecond),
        DataType::Float32 | DataType::Float64 => return check_overflow(text, parsed),
        _ => return Ok(()),
    };
    refuse(&neq(&cast(text, &finer)?, &cast(parsed, &finer)?)?)
}

/// Refuses a number that is written with digits and became infinite.
fn check_overflow(text: &ArrayRef, parsed: &ArrayRef) -> Result<(), Misfit> {
    let (text, parsed) = (cast(text, &DataType::Utf8View)?, cast(parsed, &DataType::Float64)?);
    let mut pairs = text.as_string_view().iter().zip(parsed.as_primitive::<Float64Type>());
    let overflow = pairs.position(|(text, number)| {
        number.is_some_and(f64::is_infinite)
            && text.is_some_and(|text| text.bytes().any(|byte| byte.is_ascii_digit()))
    });
    overflow.map_or(Ok(()), |index| Err(Misfit::Value(index)))
}

/// A text that is no UUID becomes null.
pub(crate) fn parse_uuids(text: &ArrayRef) -> Result<ArrayRef, ArrowError> {
    let text = cast(text, &DataType::Utf8View)?;
    let uuids = text.as_string_view().iter().map(|text| uuid::Uuid::try_parse(text?).ok());
    Ok(Arc::new(FixedSizeBinaryArray::try_from_sparse_iter_with_size(uuids, 16)?))
}

/// The rows in which a value became null.
pub(super) fn lost(source: &dyn Array, result: &dyn Array) -> Result<BooleanArray, ArrowError> {
    and(&is_not_null(source)?, &is_null(result)?)
}

pub(super) fn refuse(rows: &BooleanArray) -> Result<(), Misfit> {
    if rows.true_count() == 0 {
        return Ok(());
    }
    Err(Misfit::Value(rows.iter().position(|row| row == Some(true)).unwrap_or(0)))
}

#[cfg(test)]
mod tests {
    use datafusion::arrow::array::{Decimal128Array, Int64Array, StringArray};
    use datafusion::arrow::util::display::array_value_to_string;
    use proptest::prelude::*;

    use super::*;

    /// The outcome of casting `text`, read as a value of type `from`.
    fn outcome(text: &str, from: &str, to: &str) -> Option<String> {
        let source = cast(&StringArray::from(vec![text]), &from.parse().unwrap()).unwrap();
        assert_eq!(source.null_count(), 0, "{text} is not a {from}");
        let result = cast_exactly(&source, &to.parse().unwrap()).ok()?;
        Some(array_value_to_string(&result, 0).unwrap())
    }

    #[test]
    fn values_are_kept_or_refused() {
        let micros = "Timestamp(µs)";
        for (text, from, to, expected) in [
            ("2147483648", "Int64", "Int32", None),
            ("2.0", "Float64", "Int32", Some("2")),
            ("2.5", "Float64", "Int32", None),
            ("9007199254740993", "Int64", "Float64", None),
            ("0.1", "Float64", "Float32", Some("0.1")),
            ("0.123456789012", "Float64", "Float32", None),
            ("NaN", "Float64", "Float32", Some("NaN")),
            ("1e300", "Utf8", "Float32", None),
            ("0.1", "Decimal128(9, 1)", "Float64", Some("0.1")),
            ("1.500", "Utf8", "Decimal128(9, 2)", Some("1.50")),
            ("1.005", "Utf8", "Decimal128(9, 2)", None),
            ("2024-01-02 03:04:05", "Utf8", "Date32", None),
            ("9999-12-31 00:00:00", "Utf8", micros, Some("9999-12-31T00:00:00")),
            ("2024-01-02 03:04:05.0000001", "Utf8", micros, None),
            ("2024-01-02 03:04:05.0000001", "Timestamp(ns)", micros, None),
            (
                "2024-01-02 03:00:00",
                "Timestamp(s, \"+02:00\")",
                micros,
                Some("2024-01-02T01:00:00"),
            ),
            ("19000", "Int32", "Date32", None),
        ] {
            assert_eq!(outcome(text, from, to).as_deref(), expected, "{text}: {from} to {to}");
        }
    }

    proptest! {
        #[test]
        fn a_decimal_fits_if_its_digits_do(value in -200_000i64..200_000, zeros in 0u32..3) {
            let value = i128::from(value) * 10i128.pow(zeros);
            let source = Decimal128Array::from(vec![value]).with_precision_and_scale(20, 3).unwrap();
            let result = cast_exactly(&(Arc::new(source) as ArrayRef), &DataType::Decimal128(4, 1));
            let result = result.ok().map(|array| array.as_primitive::<Decimal128Type>().value(0));
            let fits = value % 100 == 0 && value.abs() < 1_000_000;
            prop_assert_eq!(result, fits.then_some(value / 100));
        }

        #[test]
        fn the_first_misfit_is_reported(values in prop::collection::vec(0i64..1 << 32, 1..8)) {
            let expected = values.iter().position(|&value| i32::try_from(value).is_err());
            let source: ArrayRef = Arc::new(Int64Array::from(values));
            match cast_exactly(&source, &DataType::Int32) {
                Err(Misfit::Value(index)) => prop_assert_eq!(Some(index), expected),
                other => prop_assert!(other.is_ok() && expected.is_none()),
            }
        }
    }
}
