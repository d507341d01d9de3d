//! The pairs of a group and a value that all partitions have seen, in shards with a lock each.
//! **Each pair is reported once.** A shard reports new pairs at once until memory runs out. It then writes its pairs to a
//! file as reported, and all later ones as not reported. At the end, grouping the file finds the pairs that never were.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use datafusion::arrow::array::{ArrayRef, AsArray, BooleanArray, BooleanBufferBuilder};
use datafusion::arrow::buffer::BooleanBuffer;
use datafusion::arrow::compute::{filter, not};
use datafusion::arrow::datatypes::DataType;
use datafusion::error::Result;
use datafusion::execution::SendableRecordBatchStream;
use datafusion::execution::memory_pool::MemoryReservation;
use datafusion::functions_aggregate::bool_and_or::bool_or_udaf;
use datafusion::physical_expr::aggregate::AggregateExprBuilder;
use datafusion::physical_expr::expressions::lit;
use futures::TryStreamExt;

use crate::operators::grouping::{Aggregation, Rows};
use crate::operators::keys::{Format, KEYS_MAX, Table};
use crate::operators::replacement::Task;
use crate::operators::spill::{Spill, schema_of};

/// With several shards for each partition, a lock is mostly free.
const SHARDS_PER_PARTITION: usize = 4;
/// More shards would each get too few rows of a batch.
const SHARDS_MAX: usize = 64;
/// Differs from the seeds with which a shard's file is grouped.
const SEED: u64 = 1 << 32;

pub(crate) struct Seen {
    format: Format,
    shards: Vec<Mutex<Shard>>,
    memory: MemoryReservation,
}

struct Shard {
    /// Once there is a file, the table only keeps repeated pairs out of it.
    table: Table,
    reserved_bytes: usize,
    file: Option<Spill>,
}

/// A panic ends the query, so no result depends on a poisoned state.
pub(crate) fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

impl Seen {
    pub(crate) fn new(task: &Task, types: &[DataType]) -> Result<Self> {
        let format = Format::new(types, SEED)?;
        let partitions = task.plan.properties().output_partitioning().partition_count();
        let count = (partitions * SHARDS_PER_PARTITION).next_power_of_two().min(SHARDS_MAX);
        let shard = || Shard { table: Table::new(&format), reserved_bytes: 0, file: None };
        let shards = (0..count).map(|_| Mutex::new(shard())).collect();
        Ok(Self { format, shards, memory: task.reservation("DistinctValues") })
    }

    /// Adds the selected rows, and returns those that are reported now.
    pub(crate) fn insert(
        &self,
        task: &Task,
        pairs: &[ArrayRef],
        selection: &BooleanBuffer,
    ) -> Result<BooleanBuffer> {
        let (keys, count) = (self.format.encode(pairs)?, self.shards.len());
        let mut rows_by_shard = vec![Vec::new(); count];
        for row in selection.set_indices() {
            rows_by_shard[keys.hashes[row] as usize & (count - 1)].push(row);
        }
        let mut reported = BooleanBufferBuilder::new(selection.len());
        reported.append_n(selection.len(), false);
        let mut waiting = Vec::from_iter((0..count).filter(|&it| !rows_by_shard[it].is_empty()));
        while let Some(&first) = waiting.first() {
            let free = waiting.iter().enumerate().find_map(|(position, &index)| {
                self.shards[index].try_lock().ok().map(|shard| (position, shard))
            });
            let (position, mut shard) = free.unwrap_or_else(|| (0, lock(&self.shards[first])));
            let inserted = shard.table.insert(&keys, &rows_by_shard[waiting.swap_remove(position)]);
            if shard.file.is_none() {
                inserted.new_rows.into_iter().for_each(|row| reported.set_bit(row, true));
            }
            let growth = shard.table.bytes() - shard.reserved_bytes;
            if shard.table.count() < KEYS_MAX && self.memory.try_grow(growth).is_ok() {
                shard.reserved_bytes += growth;
            } else {
                self.spill(task, &mut shard)?;
            }
        }
        Ok(reported.finish())
    }

    fn spill(&self, task: &Task, shard: &mut Shard) -> Result<()> {
        let is_reported = shard.file.is_none();
        let types = self.format.types().into_iter().chain([DataType::Boolean]);
        let file = shard.file.take().map_or_else(|| Spill::create(task, schema_of(types)), Ok)?;
        let file = shard.file.insert(file);
        let table = std::mem::replace(&mut shard.table, Table::new(&self.format));
        for ids in Vec::from_iter(0..table.count()).chunks(task.batch_rows()) {
            let mut columns = table.keys(ids)?;
            columns.push(Arc::new(BooleanArray::from(vec![is_reported; ids.len()])));
            file.write(columns)?;
        }
        self.memory.shrink(std::mem::take(&mut shard.reserved_bytes));
        Ok(())
    }

    /// The file of each shard that has spilled. All partitions must have ended.
    pub(crate) fn files(&self, task: &Task) -> Result<Vec<SendableRecordBatchStream>> {
        let mut files = Vec::new();
        for mut shard in self.shards.iter().map(lock) {
            if shard.file.is_some() {
                self.spill(task, &mut shard)?;
            }
            files.extend(shard.file.take().map(Spill::read).transpose()?);
        }
        Ok(files)
    }
}

/// The pairs of a file that were never reported.
pub(crate) struct Unreported(Aggregation);

impl Unreported {
    pub(crate) async fn read(task: &Task, mut file: SendableRecordBatchStream) -> Result<Self> {
        let mut types =
            Vec::from_iter(file.schema().fields().iter().map(|it| it.data_type().clone()));
        types.pop();
        // The last column serves as the state of this call.
        let any = AggregateExprBuilder::new(bool_or_udaf(), vec![lit(true)]).alias("is_reported");
        let any = Arc::new(any.schema(file.schema()).build()?);
        let mut pairs = Aggregation::new(task, types, &[any])?;
        while let Some(batch) = file.try_next().await? {
            task.timed(|| pairs.add(Rows::States(batch.columns())))?;
        }
        Ok(Self(pairs))
    }

    pub(crate) async fn next_pairs(&mut self) -> Result<Option<Vec<ArrayRef>>> {
        let Some(columns) = self.0.next_results().await? else { return Ok(None) };
        let (pairs, is_reported) = columns.split_at(columns.len() - 1);
        let is_new = not(is_reported[0].as_boolean())?;
        Ok(Some(pairs.iter().map(|it| filter(it, &is_new)).collect::<Result<_, _>>()?))
    }
}
