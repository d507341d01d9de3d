//! Makes aggregates over a window stop at a memory limit. One such as `string_agg` returns all rows so far in every row,
//! and DataFusion computes a whole batch or partition of those values in one step.

use std::sync::Arc;

use datafusion::arrow::array::ArrayRef;
use datafusion::arrow::datatypes::{DataType, FieldRef};
use datafusion::common::ScalarValue;
use datafusion::error::Result;
use datafusion::logical_expr::expr::WindowFunction;
use datafusion::logical_expr::function::AccumulatorArgs;
use datafusion::logical_expr::{
    Accumulator, AggregateUDF, AggregateUDFImpl, Signature, WindowFunctionDefinition,
};

use crate::memory;

/// Changes an aggregate, and leaves other window functions as they are.
pub fn check(call: &mut WindowFunction) {
    let frame = &call.params.window_frame;
    let is_whole = frame.start_bound.is_unbounded() && frame.end_bound.is_unbounded();
    if let WindowFunctionDefinition::AggregateUDF(function) = &mut call.fun {
        *function = Arc::new(CheckedWindow { function: Arc::clone(function), is_whole }.into());
    }
}

#[derive(Debug, PartialEq, Eq, Hash)]
struct CheckedWindow {
    function: Arc<AggregateUDF>,
    /// Whether the frame is the whole partition, so that one value is copied into all rows.
    is_whole: bool,
}

impl CheckedWindow {
    fn checked(&self, inner: Box<dyn Accumulator>) -> Box<dyn Accumulator> {
        Box::new(CheckedAccumulator { inner, is_whole: self.is_whole, copies: 1 })
    }
}

impl AggregateUDFImpl for CheckedWindow {
    fn name(&self) -> &str {
        self.function.name()
    }

    fn signature(&self) -> &Signature {
        self.function.signature()
    }

    fn coerce_types(&self, types: &[DataType]) -> Result<Vec<DataType>> {
        self.function.coerce_types(types)
    }

    fn return_type(&self, types: &[DataType]) -> Result<DataType> {
        self.function.return_type(types)
    }

    fn return_field(&self, fields: &[FieldRef]) -> Result<FieldRef> {
        self.function.return_field(fields)
    }

    fn default_value(&self, data_type: &DataType) -> Result<ScalarValue> {
        self.function.default_value(data_type)
    }

    fn accumulator(&self, args: AccumulatorArgs) -> Result<Box<dyn Accumulator>> {
        Ok(self.checked(self.function.accumulator(args)?))
    }

    fn create_sliding_accumulator(&self, args: AccumulatorArgs) -> Result<Box<dyn Accumulator>> {
        Ok(self.checked(self.function.create_sliding_accumulator(args)?))
    }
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
