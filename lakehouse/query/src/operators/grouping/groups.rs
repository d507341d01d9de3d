//! Groups with the states of their aggregates. When memory runs out, all groups are written to files that their hashes
//! choose. A group's states then lie in one file, and each file is aggregated alone, in the same way.

use std::sync::Arc;

use datafusion::arrow::array::{Array, ArrayRef, BooleanArray, UInt64Array};
use datafusion::arrow::compute::take_arrays;
use datafusion::arrow::datatypes::DataType;
use datafusion::error::Result;
use datafusion::execution::SendableRecordBatchStream;
use datafusion::execution::memory_pool::MemoryReservation;
use datafusion::logical_expr::{EmitTo, GroupsAccumulator};
use datafusion::physical_expr::aggregate::AggregateFunctionExpr;
use futures::TryStreamExt;

use crate::operators::keys::{Format, KEYS_MAX, Table};
use crate::operators::replacement::Task;
use crate::operators::spill::{Spill, schema_of};

/// The files among which groups are divided at a time.
const FILES: usize = 16;
/// After so many divisions, a file has a millionth of the groups.
const DEPTH_MAX: u64 = 5;

/// The input of one aggregate.
pub(crate) struct Arguments {
    pub values: Vec<ArrayRef>,
    pub filter: Option<BooleanArray>,
}

/// A batch to be aggregated.
#[derive(Clone, Copy)]
pub(crate) enum Rows<'a> {
    /// The keys, and the input of each aggregate.
    Values(&'a [ArrayRef], &'a [Arguments]),
    /// The keys, followed by the states of all aggregates.
    States(&'a [ArrayRef]),
}

/// Groups in memory.
pub(crate) struct Groups {
    table: Table,
    key_columns: usize,
    /// Each with the number of columns in its state.
    accumulators: Vec<(Box<dyn GroupsAccumulator>, usize)>,
}

impl Groups {
    pub(crate) fn new(
        keys: &[DataType],
        calls: &[Arc<AggregateFunctionExpr>],
        seed: u64,
    ) -> Result<Self> {
        let mut accumulators = Vec::new();
        for call in calls {
            accumulators.push((call.create_groups_accumulator()?, call.state_fields()?.len()));
        }
        let table = Table::new(&Format::new(keys, seed)?);
        Ok(Self { table, key_columns: keys.len(), accumulators })
    }

    pub(crate) fn count(&self) -> usize {
        self.table.count()
    }

    pub(crate) fn bytes(&self) -> usize {
        self.table.bytes() + self.accumulators.iter().map(|(it, _)| it.size()).sum::<usize>()
    }

    pub(crate) fn add(&mut self, rows: Rows) -> Result<()> {
        let (Rows::Values(columns, _) | Rows::States(columns)) = rows;
        let (keys, mut states) = columns.split_at(self.key_columns);
        let ids = self.table.insert_all(keys)?;
        let count = self.count();
        for (index, (accumulator, width)) in self.accumulators.iter_mut().enumerate() {
            if let Rows::Values(_, arguments) = rows {
                let Arguments { values, filter } = &arguments[index];
                accumulator.update_batch(values, &ids, filter.as_ref(), count)?;
            } else {
                accumulator.merge_batch(&states[..*width], &ids, count)?;
                states = &states[*width..];
            }
        }
        Ok(())
    }

    /// The states that the rows would have if each were a group.
    pub(crate) fn states_of_rows(&self, arguments: &[Arguments]) -> Result<Vec<ArrayRef>> {
        let mut states = Vec::new();
        for ((accumulator, _), input) in self.accumulators.iter().zip(arguments) {
            states.extend(accumulator.convert_to_state(&input.values, input.filter.as_ref())?);
        }
        Ok(states)
    }

    pub(crate) fn into_states(self) -> Result<Finished> {
        self.finish(|accumulator| accumulator.state(EmitTo::All))
    }

    fn into_results(self) -> Result<Finished> {
        self.finish(|accumulator| Ok(vec![accumulator.evaluate(EmitTo::All)?]))
    }

    fn finish(
        self,
        columns: impl Fn(&mut dyn GroupsAccumulator) -> Result<Vec<ArrayRef>>,
    ) -> Result<Finished> {
        let mut values = Vec::new();
        if self.count() > 0 {
            for (mut accumulator, _) in self.accumulators {
                values.extend(columns(&mut *accumulator)?);
            }
        }
        Ok(Finished { table: self.table, values, next_id: 0 })
    }
}

/// Keys with their states or results.
pub(crate) struct Finished {
    table: Table,
    values: Vec<ArrayRef>,
    next_id: usize,
}

impl Finished {
    pub(crate) fn next_batch(&mut self, rows_max: usize) -> Result<Option<Vec<ArrayRef>>> {
        let ids = Vec::from_iter((self.next_id..self.table.count()).take(rows_max));
        self.next_id += ids.len();
        if ids.is_empty() { Ok(None) } else { self.take(&ids).map(Some) }
    }

    /// Copies the values, since the next operator would be charged a whole array for each slice of it.
    fn take(&self, ids: &[usize]) -> Result<Vec<ArrayRef>> {
        let indices = UInt64Array::from_iter_values(ids.iter().map(|&id| id as u64));
        let mut columns = self.table.keys(ids)?;
        columns.extend(take_arrays(&self.values, &indices, None)?);
        Ok(columns)
    }
}

/// Any number of groups, within the query's memory.
pub(crate) struct Aggregation {
    task: Task,
    keys: Vec<DataType>,
    calls: Vec<Arc<AggregateFunctionExpr>>,
    memory: MemoryReservation,
    groups: Option<Groups>,
    /// How often the current input has been divided.
    depth: u64,
    /// Where the current input has spilled.
    files: [Option<Spill>; FILES],
    /// Files that are still to be aggregated, with their depths.
    waiting: Vec<(SendableRecordBatchStream, u64)>,
    results: Option<Finished>,
}

impl Aggregation {
    pub(crate) fn new(
        task: &Task,
        keys: Vec<DataType>,
        calls: &[Arc<AggregateFunctionExpr>],
    ) -> Result<Self> {
        Ok(Self {
            task: task.clone(),
            groups: Some(Groups::new(&keys, calls, 0)?),
            keys,
            calls: calls.to_vec(),
            memory: task.reservation("Grouping"),
            depth: 0,
            files: Default::default(),
            waiting: Vec::new(),
            results: None,
        })
    }

    pub(crate) fn add(&mut self, rows: Rows) -> Result<()> {
        let new_groups = || Groups::new(&self.keys, &self.calls, self.depth);
        let mut groups = self.groups.take().map_or_else(new_groups, Ok)?;
        groups.add(rows)?;
        if groups.count() >= KEYS_MAX || self.memory.try_resize(groups.bytes()).is_err() {
            if groups.count() > 1 && self.depth < DEPTH_MAX {
                return self.spill(groups);
            }
            // Dividing does not help. The pool grants more to an operator that holds nothing.
            self.memory.free();
            self.memory.try_grow(groups.bytes())?;
        }
        self.groups = Some(groups);
        Ok(())
    }

    fn spill(&mut self, groups: Groups) -> Result<()> {
        let states = groups.into_states()?;
        let mut ids_by_file: [Vec<usize>; FILES] = Default::default();
        for (id, hash) in states.table.hashes().into_iter().enumerate() {
            ids_by_file[hash as usize % FILES].push(id);
        }
        let state_types = states.values.iter().map(|it| it.data_type().clone());
        let schema = schema_of(self.keys.iter().cloned().chain(state_types));
        for (file, ids) in self.files.iter_mut().zip(ids_by_file) {
            for ids in ids.chunks(self.task.batch_rows()) {
                let create = || Spill::create(&self.task, Arc::clone(&schema));
                let open = file.take().map_or_else(create, Ok)?;
                file.insert(open).write(states.take(ids)?)?;
            }
        }
        self.memory.free();
        Ok(())
    }

    /// A batch of keys and results. No rows may be added after the first call.
    pub(crate) async fn next_results(&mut self) -> Result<Option<Vec<ArrayRef>>> {
        let task = self.task.clone();
        loop {
            if let Some(groups) = self.groups.take() {
                match self.files.iter().any(Option::is_some) {
                    true => task.timed(|| self.spill(groups))?,
                    false => self.results = Some(groups.into_results()?),
                }
            }
            if let Some(results) = &mut self.results
                && let Some(columns) = task.timed(|| results.next_batch(task.batch_rows()))?
            {
                return Ok(Some(columns));
            }
            self.results = None;
            self.memory.free();
            for file in self.files.iter_mut().filter_map(Option::take) {
                self.waiting.push((file.read()?, self.depth + 1));
            }
            let Some((mut file, depth)) = self.waiting.pop() else { return Ok(None) };
            self.depth = depth;
            while let Some(batch) = file.try_next().await? {
                task.timed(|| self.add(Rows::States(batch.columns())))?;
            }
        }
    }
}
