//! Merges rows by key. The result is that of applying them one by one: each replaces or deletes all rows with its key.
//! A first pass over the files finds the last row of each key, and a second one writes those rows. Only the keys are
//! held in memory. Null equals null, as in `GROUP BY`.

use std::sync::Arc;

use datafusion::arrow::array::{ArrayRef, AsArray, BooleanArray, RecordBatch};
use datafusion::arrow::compute::filter_record_batch;
use datafusion::arrow::datatypes::{DataType, Field, FieldRef, SchemaRef};
use datafusion::arrow::row::{RowConverter, SortField};
use datafusion::execution::memory_pool::MemoryReservation;
use datafusion::functions_aggregate::min_max::{MaxAccumulator, MinAccumulator};
use datafusion::logical_expr::{Accumulator, Expr, ident, lit};
use futures::{StreamExt, TryStreamExt};
use nilas_base::HashMap;

use super::changes::{self, Selection};
use super::files::Files;
use crate::error::Result;
use crate::ingest::source::Batches;
use crate::ingest::{invalid, schema_of, shown};
use crate::service::Query;
use crate::write;

const CHANGE_TYPE: &str = "_change_type";
/// The columns that `/delta` adds to a row. They are not stored, so its rows can be merged as they are.
pub(super) const MARKS: [&str; 2] = [CHANGE_TYPE, "_commit_snapshot_id"];
/// An estimate of a key's memory, apart from its bytes.
const ENTRY_BYTES: usize = 80;

/// The keys of the files' rows.
pub(super) struct Keys {
    /// What the files are read as.
    schema: SchemaRef,
    columns: Vec<FieldRef>,
    converter: RowConverter,
    /// The number of the last row with each key.
    last_rows: HashMap<Box<[u8]>, u64>,
    filters: Vec<Expr>,
    memory: MemoryReservation,
}

/// The values of one column of the key.
struct Range {
    least: MinAccumulator,
    greatest: MaxAccumulator,
    has_null: bool,
}

impl Keys {
    /// The first pass. `table` has the table's columns, and `names` are those of the key.
    pub(super) async fn read(
        query: &Query,
        table: &SchemaRef,
        names: &[String],
        files: &Files,
    ) -> Result<Self> {
        let mut keys = Self::empty(query, table, names)?;
        let mut ranges = Vec::new();
        for column in &keys.columns {
            let least = MinAccumulator::try_new(column.data_type())?;
            let greatest = MaxAccumulator::try_new(column.data_type())?;
            ranges.push(Range { least, greatest, has_null: false });
        }
        let (mut batches, mut numbers) = (files.rows(&keys.schema), 0_u64..);
        while let Some(batch) = batches.try_next().await? {
            let values = changes::values(&batch, &keys.columns)?;
            let mut bytes = 0;
            for (key, number) in keys.converter.convert_columns(&values)?.iter().zip(&mut numbers) {
                if keys.last_rows.insert(key.data().into(), number).is_none() {
                    bytes += ENTRY_BYTES + key.data().len();
                }
            }
            keys.memory.try_grow(bytes)?;
            for (range, array) in ranges.iter_mut().zip(values.chunks(1)) {
                range.least.update_batch(array)?;
                range.greatest.update_batch(array)?;
                range.has_null |= array[0].null_count() > 0;
            }
        }
        for (mut range, column) in ranges.into_iter().zip(&keys.columns) {
            if !range.has_null && !keys.last_rows.is_empty() {
                keys.filters.push(ident(column.name()).gt_eq(lit(range.least.evaluate()?)));
                keys.filters.push(ident(column.name()).lt_eq(lit(range.greatest.evaluate()?)));
            }
        }
        Ok(keys)
    }

    fn empty(query: &Query, table: &SchemaRef, names: &[String]) -> Result<Self> {
        if let Some(name) = MARKS.into_iter().find(|name| table.index_of(name).is_ok()) {
            return Err(invalid(format!("a merge reserves the name {name}; rename that column")));
        }
        let (mut columns, mut fields) = (Vec::new(), Vec::new());
        for name in names {
            let column = changes::column(table, name)?;
            let data_type = column.data_type();
            if data_type.is_nested() || data_type.is_floating() || columns.contains(&column) {
                return Err(invalid(format!(
                    "the key cannot have the column {}, which is nested, floating-point or repeated",
                    shown(name)
                )));
            }
            fields.push(SortField::new(data_type.clone()));
            columns.push(column);
        }
        // A delete needs only its key. The writer checks the other rows for required columns.
        let optional = table.fields().iter().map(|field| Field::clone(field).with_nullable(true));
        let marks = MARKS.map(|name| Field::new(name, DataType::Utf8, true));
        Ok(Self {
            schema: schema_of(optional.chain(marks).map(Arc::new)),
            columns,
            converter: RowConverter::new(fields)?,
            last_rows: HashMap::default(),
            filters: Vec::new(),
            memory: write::reservation(query, "the keys of a merge"),
        })
    }

    /// The second pass: the last row of each key, unless that is a delete.
    pub(super) fn surviving_rows(self: Arc<Self>, files: &Files) -> Batches {
        let mut numbers = 0_u64..;
        let batches = files.rows(&self.schema).map(move |batch| -> Result<RecordBatch> {
            let mut batch = batch?;
            let keys = self.converter.convert_columns(&changes::values(&batch, &self.columns)?)?;
            let mut stays = are_inserts(&batch)?;
            for ((stays, key), number) in stays.iter_mut().zip(keys.iter()).zip(&mut numbers) {
                *stays &= self.last_rows.get(key.data()) == Some(&number);
            }
            for name in MARKS {
                if let Ok(index) = batch.schema().index_of(name) {
                    batch.remove_column(index);
                }
            }
            Ok(filter_record_batch(&batch, &BooleanArray::from(stays))?)
        });
        batches.try_filter(|batch| std::future::ready(batch.num_rows() > 0)).boxed()
    }
}

fn are_inserts(batch: &RecordBatch) -> Result<Vec<bool>> {
    let Some(marks) = batch.column_by_name(CHANGE_TYPE) else {
        return Ok(vec![true; batch.num_rows()]);
    };
    let marks = write::cast(marks, &DataType::Utf8, CHANGE_TYPE)?;
    let is_insert = |mark: Option<&str>| match mark {
        None | Some("" | "insert") => Ok(true),
        Some("delete") => Ok(false),
        Some(other) => {
            Err(invalid(format!("{CHANGE_TYPE} is {}, but must be insert or delete", shown(other))))
        }
    };
    marks.as_string::<i32>().iter().map(is_insert).collect()
}

impl Selection for Keys {
    fn columns(&self) -> &[FieldRef] {
        &self.columns
    }

    fn filters(&self) -> Vec<Expr> {
        self.filters.clone()
    }

    fn contains(&self, values: &[ArrayRef]) -> Result<BooleanArray> {
        let keys = self.converter.convert_columns(values)?;
        Ok(keys.iter().map(|key| Some(self.last_rows.contains_key(key.data()))).collect())
    }
}
