//! Collects one page in memory, because its cursor has to be known before the response starts.
//! A page ends at its limit of rows, bytes or files, whichever comes first.

use std::borrow::Cow;
use std::sync::Arc;

use datafusion::arrow::array::{
    ArrayRef, AsArray, BooleanArray, Int64Array, RecordBatch, StringArray, UInt64Array,
};
use datafusion::arrow::compute::{filter, filter_record_batch, take};
use datafusion::arrow::datatypes::{DataType, Field, Int64Type, Schema, SchemaRef};
use datafusion::execution::SendableRecordBatchStream;
use datafusion::execution::memory_pool::MemoryReservation;
use datafusion::physical_plan::stream::RecordBatchStreamAdapter;
use futures::{StreamExt, stream};
use roaring::RoaringTreemap;

use super::cursor::{Change, Place};
use super::reader::{Part, Reader, Selection};
use crate::error::{ErrorKind, Result};
use crate::memory::rows_within;
use crate::scan::unused_name;

const LIMIT_MAX: usize = 1_000_000;
/// A page ends early once its batches hold this much memory.
const PAGE_BYTES_MAX: usize = 64 << 20;
/// A page also ends after this many files, so that a filter which matches little makes progress.
const PAGE_FILES_MAX: usize = 1024;

/// The names of the columns that `delta` adds.
pub(crate) const CHANGE_COLUMNS: [&str; 2] = ["_change_type", "_commit_snapshot_id"];

/// One response.
pub(crate) struct Page {
    /// The rows, which are all in memory.
    pub rows: SendableRecordBatchStream,
    /// The snapshot that all pages are bound to. A table without commits has none.
    pub snapshot_id: Option<i64>,
    /// The schema of the rows.
    pub schema_id: i32,
    /// Absent on the last page.
    pub next_cursor: Option<String>,
}

pub(crate) struct PageBuilder<'a> {
    reader: &'a Reader,
    schema: SchemaRef,
    batches: Vec<RecordBatch>,
    memory: MemoryReservation,
    rows_left: usize,
    files_left: usize,
}

impl<'a> PageBuilder<'a> {
    /// A page of at most `limit` rows, with the reader's columns and then the text columns `added`.
    pub(crate) fn new(reader: &'a Reader, added: &[&str], limit: usize) -> Result<Self> {
        if !(1..=LIMIT_MAX).contains(&limit) {
            return Err(ErrorKind::InvalidInput.error(format!(
                "`limit` must be from 1 to {LIMIT_MAX}; follow next_cursor for more rows"
            )));
        }
        let mut fields = reader.columns.fields().to_vec();
        for name in added {
            fields.push(Arc::new(Field::new(unused_name(&fields, name), DataType::Utf8, false)));
        }
        Ok(Self {
            reader,
            schema: Arc::new(Schema::new(fields)),
            batches: Vec::new(),
            memory: reader.reservation("a page of rows"),
            rows_left: limit,
            files_left: PAGE_FILES_MAX,
        })
    }

    pub(crate) fn is_full(&self) -> bool {
        self.rows_left == 0
    }

    /// Adds the rows of `parts` from `start` on, with [`CHANGE_COLUMNS`] if they are a commit's.
    /// Returns the place of the first row that did not fit.
    pub(crate) async fn fill(
        &mut self,
        parts: &[Part],
        start: Option<&Place>,
        commit: Option<i64>,
    ) -> Result<Option<Place>> {
        for part in parts {
            let mut first = match start {
                Some(start) if part.place(u64::MAX) < *start => continue,
                Some(start) if part.place(0) < *start => start.position,
                _ => 0,
            };
            if self.files_left == 0 {
                return Ok(Some(part.place(first)));
            }
            self.files_left -= 1;
            let selected = self.selected(part).await?;
            let selected = selected.as_deref();
            if let Some(selected) = selected {
                let Some(lowest) = selected.min() else { continue };
                first = first.max(lowest);
            }

            let mut rows = self.reader.rows(&part.task, first).await?;
            while let Some((batch, positions)) = rows.next().await? {
                let (batch, positions) = select(batch, positions, selected)?;
                let taken = self.push(&batch, part.change, commit)?;
                if let Some(position) = positions.values().get(taken) {
                    return Ok(Some(part.place(position.cast_unsigned())));
                }
            }
        }
        Ok(None)
    }

    pub(crate) fn finish(self, snapshot_id: Option<i64>, next_cursor: Option<String>) -> Page {
        let memory = self.memory;
        let batches = stream::iter(self.batches).map(move |batch| {
            memory.shrink(batch.get_array_memory_size());
            Ok(batch)
        });
        let rows = Box::pin(RecordBatchStreamAdapter::new(self.schema, batches));
        Page { rows, snapshot_id, schema_id: self.reader.schema.schema_id(), next_cursor }
    }

    async fn selected<'p>(&self, part: &'p Part) -> Result<Option<Cow<'p, RoaringTreemap>>> {
        Ok(match &part.selection {
            Selection::All => None,
            Selection::Positions(positions) => Some(Cow::Borrowed(positions)),
            Selection::MissingFrom(other) => {
                let present = self.reader.positions(&part.task).await?;
                Some(Cow::Owned(present - self.reader.positions(other).await?))
            }
        })
    }

    /// Returns how many rows fit.
    fn push(&mut self, batch: &RecordBatch, change: Change, commit: Option<i64>) -> Result<usize> {
        let wanted = batch.slice(0, batch.num_rows().min(self.rows_left));
        // The reader needs the rest of the query's memory.
        let share = self.reader.query.service.config.query_memory_bytes / 4;
        let bytes_max = PAGE_BYTES_MAX.min(usize::try_from(share).unwrap_or(usize::MAX));
        let count = rows_within(&wanted, bytes_max.saturating_sub(self.memory.size()));
        if count == 0 {
            return Ok(0);
        }
        let mut columns = copy_first(batch, count)?;
        if let Some(commit) = commit {
            let change = if change == Change::Insert { "insert" } else { "delete" };
            columns.extend([change, &commit.to_string()].map(|text| {
                Arc::new(StringArray::from_iter_values(std::iter::repeat_n(text, count)))
                    as ArrayRef
            }));
        }
        let batch = RecordBatch::try_new(self.schema.clone(), columns)?;
        // The page's size is bounded, except for a single row, which `SELECT` would return too.
        self.memory.grow(batch.get_array_memory_size());
        self.batches.push(batch);
        let has_room = count == wanted.num_rows() && self.memory.size() < bytes_max;
        self.rows_left = if has_room { self.rows_left - count } else { 0 };
        Ok(count)
    }
}

/// The columns of the first rows, without the buffers that they share with the other rows of their file.
fn copy_first(batch: &RecordBatch, rows: usize) -> Result<Vec<ArrayRef>> {
    let indices = UInt64Array::from_iter_values(0..rows as u64);
    let copy = |column: &ArrayRef| -> Result<ArrayRef> {
        Ok(match column.as_string_view_opt() {
            Some(views) => Arc::new(views.slice(0, rows).gc()),
            None => take(column, &indices, None)?,
        })
    };
    batch.columns().iter().map(copy).collect()
}

fn select(
    batch: RecordBatch,
    positions: Int64Array,
    selected: Option<&RoaringTreemap>,
) -> Result<(RecordBatch, Int64Array)> {
    let Some(selected) = selected else { return Ok((batch, positions)) };
    let mask = BooleanArray::from_unary(&positions, |at| selected.contains(at.cast_unsigned()));
    let positions = filter(&positions, &mask)?.as_primitive::<Int64Type>().clone();
    Ok((filter_record_batch(&batch, &mask)?, positions))
}
