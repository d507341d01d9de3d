//! `percentile_cont`. DataFusion cuts the weight between two neighbouring values to six digits, which gives 384.99
//! for 385.00. Its accumulators still collect the values here, but the result is computed from their state.

use std::sync::Arc;

use datafusion::arrow::array::{Array, ArrayRef, AsArray, BooleanArray, new_empty_array};
use datafusion::arrow::compute::{cast, sort};
use datafusion::arrow::datatypes::{DataType, Decimal256Type, FieldRef, Float64Type, i256};
use datafusion::common::{ScalarValue, exec_datafusion_err, exec_err};
use datafusion::error::Result;
use datafusion::logical_expr::function::{AccumulatorArgs, StateFieldsArgs};
use datafusion::logical_expr::{
    Accumulator, AggregateUDF, AggregateUDFImpl, EmitTo, GroupsAccumulator,
};

use super::functions::same_signature;

/// The fraction 1 in the fixed-point arithmetic for decimals. A double holds 15 digits exactly.
const ONE: i128 = 1_000_000_000_000_000;

/// The aggregate, or its replacement if it is `percentile_cont`.
pub(crate) fn corrected(function: &Arc<AggregateUDF>) -> Arc<AggregateUDF> {
    match function.name() {
        "percentile_cont" => Arc::new(Percentile(Arc::clone(function)).into()),
        _ => Arc::clone(function),
    }
}

#[derive(Debug, PartialEq, Eq, Hash)]
struct Percentile(Arc<AggregateUDF>);

impl AggregateUDFImpl for Percentile {
    same_signature!(0);

    fn state_fields(&self, args: StateFieldsArgs) -> Result<Vec<FieldRef>> {
        self.0.state_fields(args)
    }

    fn supports_within_group_clause(&self) -> bool {
        true
    }

    fn accumulator(&self, args: AccumulatorArgs) -> Result<Box<dyn Accumulator>> {
        if args.return_field.data_type().is_null() {
            return self.0.accumulator(args);
        }
        let is_descending = is_descending(&args);
        Ok(Box::new(Collector { inner: self.0.accumulator(args)?, is_descending }))
    }

    fn groups_accumulator_supported(&self, args: AccumulatorArgs) -> bool {
        self.0.groups_accumulator_supported(args)
    }

    fn create_groups_accumulator(
        &self,
        args: AccumulatorArgs,
    ) -> Result<Box<dyn GroupsAccumulator>> {
        let is_descending = is_descending(&args);
        Ok(Box::new(Collector { inner: self.0.create_groups_accumulator(args)?, is_descending }))
    }
}

fn is_descending(args: &AccumulatorArgs) -> bool {
    args.order_bys.first().is_some_and(|key| key.options.descending)
}

/// One of DataFusion's accumulators. Its state is a list of values and the fraction, for each group.
#[derive(Debug)]
struct Collector<T> {
    inner: T,
    is_descending: bool,
}

impl<T> Collector<T> {
    fn result(&self, state: &[ArrayRef], group: usize) -> Result<ScalarValue> {
        let values = sort(&state[0].as_list::<i32>().value(group), None)?;
        if values.is_empty() {
            return ScalarValue::try_from(values.data_type());
        }
        if state[1].is_null(group) {
            return exec_err!("the fraction of percentile_cont must not be null");
        }
        let fraction = state[1].as_primitive::<Float64Type>().value(group);
        let result = match *values.data_type() {
            DataType::Decimal32(_, scale)
            | DataType::Decimal64(_, scale)
            | DataType::Decimal128(_, scale)
            | DataType::Decimal256(_, scale) => self.of_decimals(&values, fraction, scale)?,
            _ => self.of_floats(&values, fraction)?,
        };
        result.cast_to(values.data_type())
    }

    fn of_floats(&self, sorted: &ArrayRef, fraction: f64) -> Result<ScalarValue> {
        let fraction = if self.is_descending { 1.0 - fraction } else { fraction };
        let position = fraction * (sorted.len() - 1) as f64;
        let floats = cast(sorted, &DataType::Float64)?;
        let [low, high] = [position.floor(), position.ceil()]
            .map(|index| floats.as_primitive::<Float64Type>().value(index as usize));
        let weight = position.fract();
        Ok(ScalarValue::from(match high - low {
            gap if gap.is_finite() => low + gap * weight,
            _ if weight == 0.0 => low,
            _ => low * (1.0 - weight) + high * weight,
        }))
    }

    /// Rounds down to the scale of the values, as `median` does.
    fn of_decimals(&self, sorted: &ArrayRef, fraction: f64, scale: i8) -> Result<ScalarValue> {
        let digits = (fraction * ONE as f64).round();
        // A fraction such as a third must not fall short of the value that it stands for.
        let excess = i128::from(digits / ONE as f64 != fraction);
        let fixed = if self.is_descending { ONE - digits as i128 } else { digits as i128 };
        let position = (fixed + excess).min(ONE) * (sorted.len() - 1) as i128;
        let (index, weight) = ((position / ONE) as usize, position % ONE);
        let neighbours = sorted.slice(index, if weight == 0 { 1 } else { 2 });
        let wide = cast(&neighbours, &DataType::Decimal256(76, scale))?;
        let wide = wide.as_primitive::<Decimal256Type>();
        let (low, high) = (wide.value(0), wide.value(wide.len() - 1));
        let step = (high - low).checked_mul(i256::from_i128(weight)).ok_or_else(|| {
            exec_datafusion_err!("percentile_cont is out of range; cast its values to DOUBLE")
        })?;
        Ok(ScalarValue::Decimal256(Some(low + step / i256::from_i128(ONE)), 76, scale))
    }
}

impl Accumulator for Collector<Box<dyn Accumulator>> {
    fn update_batch(&mut self, values: &[ArrayRef]) -> Result<()> {
        self.inner.update_batch(values)
    }

    fn merge_batch(&mut self, states: &[ArrayRef]) -> Result<()> {
        self.inner.merge_batch(states)
    }

    fn state(&mut self) -> Result<Vec<ScalarValue>> {
        self.inner.state()
    }

    fn evaluate(&mut self) -> Result<ScalarValue> {
        let state = self.inner.state()?;
        let state = state.iter().map(ScalarValue::to_array).collect::<Result<Vec<_>>>()?;
        // Taking the state has removed the values, which a window still needs.
        self.inner.merge_batch(&state)?;
        self.result(&state, 0)
    }

    fn size(&self) -> usize {
        self.inner.size()
    }
}

impl GroupsAccumulator for Collector<Box<dyn GroupsAccumulator>> {
    fn update_batch(
        &mut self,
        values: &[ArrayRef],
        groups: &[usize],
        filter: Option<&BooleanArray>,
        group_count: usize,
    ) -> Result<()> {
        self.inner.update_batch(values, groups, filter, group_count)
    }

    fn merge_batch(&mut self, states: &[ArrayRef], groups: &[usize], count: usize) -> Result<()> {
        self.inner.merge_batch(states, groups, count)
    }

    fn state(&mut self, groups: EmitTo) -> Result<Vec<ArrayRef>> {
        self.inner.state(groups)
    }

    fn convert_to_state(
        &self,
        values: &[ArrayRef],
        filter: Option<&BooleanArray>,
    ) -> Result<Vec<ArrayRef>> {
        self.inner.convert_to_state(values, filter)
    }

    fn evaluate(&mut self, groups: EmitTo) -> Result<ArrayRef> {
        let state = self.inner.state(groups)?;
        if state[0].is_empty() {
            return Ok(new_empty_array(&state[0].as_list::<i32>().value_type()));
        }
        let results = (0..state[0].len()).map(|group| self.result(&state, group));
        ScalarValue::iter_to_array(results.collect::<Result<Vec<_>>>()?)
    }

    fn size(&self) -> usize {
        self.inner.size()
    }
}
