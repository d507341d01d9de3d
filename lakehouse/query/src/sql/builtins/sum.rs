//! `sum` of 64-bit integers and wide decimals, which fails where DataFusion's would wrap around.
//! Totals have 128 bits, and get the result's type only at the end.

use std::sync::Arc;

use datafusion::arrow::array::{Array, ArrayRef, AsArray, BooleanArray, Decimal128Array};
use datafusion::arrow::buffer::NullBuffer;
use datafusion::arrow::datatypes::{
    ArrowPrimitiveType, DataType, Decimal128Type, DecimalType, Field, FieldRef, Int64Type,
    UInt64Type,
};
use datafusion::common::{ScalarValue, exec_datafusion_err, internal_err};
use datafusion::error::{DataFusionError, Result};
use datafusion::logical_expr::function::{AccumulatorArgs, StateFieldsArgs};
use datafusion::logical_expr::utils::{AggregateOrderSensitivity, format_state_name};
use datafusion::logical_expr::{
    Accumulator, AggregateUDF, AggregateUDFImpl, EmitTo, GroupsAccumulator, ReversedUDAF,
};

use super::functions::same_signature;

/// Stands in for DataFusion's `sum`, which it holds, in a call without `DISTINCT`.
#[derive(Debug, PartialEq, Eq, Hash)]
pub(crate) struct CheckedSum(pub Arc<AggregateUDF>);

impl AggregateUDFImpl for CheckedSum {
    same_signature!(0);

    fn state_fields(&self, args: StateFieldsArgs) -> Result<Vec<FieldRef>> {
        let name = format_state_name(args.name, "sum");
        Ok(vec![Arc::new(Field::new(name, Decimal128Type::DEFAULT_TYPE, true))])
    }

    fn accumulator(&self, args: AccumulatorArgs) -> Result<Box<dyn Accumulator>> {
        Ok(Box::new(Totals::new(args.return_field.data_type(), 1)))
    }

    fn groups_accumulator_supported(&self, _: AccumulatorArgs) -> bool {
        true
    }

    fn groups_accumulator_supported_for_types(&self, _: &[DataType], _: bool) -> Option<bool> {
        Some(true)
    }

    fn create_groups_accumulator(
        &self,
        args: AccumulatorArgs,
    ) -> Result<Box<dyn GroupsAccumulator>> {
        Ok(Box::new(Totals::new(args.return_field.data_type(), 0)))
    }

    fn reverse_expr(&self) -> ReversedUDAF {
        ReversedUDAF::Identical
    }

    fn order_sensitivity(&self) -> AggregateOrderSensitivity {
        AggregateOrderSensitivity::Insensitive
    }
}

/// The unscaled total of each group.
#[derive(Clone, Debug)]
struct Totals {
    result: DataType,
    totals: Vec<i128>,
    has_values: Vec<bool>,
}

impl Totals {
    fn new(result: &DataType, groups: usize) -> Self {
        Self { result: result.clone(), totals: vec![0; groups], has_values: vec![false; groups] }
    }

    fn overflow(&self) -> DataFusionError {
        let result = &self.result;
        exec_datafusion_err!("a sum is out of range for {result}; cast its values to a wider type")
    }

    /// Adds each value, which is a row's or a partial total, to the total of its group.
    fn add(
        &mut self,
        values: &ArrayRef,
        groups: impl Iterator<Item = usize>,
        filter: Option<&BooleanArray>,
    ) -> Result<()> {
        let selected = filter.and_then(|filter| {
            NullBuffer::union(Some(&NullBuffer::new(filter.values().clone())), filter.nulls())
        });
        let valid = NullBuffer::union(values.nulls(), selected.as_ref());
        match values.data_type() {
            DataType::Int64 => self.add_valid::<Int64Type>(values, groups, valid),
            DataType::UInt64 => self.add_valid::<UInt64Type>(values, groups, valid),
            DataType::Decimal128(..) => self.add_valid::<Decimal128Type>(values, groups, valid),
            other => internal_err!("a checked sum got values of type {other}"),
        }
    }

    fn add_valid<T: ArrowPrimitiveType<Native: Into<i128>>>(
        &mut self,
        values: &ArrayRef,
        groups: impl Iterator<Item = usize>,
        valid: Option<NullBuffer>,
    ) -> Result<()> {
        let (totals, has_values) = (&mut self.totals[..], &mut self.has_values[..]);
        let mut has_overflowed = false;
        let add = |(value, group): (&T::Native, usize)| {
            let (total, overflows) = totals[group].overflowing_add((*value).into());
            (totals[group], has_values[group]) = (total, true);
            has_overflowed |= overflows;
        };
        let rows = values.as_primitive::<T>().values().iter().zip(groups);
        match &valid {
            None => rows.for_each(add),
            Some(valid) => {
                rows.zip(valid).filter_map(|(row, is_valid)| is_valid.then_some(row)).for_each(add);
            }
        }
        if has_overflowed { Err(self.overflow()) } else { Ok(()) }
    }

    fn take(&mut self, groups: EmitTo) -> Decimal128Array {
        let valid = NullBuffer::from(groups.take_needed(&mut self.has_values));
        let valid = Some(valid).filter(|valid| valid.null_count() > 0);
        Decimal128Array::new(groups.take_needed(&mut self.totals).into(), valid)
    }

    fn narrow<T: ArrowPrimitiveType<Native: TryFrom<i128>>>(
        &self,
        totals: &Decimal128Array,
    ) -> Result<ArrayRef> {
        let narrow = |total| T::Native::try_from(total).map_err(|_| self.overflow());
        Ok(Arc::new(totals.try_unary::<_, T, _>(narrow)?))
    }
}

impl GroupsAccumulator for Totals {
    fn update_batch(
        &mut self,
        values: &[ArrayRef],
        groups: &[usize],
        filter: Option<&BooleanArray>,
        group_count: usize,
    ) -> Result<()> {
        self.totals.resize(group_count, 0);
        self.has_values.resize(group_count, false);
        self.add(&values[0], groups.iter().copied(), filter)
    }

    fn merge_batch(&mut self, states: &[ArrayRef], groups: &[usize], count: usize) -> Result<()> {
        GroupsAccumulator::update_batch(self, states, groups, None, count)
    }

    fn state(&mut self, groups: EmitTo) -> Result<Vec<ArrayRef>> {
        Ok(vec![Arc::new(self.take(groups))])
    }

    fn convert_to_state(
        &self,
        values: &[ArrayRef],
        filter: Option<&BooleanArray>,
    ) -> Result<Vec<ArrayRef>> {
        let mut rows = Self::new(&self.result, values[0].len());
        rows.add(&values[0], 0..values[0].len(), filter)?;
        GroupsAccumulator::state(&mut rows, EmitTo::All)
    }

    fn evaluate(&mut self, groups: EmitTo) -> Result<ArrayRef> {
        let totals = self.take(groups);
        match self.result {
            DataType::Decimal128(digits, scale) => {
                totals.validate_decimal_precision(digits).map_err(|_| self.overflow())?;
                Ok(Arc::new(totals.with_precision_and_scale(digits, scale)?))
            }
            DataType::UInt64 => self.narrow::<UInt64Type>(&totals),
            _ => self.narrow::<Int64Type>(&totals),
        }
    }

    fn size(&self) -> usize {
        self.totals.capacity() * size_of::<i128>() + self.has_values.capacity()
    }
}

/// With one group.
impl Accumulator for Totals {
    fn update_batch(&mut self, values: &[ArrayRef]) -> Result<()> {
        self.add(&values[0], std::iter::repeat(0), None)
    }

    fn merge_batch(&mut self, states: &[ArrayRef]) -> Result<()> {
        Accumulator::update_batch(self, states)
    }

    fn state(&mut self) -> Result<Vec<ScalarValue>> {
        Ok(vec![ScalarValue::try_from_array(&self.clone().take(EmitTo::All), 0)?])
    }

    fn evaluate(&mut self) -> Result<ScalarValue> {
        let total = GroupsAccumulator::evaluate(&mut self.clone(), EmitTo::All)?;
        ScalarValue::try_from_array(&total, 0)
    }

    fn size(&self) -> usize {
        size_of::<Self>() + GroupsAccumulator::size(self)
    }
}
