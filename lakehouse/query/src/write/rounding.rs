//! The cast of a value that SQL assigns to a column. As in PostgreSQL, a number is rounded to the digits that its column
//! has, and one that is too large is an error. Files and uploads take the exact `cast`, since nobody has computed them.

use std::sync::Arc;

use datafusion::arrow::array::{Array, ArrayRef, AsArray, StringArray};
use datafusion::arrow::compute::cast;
use datafusion::arrow::datatypes::{DataType, Float32Type, Float64Type};

use super::cast::{Misfit, cast_exactly, lost, refuse};
use crate::text::uuids::{self, UUID};

/// Like [`cast_exactly`], but rounds numbers. Halves go away from zero, but from a float to the even integer.
pub(crate) fn cast_rounding(source: &ArrayRef, to: &DataType) -> Result<ArrayRef, Misfit> {
    let rounded: ArrayRef = match (source.data_type(), to) {
        (from, _) if from == to => source.clone(),
        (from, _) if *from == UUID && to.is_string() => uuids::texts(source),
        (from, DataType::Decimal128(_, scale)) if from.is_floating() => {
            cast(&decimal_texts(source, *scale)?, to)?
        }
        (from, DataType::Decimal128(..)) if from.is_decimal() || from.is_string() => {
            cast(source, to)?
        }
        (from, _) if from.is_decimal() && to.is_integer() => {
            cast(source, &DataType::Decimal128(38, 0))?
        }
        (from, _) if from.is_floating() && to.is_integer() => {
            let doubles = cast(source, &DataType::Float64)?;
            Arc::new(
                doubles.as_primitive::<Float64Type>().unary::<_, Float64Type>(f64::round_ties_even),
            )
        }
        (from, _) if from.is_integer() && to.is_floating() => cast(source, to)?,
        (DataType::Float64, DataType::Float32) => {
            let narrow =
                |wide: f64| Some(wide as f32).filter(|it| it.is_finite() == wide.is_finite());
            Arc::new(source.as_primitive::<Float64Type>().unary_opt::<_, Float32Type>(narrow))
        }
        _ => source.clone(),
    };
    refuse(&lost(source, &rounded)?)?;
    cast_exactly(&rounded, to)
}

/// Floats as a user reads them, so that 1.005 is rounded up although its nearest double is a little less.
fn decimal_texts(floats: &ArrayRef, scale: i8) -> Result<StringArray, Misfit> {
    let doubles = match floats.data_type() {
        DataType::Float64 => floats.clone(),
        _ => cast(&cast(floats, &DataType::Utf8)?, &DataType::Float64)?,
    };
    // Digits after the 15th are the noise of arithmetic, unless the column has room for them.
    let noiseless_max = 10_f64.powi(14 - i32::from(scale));
    let texts = doubles.as_primitive::<Float64Type>().iter().map(|value| {
        let mut value = value?;
        if value.abs() < noiseless_max {
            value = format!("{value:.14e}").parse().ok()?;
        }
        Some(value.to_string())
    });
    Ok(texts.collect())
}
