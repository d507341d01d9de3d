//! The rows that the aggregation gets: the input's columns, the group's keys, and two columns for each mark, which are
//! whether the row counts and its value. With grouping sets, each row of the input appears once for each set.

use std::ops::Range;
use std::sync::Arc;

use datafusion::arrow::array::{
    Array, ArrayRef, BooleanArray, RecordBatch, RecordBatchOptions, new_null_array,
};
use datafusion::arrow::buffer::BooleanBuffer;
use datafusion::arrow::datatypes::{DataType, Field, Schema, SchemaRef};
use datafusion::common::float_semantics::normalize_floats;
use datafusion::error::Result;
use datafusion::physical_expr::expressions::Column;
use datafusion::physical_plan::aggregates::{PhysicalGroupBy, evaluate_group_by};

use super::seen::Seen;
use crate::operators::Expression;
use crate::operators::grouping::{selected, selection};
use crate::operators::replacement::Task;

/// Which rows count for an aggregate.
#[derive(Debug, PartialEq)]
pub(crate) struct Mark {
    /// The argument of `DISTINCT`. Without it, every row of the input counts that passes the filter.
    pub value: Option<Expression>,
    pub filter: Option<Expression>,
}

#[derive(Debug)]
pub(crate) struct Layout {
    pub schema: SchemaRef,
    /// The positions of the keys.
    pub keys: Range<usize>,
    pub group_by: PhysicalGroupBy,
    pub marks: Vec<Mark>,
}

impl Layout {
    pub(crate) fn new(input: &Schema, group_by: PhysicalGroupBy, marks: Vec<Mark>) -> Result<Self> {
        let mut fields: Vec<Field> =
            input.fields().iter().map(|it| Field::clone(it).with_nullable(true)).collect();
        fields.extend(group_by.group_schema(input)?.fields().iter().map(|it| Field::clone(it)));
        let keys = input.fields().len()..fields.len();
        for (index, mark) in marks.iter().enumerate() {
            let value = mark.value.as_ref().map_or(Ok(DataType::Null), |it| it.data_type(input))?;
            fields.push(Field::new(format!("__marked_{index}"), DataType::Boolean, true));
            fields.push(Field::new(format!("__value_{index}"), value, true));
        }
        let schema = Arc::new(Schema::new_with_metadata(fields, input.metadata().clone()));
        Ok(Self { schema, keys, group_by, marks })
    }

    pub(crate) fn mark_position(&self, mark: usize) -> usize {
        self.keys.end + 2 * mark
    }

    pub(crate) fn column(&self, position: usize) -> Expression {
        Arc::new(Column::new(self.schema.field(position).name(), position))
    }

    /// An empty set for each mark that has a value.
    pub(crate) fn new_sets(&self, task: &Task) -> Result<Vec<Option<Seen>>> {
        let new_set = |index: usize| {
            let positions = self.keys.clone().chain([self.mark_position(index) + 1]);
            let types = positions.map(|position| self.schema.field(position).data_type().clone());
            Seen::new(task, &Vec::from_iter(types))
        };
        let marks = self.marks.iter().enumerate();
        marks.map(|(index, mark)| mark.value.as_ref().map(|_| new_set(index)).transpose()).collect()
    }

    /// The keys of a batch in each grouping set.
    pub(crate) fn keys_of(&self, batch: &RecordBatch) -> Result<Vec<Vec<ArrayRef>>> {
        if self.keys.is_empty() {
            return Ok(vec![Vec::new()]);
        }
        evaluate_group_by(&self.group_by, batch)
    }

    pub(crate) fn mark(
        &self,
        task: &Task,
        batch: &RecordBatch,
        keys: &[ArrayRef],
        sets: &[Option<Seen>],
    ) -> Result<RecordBatch> {
        let rows = batch.num_rows();
        let mut columns = batch.columns().to_vec();
        columns.extend(keys.iter().map(normalize_floats));
        for (mark, seen) in self.marks.iter().zip(sets) {
            let filter = selection(mark.filter.as_ref(), batch)?;
            let all = || BooleanBuffer::new_set(rows);
            let mut counts = filter.as_ref().map_or_else(all, |it| it.values().clone());
            let mut values = new_null_array(&DataType::Null, rows);
            if let (Some(value), Some(seen)) = (&mark.value, seen) {
                values = normalize_floats(&selected(value, batch, filter.as_ref())?);
                let mut pairs = columns[self.keys.clone()].to_vec();
                pairs.push(Arc::clone(&values));
                counts = seen.insert(task, &pairs, &counts)?;
            }
            columns.push(Arc::new(BooleanArray::new(counts, None)));
            columns.push(values);
        }
        Ok(RecordBatch::try_new(Arc::clone(&self.schema), columns)?)
    }

    /// Rows with these keys that count for no aggregate.
    fn unmarked(&self, keys: &[ArrayRef], rows: usize) -> Vec<ArrayRef> {
        let fields = self.schema.fields().iter();
        let mut columns: Vec<_> = fields.map(|it| new_null_array(it.data_type(), rows)).collect();
        columns[self.keys.clone()].clone_from_slice(keys);
        columns
    }

    /// Rows that count for one mark only. `pairs` are their keys and their value.
    pub(crate) fn late_rows(&self, mark: usize, pairs: &[ArrayRef]) -> Result<RecordBatch> {
        let (keys, value) = pairs.split_at(self.keys.len());
        let (rows, position) = (value[0].len(), self.mark_position(mark));
        let mut columns = self.unmarked(keys, rows);
        columns[position] = Arc::new(BooleanArray::new(BooleanBuffer::new_set(rows), None));
        columns[position + 1] = Arc::clone(&value[0]);
        Ok(RecordBatch::try_new(Arc::clone(&self.schema), columns)?)
    }

    /// A row for each grouping set without keys, which has a result even if there is no input.
    pub(crate) fn grand_totals(&self) -> Result<Vec<RecordBatch>> {
        if self.group_by.is_single() {
            return Ok(Vec::new());
        }
        let (nulls, sets) = (self.group_by.null_expr(), self.group_by.groups());
        let all_null = PhysicalGroupBy::new(nulls.to_vec(), nulls.to_vec(), sets.to_vec(), true);
        let options = RecordBatchOptions::new().with_row_count(Some(1));
        let row = RecordBatch::try_new_with_options(Arc::new(Schema::empty()), vec![], &options)?;
        let mut totals = Vec::new();
        for (keys, is_null) in evaluate_group_by(&all_null, &row)?.iter().zip(sets) {
            if !is_null.contains(&false) {
                totals
                    .push(RecordBatch::try_new(Arc::clone(&self.schema), self.unmarked(keys, 1))?);
            }
        }
        Ok(totals)
    }
}
