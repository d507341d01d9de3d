//! `date_bin` and `date_trunc` for timestamps in microseconds, in any year.
//! Truncating to a week or more is binning from the start of such a unit.

use std::sync::Arc;

use chrono::Months;
use datafusion::arrow::array::{Array, ArrayRef, AsArray, TimestampMicrosecondArray};
use datafusion::arrow::datatypes::{
    DataType, FieldRef, IntervalMonthDayNano, IntervalMonthDayNanoType, TimestampMicrosecondType,
};
use datafusion::common::exec_err;
use datafusion::error::Result;
use datafusion::logical_expr::preimage::PreimageResult;
use datafusion::logical_expr::simplify::SimplifyContext;
use datafusion::logical_expr::sort_properties::{ExprProperties, SortProperties};
use datafusion::logical_expr::{
    ColumnarValue, Expr, ReturnFieldArgs, ScalarFunctionArgs, ScalarUDF, ScalarUDFImpl,
};

use super::units::{DAY_MICROSECONDS, Unit, civil, month_number, out_of_range};
use crate::sql::builtins::functions::same_signature;
use crate::sql::builtins::kernel::Kernel;
use crate::sql::builtins::temporal::{TIMESTAMP, timestamptz};

/// `(timestamp, stride, origin)`: the start of the timestamp's bin.
pub(crate) const BIN: Kernel =
    Kernel { name: "bin_timestamp", returns: DataType::clone, compute: bin_all };
/// 5 January 1970.
const FIRST_MONDAY: i64 = 4 * DAY_MICROSECONDS;

fn bin_all(args: &[ArrayRef]) -> Result<ArrayRef> {
    let [times, origins] =
        [&args[0], &args[2]].map(|times| times.as_primitive::<TimestampMicrosecondType>());
    let strides = args[1].as_primitive::<IntervalMonthDayNanoType>();
    let starts = times.iter().zip(strides.iter().zip(origins)).map(|row| {
        let (Some(time), (Some(stride), Some(origin))) = row else { return Ok(None) };
        bin(time, unit_of(stride)?, origin).map(Some)
    });
    let starts = starts.collect::<Result<TimestampMicrosecondArray>>()?;
    Ok(Arc::new(starts.with_data_type(times.data_type().clone())))
}

fn unit_of(stride: IntervalMonthDayNano) -> Result<Unit> {
    let IntervalMonthDayNano { months, days, nanoseconds } = stride;
    let length = i128::from(days) * i128::from(DAY_MICROSECONDS) + i128::from(nanoseconds / 1000);
    match (months, i64::try_from(length), nanoseconds % 1000) {
        (1.., Ok(0), 0) => Ok(Unit::Months(months)),
        (0, Ok(length @ 1..), 0) => Ok(Unit::Microseconds(length)),
        _ => {
            exec_err!("the stride of date_bin must be a positive number of months or microseconds")
        }
    }
}

fn bin(time: i64, stride: Unit, origin: i64) -> Result<i64> {
    let length = match stride {
        Unit::Months(months) => return bin_months(time, months.into(), origin),
        Unit::Days(days) => i64::from(days) * DAY_MICROSECONDS,
        Unit::Microseconds(length) => length,
    };
    let elapsed = time.checked_sub(origin).ok_or_else(out_of_range)?;
    time.checked_sub(elapsed.rem_euclid(length)).ok_or_else(out_of_range)
}

fn bin_months(time: i64, stride: i64, origin: i64) -> Result<i64> {
    let origin = civil(origin)?;
    let after = |months: i64| {
        let distance = Months::new(u32::try_from(months.abs()).map_err(|_| out_of_range())?);
        let start = match months < 0 {
            true => origin.checked_sub_months(distance),
            false => origin.checked_add_months(distance),
        };
        start.map(|start| start.and_utc().timestamp_micros()).ok_or_else(out_of_range)
    };
    let months = (month_number(civil(time)?) - month_number(origin)).div_euclid(stride) * stride;
    match after(months)? {
        start if start <= time => Ok(start),
        _ => after(months - stride),
    }
}

/// DataFusion's `date_trunc`, which it holds. That lets filters prune files, and knows other zones than UTC.
#[derive(Debug, PartialEq, Eq, Hash)]
pub(crate) struct Truncation(Arc<ScalarUDF>);

impl Truncation {
    pub(crate) fn call(date_trunc: &Arc<ScalarUDF>, unit: &Expr, time: Expr) -> Expr {
        ScalarUDF::new_from_impl(Self(Arc::clone(date_trunc))).call(vec![unit.clone(), time])
    }
}

impl ScalarUDFImpl for Truncation {
    same_signature!(0);

    fn return_field_from_args(&self, args: ReturnFieldArgs) -> Result<FieldRef> {
        self.0.return_field_from_args(args)
    }

    fn preimage(
        &self,
        args: &[Expr],
        value: &Expr,
        context: &SimplifyContext,
    ) -> Result<PreimageResult> {
        self.0.inner().preimage(args, value, context)
    }

    fn output_ordering(&self, inputs: &[ExprProperties]) -> Result<SortProperties> {
        self.0.output_ordering(inputs)
    }

    fn invoke_with_args(&self, call: ScalarFunctionArgs) -> Result<ColumnarValue> {
        let args = call.args.clone();
        let error = match self.0.invoke_with_args(call) {
            Err(error) => error,
            truncated => return truncated,
        };
        let [ColumnarValue::Scalar(unit), times] = &args[..] else { return Err(error) };
        let unit = unit.try_as_str().flatten().and_then(|name| Unit::named(name).ok());
        let is_utc = [TIMESTAMP, timestamptz()].contains(&times.data_type());
        let Some(unit) = unit.filter(|_| is_utc) else { return Err(error) };
        let origin = if matches!(unit, Unit::Days(_)) { FIRST_MONDAY } else { 0 };
        let times = ColumnarValue::values_to_arrays(&args[1..])?.remove(0);
        let starts = times
            .as_primitive::<TimestampMicrosecondType>()
            .try_unary::<_, TimestampMicrosecondType, _>(|time| bin(time, unit, origin))?;
        Ok(ColumnarValue::Array(Arc::new(starts.with_data_type(times.data_type().clone()))))
    }
}
