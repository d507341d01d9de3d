//! An integer that is converted to a date counts days since 1970. One beyond the year 9999 is refused, because it is
//! far more likely a date such as 20240131.

use datafusion::arrow::array::{ArrayRef, BooleanArray, Int64Array};
use datafusion::arrow::compute::kernels::cmp::gt;
use datafusion::arrow::compute::{cast, nullif};
use datafusion::arrow::datatypes::DataType;
use datafusion::common::exec_err;
use datafusion::error::Result;

use super::kernel::Kernel;

/// The day 9999-12-31.
const DAYS_MAX: i64 = 2_932_896;

/// Passes integers on, and fails for one that is too large.
pub(crate) const CHECKED: Kernel = Kernel {
    name: "day_count",
    returns: DataType::clone,
    compute: |args| {
        if too_large(&args[0])?.true_count() > 0 {
            return exec_err!(
                "a number that is converted to DATE counts days since 1970, and this one is beyond the \
                 year 9999; for a number such as 20240131, use to_date(CAST(n AS VARCHAR), '%Y%m%d')"
            );
        }
        Ok(args[0].clone())
    },
};

/// Passes integers on, with null for those that are too large.
pub(crate) const OR_NULL: Kernel = Kernel {
    name: "try_day_count",
    returns: DataType::clone,
    compute: |args| Ok(nullif(&args[0], &too_large(&args[0])?)?),
};

fn too_large(days: &ArrayRef) -> Result<BooleanArray> {
    Ok(gt(&cast(days, &DataType::Int64)?, &Int64Array::new_scalar(DAYS_MAX))?)
}
