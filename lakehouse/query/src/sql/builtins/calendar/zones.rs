//! `AT TIME ZONE`. DataFusion takes only a constant zone, and keeps it in the type of an instant, so that `extract`
//! would count in that zone. Every instant here is in UTC.

use chrono::{DateTime, Offset, TimeDelta, TimeZone};
use datafusion::arrow::array::timezone::Tz;
use datafusion::arrow::array::{ArrayRef, AsArray, Int64Array};
use datafusion::arrow::compute::cast;
use datafusion::arrow::datatypes::{DataType, Int64Type};
use datafusion::common::{exec_datafusion_err, internal_err};
use datafusion::error::Result;

use crate::sql::builtins::kernel::{Kernel, LastParsed};

/// `(timestamp, zone)`: the local time of an instant, or the instant of a local time.
pub(crate) const AT_TIME_ZONE: Kernel =
    Kernel { name: "at_time_zone", returns: opposite, compute: shift };

fn opposite(source: &DataType) -> DataType {
    let DataType::Timestamp(unit, zone) = source else { return DataType::Null };
    DataType::Timestamp(*unit, zone.is_none().then(|| "UTC".into()))
}

fn shift(args: &[ArrayRef]) -> Result<ArrayRef> {
    let DataType::Timestamp(unit, own_zone) = args[0].data_type() else {
        return internal_err!("AT TIME ZONE got no timestamp");
    };
    // The units are seconds, milliseconds, microseconds and nanoseconds.
    let per_second = 1000_i64.pow(*unit as u32);
    let parse = |name: &str| {
        name.parse::<Tz>()
            .map_err(|_| exec_datafusion_err!("{name:?} is not a time zone such as 'Europe/Oslo'"))
    };
    let shifted = |count: i64, zone: &Tz| {
        let time = DateTime::from_timestamp(count.div_euclid(per_second), 0)?.naive_utc();
        let seconds = |offset: <Tz as TimeZone>::Offset| i64::from(offset.fix().local_minus_utc());
        if own_zone.is_some() {
            return count.checked_add(seconds(zone.offset_from_utc_datetime(&time)) * per_second);
        }
        // As in PostgreSQL, a repeated time is the later one, and a skipped time has the offset before the change.
        let earlier = time.checked_sub_signed(TimeDelta::days(1))?;
        let offset = zone.offset_from_local_datetime(&time).latest();
        count.checked_sub(
            seconds(offset.unwrap_or_else(|| zone.offset_from_utc_datetime(&earlier))) * per_second,
        )
    };
    let (counts, mut last_zone) = (cast(&args[0], &DataType::Int64)?, LastParsed::new());
    let results =
        counts.as_primitive::<Int64Type>().iter().zip(args[1].as_string_view()).map(|row| {
            let (Some(count), Some(zone)) = row else { return Ok(None) };
            let result = shifted(count, last_zone.get(zone, parse)?);
            result
                .map(Some)
                .ok_or_else(|| exec_datafusion_err!("a timestamp is out of range for AT TIME ZONE"))
        });
    // A cast between timestamps would shift them again.
    Ok(cast(&results.collect::<Result<Int64Array>>()?, &opposite(args[0].data_type()))?)
}
