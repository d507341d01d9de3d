//! `width_bucket(value, first, last, count)`: the bucket of a value among `count` of equal width, from 1.
//! Exact numbers are divided exactly, since a float would put 0.29 of 1 into the 29th of 100 buckets.

use std::sync::Arc;

use datafusion::arrow::array::{Array, ArrayRef, AsArray, Int64Array};
use datafusion::arrow::datatypes::{
    ArrowPrimitiveType, DataType, Decimal256Type, Float64Type, Int64Type, i256,
};
use datafusion::common::{DFSchema, exec_err, plan_err};
use datafusion::error::Result;
use datafusion::logical_expr::{Expr, cast};

use super::conversions::type_of;
use super::kernel::Kernel;

const BUCKET: Kernel = Kernel { name: "width_bucket", returns: |_| DataType::Int64, compute };

/// `numbers` are the value and the two bounds.
pub(crate) fn expand(numbers: [&Expr; 3], count: &Expr, schema: &DFSchema) -> Result<Expr> {
    let (types, count_type) = (numbers.map(|it| type_of(it, schema)), type_of(count, schema));
    let is_whole = count_type.is_integer() || count_type.is_null();
    if !is_whole || !types.iter().all(|it| it.is_numeric() || it.is_null()) {
        return plan_err!("width_bucket takes three numbers and a whole number of buckets");
    }
    let scales = types.iter().map(|data_type| match data_type {
        DataType::Decimal32(_, scale)
        | DataType::Decimal64(_, scale)
        | DataType::Decimal128(_, scale)
        | DataType::Decimal256(_, scale) => *scale,
        _ => 0,
    });
    let common = match types.iter().any(DataType::is_floating) {
        true => DataType::Float64,
        false => DataType::Decimal256(76, scales.fold(0, i8::max)),
    };
    let [value, first, last] = numbers.map(|number| cast(number.clone(), common.clone()));
    Ok(BUCKET.call([value, first, last, cast(count.clone(), DataType::Int64)]))
}

fn compute(args: &[ArrayRef]) -> Result<ArrayRef> {
    match args[0].data_type() {
        DataType::Float64 => each_row::<Float64Type>(args, of_floats),
        _ => each_row::<Decimal256Type>(args, of_decimals),
    }
}

fn each_row<T: ArrowPrimitiveType>(
    args: &[ArrayRef],
    bucket: fn([T::Native; 3], i64) -> Option<i64>,
) -> Result<ArrayRef> {
    let numbers = [0, 1, 2].map(|index: usize| args[index].as_primitive::<T>());
    let buckets = args[3].as_primitive::<Int64Type>().iter().enumerate().map(|(row, count)| {
        let Some(count) = count.filter(|_| numbers.iter().all(|it| it.is_valid(row))) else {
            return Ok(None);
        };
        if !(1..i64::MAX).contains(&count) {
            return exec_err!("width_bucket cannot make {count} buckets");
        }
        match bucket(numbers.map(|it| it.value(row)), count) {
            None => exec_err!("width_bucket needs two different finite bounds, and no NaN"),
            found => Ok(found),
        }
    });
    Ok(Arc::new(buckets.collect::<Result<Int64Array>>()?))
}

fn of_floats(numbers: [f64; 3], count: i64) -> Option<i64> {
    let [value, first, last] =
        if numbers[1] > numbers[2] { numbers.map(|it| -it) } else { numbers };
    if value.is_nan() || first == last || !((last - first) * count as f64).is_finite() {
        return None;
    }
    if !(first..last).contains(&value) {
        return Some(if value < first { 0 } else { count + 1 });
    }
    // Rounding must not carry a value past the last bucket.
    Some(((count as f64 * (value - first) / (last - first)) as i64).min(count - 1) + 1)
}

fn of_decimals(numbers: [i256; 3], count: i64) -> Option<i64> {
    let [value, first, last] =
        if numbers[1] > numbers[2] { numbers.map(|it| -it) } else { numbers };
    if first == last {
        return None;
    }
    if !(first..last).contains(&value) {
        return Some(if value < first { 0 } else { count + 1 });
    }
    let index = (value - first).checked_mul(i256::from_i128(count.into()))? / (last - first);
    Some(index.as_i128() as i64 + 1)
}
