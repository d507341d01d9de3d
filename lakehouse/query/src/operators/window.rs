//! Window functions over sorted input. DataFusion keeps state for each partition, and computes one row at a time.
//! This operator cuts its input where a partition ends, and computes each function for all partitions of a batch at once.
//! If a partition is too large to hold and DataFusion's operator can stream it, that operator takes over the rest of the input.

mod aggregates;
mod frames;
mod functions;

use std::sync::{Arc, Mutex};

use datafusion::arrow::array::{RecordBatch, UInt64Array};
use datafusion::arrow::compute::{concat_batches, take_arrays};
use datafusion::common::internal_datafusion_err;
use datafusion::error::Result;
use datafusion::execution::SendableRecordBatchStream;
use datafusion::execution::memory_pool::MemoryLimit;
use datafusion::physical_plan::stream::RecordBatchStreamAdapter;
use datafusion::physical_plan::windows::{BoundedWindowAggExec, WindowAggExec};
use datafusion::physical_plan::{
    ChildrenPropertiesMode, InputOrderMode, ReplaceChildrenOptions, WindowExpr,
};
use futures::{StreamExt, TryStreamExt, stream};

use self::frames::{Partitions, equal_runs};
use self::functions::Function;
use super::Plan;
use super::replacement::{Output, Task, replace};
use super::sort::compact;
use crate::memory::{self, expanded_bytes};

/// The unfinished partitions of an operator may take the query's memory divided by this.
const MEMORY_DIVISOR: usize = 4;
/// Bounds the time until the first rows of a very large partition.
const HELD_BYTES_MAX: usize = 128 << 20;
/// What a function takes for a row: its frame, its argument and its result.
const FUNCTION_BYTES_PER_ROW: usize = 48;

/// The functions of a window operator. Other operators have none.
pub(crate) fn expressions(plan: &Plan) -> &[Arc<dyn WindowExpr>] {
    let streaming = plan.downcast_ref::<BoundedWindowAggExec>().map(|it| it.window_expr());
    let whole = || plan.downcast_ref::<WindowAggExec>().map(|it| it.window_expr());
    streaming.or_else(whole).unwrap_or_default()
}

pub(crate) fn supports(plan: &Plan) -> bool {
    let Some(streaming) = plan.downcast_ref::<BoundedWindowAggExec>() else {
        return plan.is::<WindowAggExec>();
    };
    let calls = streaming.window_expr();
    // `OVER ()` has no sort below it, and its first rows should not wait.
    let has_keys = !calls[0].partition_by().is_empty()
        || streaming.input().properties().output_ordering().is_some();
    has_keys
        && streaming.input_order_mode == InputOrderMode::Sorted
        && calls.iter().all(|call| !matches!(Function::of(&**call), Function::Other))
}

pub(crate) fn execute(task: Task) -> Result<SendableRecordBatchStream> {
    let input = task.input()?;
    Ok(task.stream(move |task, output| run(task, input, output)))
}

async fn run(task: Task, mut input: SendableRecordBatchStream, mut output: Output) -> Result<()> {
    let bytes_max = held_bytes_max(&task);
    let row_bytes = expressions(&task.plan).len() * FUNCTION_BYTES_PER_ROW;
    // The rows of the last partition so far. No batch is empty.
    let (mut held, mut held_bytes) = (Vec::new(), 0);
    while let Some(mut batch) = input.try_next().await? {
        if batch.num_rows() == 0 {
            continue;
        }
        if let Some(start) = task.timed(|| last_partition_start(&task, held.last(), &batch))? {
            held.push(batch.slice(0, start));
            batch = batch.slice(start, batch.num_rows() - start);
            emit(&task, std::mem::take(&mut held), &mut output).await?;
            held_bytes = 0;
        }
        held_bytes += batch.num_rows() * row_bytes;
        held_bytes += batch.columns().iter().map(|it| expanded_bytes(it)).sum::<usize>();
        held.push(batch);
        if held_bytes > bytes_max {
            let mut results = hand_over(&task, held, input)?;
            while let Some(batch) = results.try_next().await? {
                output.emit(batch).await;
            }
            return Ok(());
        }
    }
    drop(input);
    emit(&task, held, &mut output).await
}

fn held_bytes_max(task: &Task) -> usize {
    let tasks = task.plan.properties().output_partitioning().partition_count();
    match task.context.memory_pool().memory_limit() {
        _ if task.plan.is::<WindowAggExec>() => usize::MAX,
        MemoryLimit::Finite(bytes) => HELD_BYTES_MAX.min(bytes / MEMORY_DIVISOR / tasks),
        _ => HELD_BYTES_MAX,
    }
}

/// The last row of `batch` that is in another partition than the row before it.
fn last_partition_start(
    task: &Task,
    previous: Option<&RecordBatch>,
    batch: &RecordBatch,
) -> Result<Option<usize>> {
    let keys = expressions(&task.plan)[0].partition_by();
    if let [_, .., last] = &equal_runs(keys, batch)?[..] {
        return Ok(Some(last.start));
    }
    let Some(previous) = previous else { return Ok(None) };
    let seam = [previous.slice(previous.num_rows() - 1, 1), batch.slice(0, 1)];
    let seam = concat_batches(batch.schema_ref(), &seam)?;
    Ok((equal_runs(keys, &seam)?.len() > 1).then_some(0))
}

/// Yields the results for whole partitions.
async fn emit(task: &Task, batches: Vec<RecordBatch>, output: &mut Output) -> Result<()> {
    if batches.is_empty() {
        return Ok(());
    }
    let results = task.timed(|| compute(task, batches))?;
    let rows = results.num_rows();
    if rows <= 2 * task.batch_rows() {
        output.emit(results).await;
        return Ok(());
    }
    // Copies, since the next operator would be charged all rows for each slice of them.
    for start in (0..rows).step_by(task.batch_rows()) {
        let end = rows.min(start + task.batch_rows());
        let indices = UInt64Array::from_iter_values(start as u64..end as u64);
        let columns = take_arrays(results.columns(), &indices, None)?.iter().map(compact).collect();
        output.emit(RecordBatch::try_new(results.schema(), columns)?).await;
    }
    Ok(())
}

fn compute(task: &Task, batches: Vec<RecordBatch>) -> Result<RecordBatch> {
    let batch = concat_batches(&task.plan.children()[0].schema(), &batches)?;
    drop(batches);
    let calls = expressions(&task.plan);
    let partitions = Partitions { ranges: equal_runs(calls[0].partition_by(), &batch)?, batch };
    let mut columns = partitions.batch.columns().to_vec();
    for call in calls {
        memory::check()?;
        columns.push(Function::of(&**call).evaluate(&**call, &partitions)?);
    }
    Ok(RecordBatch::try_new(task.plan.schema(), columns)?)
}

/// The results of DataFusion's operator for `held`, which starts a partition, and for the rest of the input.
fn hand_over(
    task: &Task,
    held: Vec<RecordBatch>,
    input: SendableRecordBatchStream,
) -> Result<SendableRecordBatchStream> {
    let rest =
        RecordBatchStreamAdapter::new(input.schema(), stream::iter(held).map(Ok).chain(input));
    let rest: Mutex<Option<SendableRecordBatchStream>> = Mutex::new(Some(Box::pin(rest)));
    let resumed = replace(Arc::clone(task.plan.children()[0]), "ResumedExec", move |_| {
        let rest = rest.lock().ok().and_then(|mut rest| rest.take());
        rest.ok_or_else(|| internal_datafusion_err!("a window read its input twice"))
    });
    let options = ReplaceChildrenOptions::new(ChildrenPropertiesMode::Keep);
    let streaming = Arc::clone(&task.plan).replace_children(vec![resumed], options)?;
    streaming.execute(task.partition, Arc::clone(&task.context))
}
