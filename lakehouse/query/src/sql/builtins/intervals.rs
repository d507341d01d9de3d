//! Intervals. Arrow keeps their months, days and nanoseconds apart and compares them in that order, whereas SQL
//! compares their lengths, with 30 days in a month. The difference of two timestamps has another type, a duration.

use std::sync::Arc;

use datafusion::arrow::array::{Array, ArrayRef, AsArray, make_array};
use datafusion::arrow::compute::cast;
use datafusion::arrow::compute::kernels::numeric;
use datafusion::arrow::datatypes::{
    DataType, Decimal256Type, DecimalType, Int64Type, IntervalMonthDayNano,
    IntervalMonthDayNanoType, IntervalUnit, TimeUnit, i256,
};
use datafusion::common::{exec_datafusion_err, internal_err};
use datafusion::error::Result;

use super::kernel::Kernel;
use super::nested;

pub(crate) const INTERVAL: DataType = DataType::Interval(IntervalUnit::MonthDayNano);
pub(crate) const PACKED: DataType = DataType::Decimal256(Decimal256Type::MAX_PRECISION, 0);
const DAY_NANOSECONDS: i128 = 86_400_000_000_000;
const MONTH_DAYS: i128 = 30;

/// A duration as days and a rest. Arrow's cast gives only nanoseconds, which end at 292 years.
pub(crate) const FROM_DURATION: Kernel =
    Kernel { name: "to_interval", returns: |_| INTERVAL, compute: from_duration };
/// A number that orders intervals by length, and from which [`UNPACK`] restores them.
pub(crate) const PACK: Kernel =
    Kernel { name: "pack_interval", returns: |_| PACKED, compute: pack };
pub(crate) const UNPACK: Kernel =
    Kernel { name: "unpack_interval", returns: |_| INTERVAL, compute: unpack };
/// An interval times a double.
pub(crate) const MULTIPLY: Kernel = Kernel {
    name: "multiply_interval",
    returns: |_| INTERVAL,
    compute: |args| Ok(numeric::mul(&args[0], &args[1])?),
};
/// An interval divided by a double.
pub(crate) const DIVIDE: Kernel = Kernel {
    name: "divide_interval",
    returns: |_| INTERVAL,
    compute: |args| Ok(numeric::div(&args[0], &args[1])?),
};

/// Whether values of the type are intervals or have some within them.
pub(crate) fn has_intervals(data_type: &DataType) -> bool {
    nested::contains(data_type, &INTERVAL)
}

fn length_nanoseconds(interval: IntervalMonthDayNano) -> i128 {
    let days = i128::from(interval.months) * MONTH_DAYS + i128::from(interval.days);
    days * DAY_NANOSECONDS + i128::from(interval.nanoseconds)
}

fn from_parts(months: i128, days: i128, nanoseconds: i128) -> Result<IntervalMonthDayNano> {
    match (months.try_into(), days.try_into(), nanoseconds.try_into()) {
        (Ok(months), Ok(days), Ok(nanoseconds)) => {
            Ok(IntervalMonthDayNano::new(months, days, nanoseconds))
        }
        _ => Err(exec_datafusion_err!("an interval is out of range")),
    }
}

/// Gives each interval, at any depth, less than a month of days and less than a day of nanoseconds, neither of
/// them negative. Arrow then compares intervals as SQL does.
pub(crate) fn normalize(array: &ArrayRef) -> Result<ArrayRef> {
    if let Some(intervals) = array.as_primitive_opt::<IntervalMonthDayNanoType>() {
        let carry = |interval| {
            let length = length_nanoseconds(interval);
            let days = length.div_euclid(DAY_NANOSECONDS);
            let rest = length.rem_euclid(DAY_NANOSECONDS);
            from_parts(days.div_euclid(MONTH_DAYS), days.rem_euclid(MONTH_DAYS), rest)
        };
        return Ok(Arc::new(intervals.try_unary::<_, IntervalMonthDayNanoType, _>(carry)?));
    }
    if !has_intervals(array.data_type()) {
        return Ok(Arc::clone(array));
    }
    let data = array.to_data();
    let mut children = Vec::new();
    for child in data.child_data() {
        children.push(normalize(&make_array(child.clone()))?.to_data());
    }
    Ok(make_array(data.into_builder().child_data(children).build()?))
}

fn from_duration(args: &[ArrayRef]) -> Result<ArrayRef> {
    let unit_nanoseconds = match args[0].data_type() {
        DataType::Duration(TimeUnit::Second) => 1_000_000_000,
        DataType::Duration(TimeUnit::Millisecond) => 1_000_000,
        DataType::Duration(TimeUnit::Microsecond) => 1_000,
        DataType::Duration(TimeUnit::Nanosecond) => 1,
        other => return internal_err!("{other} is not a duration"),
    };
    let split = |count| {
        let length = i128::from(count) * unit_nanoseconds;
        from_parts(0, length / DAY_NANOSECONDS, length % DAY_NANOSECONDS)
    };
    let counts = cast(&args[0], &DataType::Int64)?;
    let counts = counts.as_primitive::<Int64Type>();
    Ok(Arc::new(counts.try_unary::<_, IntervalMonthDayNanoType, _>(split)?))
}

/// The upper half is the length, and the lower half holds the months and the days.
fn pack(args: &[ArrayRef]) -> Result<ArrayRef> {
    let intervals = args[0].as_primitive::<IntervalMonthDayNanoType>();
    let packed = intervals.unary::<_, Decimal256Type>(|interval| {
        let parts = (u128::from(interval.months as u32) << 32) | u128::from(interval.days as u32);
        i256::from_parts(parts, length_nanoseconds(interval))
    });
    Ok(Arc::new(packed.with_data_type(PACKED)))
}

fn unpack(args: &[ArrayRef]) -> Result<ArrayRef> {
    let restore = |packed: i256| {
        let (parts, length) = packed.to_parts();
        let (months, days) = (i128::from((parts >> 32) as i32), i128::from(parts as i32));
        from_parts(months, days, length - (months * MONTH_DAYS + days) * DAY_NANOSECONDS)
    };
    let packed = args[0].as_primitive::<Decimal256Type>();
    Ok(Arc::new(packed.try_unary::<_, IntervalMonthDayNanoType, _>(restore)?))
}
