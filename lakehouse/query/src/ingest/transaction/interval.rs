//! The rows whose time lies in an interval. New rows must lie in it too: a later write of the same interval would not
//! replace one that lies outside, and that row would then be there twice.

use chrono::DateTime;
use datafusion::arrow::array::{ArrayRef, BooleanArray, RecordBatch};
use datafusion::arrow::compute::and;
use datafusion::arrow::compute::kernels::cmp::{gt_eq, lt};
use datafusion::arrow::datatypes::{DataType, FieldRef, SchemaRef};
use datafusion::arrow::util::display::array_value_to_string;
use datafusion::common::ScalarValue;
use datafusion::logical_expr::{Expr, ident, lit};
use serde::{Deserialize, Serialize};

use super::changes::{self, Selection};
use crate::error::Result;
use crate::ingest::{invalid, shown};

/// An interval as the request gives it. The times are in RFC 3339, and the end is excluded.
#[derive(Deserialize, Serialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Bounds {
    column: String,
    start: String,
    end: String,
}

/// An interval in the type of its column.
pub(super) struct Interval {
    column: FieldRef,
    start: ScalarValue,
    end: ScalarValue,
}

impl Interval {
    pub(super) fn new(schema: &SchemaRef, bounds: &Bounds) -> Result<Self> {
        let column = changes::column(schema, &bounds.column)?;
        Ok(Self {
            start: bound(&bounds.start, &column)?,
            end: bound(&bounds.end, &column)?,
            column,
        })
    }

    /// Refuses new rows that lie outside.
    pub(super) fn check(&self, batch: RecordBatch) -> Result<RecordBatch> {
        let values = changes::values(&batch, self.columns())?;
        let Some(row) = self.contains(&values)?.iter().position(|it| it != Some(true)) else {
            return Ok(batch);
        };
        Err(invalid(format!(
            "a row has {} in the column {}, which is outside the interval from {} to before {}; \
             write only the interval's rows",
            shown(&array_value_to_string(&values[0], row)?),
            shown(self.column.name()),
            array_value_to_string(&self.start.to_array()?, 0)?,
            array_value_to_string(&self.end.to_array()?, 0)?,
        )))
    }
}

/// A date is the one that is written, whatever the offset. A timestamp without a zone is in UTC.
fn bound(text: &str, column: &FieldRef) -> Result<ScalarValue> {
    let time = DateTime::parse_from_rfc3339(text).map_err(|_| {
        invalid(format!("{} is not a time such as 2026-01-31T00:00:00+01:00", shown(text)))
    })?;
    let value = match column.data_type() {
        DataType::Date32 => ScalarValue::from(time.date_naive().to_string()),
        DataType::Timestamp(_, zone) => {
            ScalarValue::TimestampMicrosecond(Some(time.timestamp_micros()), zone.clone())
        }
        _ => {
            let name = shown(column.name());
            return Err(invalid(format!(
                "the interval's column {name} must be a date or timestamp"
            )));
        }
    };
    Ok(value.cast_to(column.data_type())?)
}

impl Selection for Interval {
    fn columns(&self) -> &[FieldRef] {
        std::slice::from_ref(&self.column)
    }

    fn filters(&self) -> Vec<Expr> {
        let column = || ident(self.column.name());
        vec![column().gt_eq(lit(self.start.clone())), column().lt(lit(self.end.clone()))]
    }

    fn contains(&self, values: &[ArrayRef]) -> Result<BooleanArray> {
        let (start, end) = (self.start.to_scalar()?, self.end.to_scalar()?);
        Ok(and(&gt_eq(&values[0], &start)?, &lt(&values[0], &end)?)?)
    }
}
