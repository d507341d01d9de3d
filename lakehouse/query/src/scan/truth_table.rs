//! A join's filter on one integer column, evaluated in advance for every value between its bounds.
//! A row then takes one lookup without a branch, instead of two comparisons and a search of the join's keys.

use std::sync::Arc;

use datafusion::arrow::array::{AsArray, Int64Array, RecordBatch};
use datafusion::arrow::buffer::BooleanBuffer;
use datafusion::arrow::compute::cast;
use datafusion::arrow::datatypes::{DataType, Int32Type, Int64Type, Schema};
use datafusion::common::ScalarValue;
use datafusion::error::Result;
use datafusion::logical_expr::Operator;
use datafusion::physical_expr::expressions::{
    BinaryExpr, Column, DynamicFilterPhysicalExpr, Literal,
};
use datafusion::physical_expr::utils::{collect_columns, reassign_expr_columns};
use datafusion::physical_expr::{PhysicalExpr, split_conjunction};

use super::packed::test_each;

/// A larger table would not stay in the processor's cache.
const VALUES_MAX: usize = 1 << 18;
/// With fewer rows, making the table costs more than it saves.
const ROWS_PER_VALUE_MIN: usize = 4;

pub(super) struct TruthTable {
    column: usize,
    first: i64,
    /// For each value from `first` on, and then `false` for all others.
    passes: Vec<bool>,
}

impl TruthTable {
    /// `None` if the filter has another form, may still change, or is too wide for so few `rows`.
    pub(crate) fn new(
        filter: &Arc<dyn PhysicalExpr>,
        schema: &Schema,
        rows: usize,
    ) -> Option<Self> {
        let dynamic = filter.downcast_ref::<DynamicFilterPhysicalExpr>()?;
        let filter = dynamic.is_complete().then(|| dynamic.current().ok())??;
        let [column] = <[Column; 1]>::try_from(Vec::from_iter(collect_columns(&filter))).ok()?;
        let (first, last) = (bound(&filter, Operator::GtEq)?, bound(&filter, Operator::LtEq)?);
        if last.abs_diff(first) >= VALUES_MAX.min(rows / ROWS_PER_VALUE_MIN) as u64 {
            return None;
        }
        let schema = Arc::new(schema.project(&[column.index()]).ok()?);
        let values = cast(&Int64Array::from_iter_values(first..=last), schema.field(0).data_type());
        let filter = reassign_expr_columns(filter, &schema).ok()?;
        let values = RecordBatch::try_new(schema, vec![values.ok()?]).ok()?;
        let passes = filter.evaluate(&values).ok()?.into_array(values.num_rows()).ok()?;
        let passes = passes.as_boolean_opt()?.iter().map(|it| it == Some(true)).chain([false]);
        Some(Self { column: column.index(), first, passes: passes.collect() })
    }

    /// The rows that pass. A null fails the comparison with the bounds.
    pub(crate) fn evaluate(&self, rows: &RecordBatch) -> Result<BooleanBuffer> {
        let column = rows.column(self.column);
        let (first, table) = (self.first, &self.passes[..]);
        let outside = table.len() as u64 - 1;
        let test = move |value: i64| {
            table[value.wrapping_sub(first).cast_unsigned().min(outside) as usize]
        };
        let passes = match column.as_primitive_opt::<Int32Type>() {
            Some(values) => test_each(values.values(), |value: i32| test(value.into())),
            None => test_each(
                cast(column, &DataType::Int64)?.as_primitive::<Int64Type>().values(),
                test,
            ),
        };
        Ok(match column.nulls() {
            Some(valid) => &passes & valid.inner(),
            None => passes,
        })
    }
}

/// The integer with which a part of the conjunction `filter` compares a column by `operator`.
fn bound(filter: &Arc<dyn PhysicalExpr>, operator: Operator) -> Option<i64> {
    split_conjunction(filter).into_iter().find_map(|part| {
        let comparison = part.downcast_ref::<BinaryExpr>();
        let comparison =
            comparison.filter(|it| *it.op() == operator && it.left().is::<Column>())?;
        match *comparison.right().downcast_ref::<Literal>()?.value() {
            ScalarValue::Int32(value) => value.map(i64::from),
            ScalarValue::Int64(value) => value,
            _ => None,
        }
    })
}
