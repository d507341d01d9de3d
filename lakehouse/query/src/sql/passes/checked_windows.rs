//! Makes aggregates over a window stop at a memory limit. One such as `string_agg` returns all rows so far in every row,
//! and DataFusion computes a whole batch or partition of those values in one step.

use datafusion::arrow::array::ArrayRef;
use datafusion::common::ScalarValue;
use datafusion::error::Result;
use datafusion::logical_expr::Accumulator;
use datafusion::logical_expr::function::AccumulatorArgs;

use super::checked_calls::has_any_size;
use crate::memory;

/// `is_whole` tells whether the frame is the whole partition, so that one value is copied into all rows.
pub(crate) fn checked(
    inner: Box<dyn Accumulator>,
    args: &AccumulatorArgs,
    is_whole: bool,
) -> Box<dyn Accumulator> {
    if !has_any_size(args.return_field.data_type()) {
        return inner;
    }
    Box::new(CheckedAccumulator { inner, is_whole, copies: 1 })
}

#[derive(Debug)]
struct CheckedAccumulator {
    inner: Box<dyn Accumulator>,
    is_whole: bool,
    copies: usize,
}

impl Accumulator for CheckedAccumulator {
    fn update_batch(&mut self, values: &[ArrayRef]) -> Result<()> {
        if self.is_whole {
            self.copies = values.first().map_or(1, |values| values.len());
        }
        self.inner.update_batch(values)
    }

    fn evaluate(&mut self) -> Result<ScalarValue> {
        let value = self.inner.evaluate()?;
        let copied_bytes = match &value {
            // The copies of a view share its text.
            _ if self.copies == 1 || matches!(value, ScalarValue::Utf8View(_)) => 0,
            value => memory::expanded_bytes(&value.to_array()?).saturating_mul(self.copies),
        };
        memory::expect(copied_bytes)?;
        Ok(value)
    }

    fn size(&self) -> usize {
        self.inner.size()
    }

    fn state(&mut self) -> Result<Vec<ScalarValue>> {
        self.inner.state()
    }

    fn merge_batch(&mut self, states: &[ArrayRef]) -> Result<()> {
        self.inner.merge_batch(states)
    }

    fn retract_batch(&mut self, values: &[ArrayRef]) -> Result<()> {
        self.inner.retract_batch(values)
    }

    fn supports_retract_batch(&self) -> bool {
        self.inner.supports_retract_batch()
    }
}
