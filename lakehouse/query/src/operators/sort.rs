//! The sort below a window. DataFusion sorts each batch and merges hundreds of them, comparing rows at each step.
//! This one sorts all that fits into memory at once, as integers. Only runs that were spilled are merged.

mod order;

use std::sync::Arc;

use datafusion::arrow::array::{Array, ArrayRef, AsArray, RecordBatch};
use datafusion::arrow::compute::{concat_batches, interleave};
use datafusion::arrow::datatypes::DataType;
use datafusion::common::internal_datafusion_err;
use datafusion::error::Result;
use datafusion::execution::SendableRecordBatchStream;
use datafusion::execution::memory_pool::MemoryReservation;
use datafusion::physical_expr::LexOrdering;
use datafusion::physical_plan::sorts::sort::SortExec;
use datafusion::physical_plan::sorts::streaming_merge::{SortedSpillFile, StreamingMergeBuilder};
use futures::TryStreamExt;

use self::order::Order;
use super::Plan;
use super::grouping::selected;
use super::replacement::{Output, Task};
use super::spill::{self, Spill};
use crate::memory::{self, expanded_bytes};

/// Sorting a run cannot be interrupted, so this bounds the time until a query stops.
const RUN_ROWS_MAX: usize = 16 << 20;
/// A row's place in the order, which is held until the run has been read.
const POSITION_BYTES: usize = 4;
/// What a row takes in addition while its run is sorted.
const SCRATCH_BYTES: usize = 24;
/// Batches are joined up to this size. The allocator rounds up the arrays of a single batch by a quarter.
const JOINED_BYTES: usize = 8 << 20;

pub(crate) fn supports(plan: &Plan) -> bool {
    let schema = plan.schema();
    let is_flat = |key: DataType| key.is_primitive() || key.is_string() || key == DataType::Boolean;
    plan.downcast_ref::<SortExec>().is_some_and(|sort| {
        sort.fetch().is_none()
            && !schema.fields().is_empty()
            && sort.expr().iter().all(|key| key.expr.data_type(&schema).is_ok_and(is_flat))
    })
}

pub(crate) fn execute(task: Task) -> Result<SendableRecordBatchStream> {
    let input = task.input()?;
    Ok(task.stream(move |task, output| run(task, input, output)))
}

async fn run(task: Task, mut input: SendableRecordBatchStream, mut output: Output) -> Result<()> {
    let node = task.plan.downcast_ref::<SortExec>();
    let keys = node.ok_or_else(|| internal_datafusion_err!("only a sort has keys"))?.expr();
    let memory = task.reservation("PackedSort");
    let (mut run, mut files) = (Run::default(), Vec::new());
    while let Some(batch) = input.try_next().await? {
        let columns = task.timed(|| batch.columns().iter().map(compact).collect());
        let batch = RecordBatch::try_new(batch.schema(), columns)?;
        let bytes = held_bytes(&batch) + batch.num_rows() * POSITION_BYTES;
        if run.rows >= RUN_ROWS_MAX || memory.try_grow(bytes).is_err() {
            files.extend(task.timed(|| std::mem::take(&mut run).spill(&task, keys, &memory))?);
            memory.try_grow(bytes)?;
        }
        task.timed(|| run.push(batch, bytes))?;
    }
    drop(input);
    if files.is_empty() {
        let order = task.timed(|| run.order(keys, &memory))?;
        for rows in order.chunks(task.batch_rows()) {
            let columns = task.timed(|| run.take(rows))?;
            output.emit(RecordBatch::try_new(task.plan.schema(), columns)?).await;
        }
        return Ok(());
    }
    files.extend(task.timed(|| run.spill(&task, keys, &memory))?);
    let mut merged = StreamingMergeBuilder::new()
        .with_sorted_spill_files(files)
        .with_spill_manager(spill::manager(&task, task.plan.schema()))
        .with_schema(task.plan.schema())
        .with_expressions(keys)
        .with_metrics(task.metrics.intermediate())
        .with_batch_size(task.batch_rows())
        .with_reservation(memory)
        .build()?;
    while let Some(batch) = merged.try_next().await? {
        output.emit(batch).await;
    }
    Ok(())
}

/// Copies strings out of buffers that mostly hold others.
pub(crate) fn compact(column: &ArrayRef) -> ArrayRef {
    let is_sparse = || column.get_buffer_memory_size() > expanded_bytes(column) / 4 * 5;
    match column.data_type() {
        DataType::Utf8View if is_sparse() => Arc::new(column.as_string_view().gc()),
        DataType::BinaryView if is_sparse() => Arc::new(column.as_binary_view().gc()),
        _ => Arc::clone(column),
    }
}

/// Slices of one array count it once between them, and so do views of one string.
fn held_bytes(batch: &RecordBatch) -> usize {
    batch.columns().iter().map(|it| expanded_bytes(it).min(it.get_buffer_memory_size())).sum()
}

/// Rows in memory, numbered in the order of their arrival.
#[derive(Default)]
struct Run {
    batches: Vec<RecordBatch>,
    /// The number of each batch's first row.
    starts: Vec<usize>,
    rows: usize,
    /// How many of the batches are final, and the size of the others.
    joined: usize,
    loose_bytes: usize,
}

impl Run {
    fn push(&mut self, batch: RecordBatch, bytes: usize) -> Result<()> {
        if batch.num_rows() == 0 {
            return Ok(());
        }
        if self.loose_bytes + bytes > JOINED_BYTES {
            if self.batches.len() > self.joined + 1 {
                let loose = self.batches.split_off(self.joined);
                self.batches.push(concat_batches(&batch.schema(), &loose)?);
                self.starts.truncate(self.batches.len());
            }
            (self.joined, self.loose_bytes) = (self.batches.len(), 0);
        }
        self.starts.push(self.rows);
        self.rows += batch.num_rows();
        self.loose_bytes += bytes;
        self.batches.push(batch);
        Ok(())
    }

    fn order(&self, keys: &LexOrdering, reservation: &MemoryReservation) -> Result<Vec<u32>> {
        if self.rows == 0 {
            return Ok(Vec::new());
        }
        // The pool makes operators spill early enough to leave room for this.
        let scratch = reservation.new_empty();
        scratch.grow(self.rows * SCRATCH_BYTES);
        let mut order = Order::new(self.rows);
        for key in keys.iter() {
            let arrays = self.batches.iter().map(|batch| {
                memory::check()?;
                selected(&key.expr, batch, None)
            });
            order.add_key(&arrays.collect::<Result<Vec<_>>>()?, key.options)?;
        }
        Ok(order.finish())
    }

    fn take(&self, rows: &[u32]) -> Result<Vec<ArrayRef>> {
        let places = Vec::from_iter(rows.iter().map(|&row| {
            let batch = self.starts.partition_point(|&start| start <= row as usize) - 1;
            (batch, row as usize - self.starts[batch])
        }));
        let mut columns = Vec::new();
        for index in 0..self.batches[0].num_columns() {
            let arrays = Vec::from_iter(self.batches.iter().map(|it| it.column(index).as_ref()));
            columns.push(compact(&interleave(&arrays, &places)?));
        }
        Ok(columns)
    }

    fn spill(
        self,
        task: &Task,
        keys: &LexOrdering,
        reservation: &MemoryReservation,
    ) -> Result<Option<SortedSpillFile>> {
        let mut file = Spill::create(task, task.plan.schema())?;
        for rows in self.order(keys, reservation)?.chunks(task.batch_rows()) {
            file.write(self.take(rows)?)?;
        }
        reservation.free();
        file.finish()
    }
}
