//! Turns the rows of a `DELETE`, `UPDATE` or `MERGE` into position delete files and new data files.
//! Each delete file refers to one data file, so that a reader opens only the deletes that it needs.

use std::collections::BTreeMap;
use std::iter::repeat_n;
use std::sync::{Arc, Mutex};

use arrow_array_58::{Int64Array, StringArray};
use datafusion::arrow::array::{AsArray, RecordBatch};
use datafusion::arrow::compute::{cast, filter_record_batch};
use datafusion::arrow::datatypes::{DataType, UInt64Type};

use futures::{StreamExt, TryStreamExt, future};
use iceberg::spec::Operation;
use nilas_base::HashSet;
use roaring::RoaringTreemap;

use super::data::{Order, lock, write_rows};
use super::files::{FileSink, NewFiles, Placement};
use super::memory::Allowance;
use super::parquet_format::{ParquetFormat, encoding_failed};
use super::snapshot::Changes;
use super::uncommitted::Uncommitted;
use super::{Plan, manifests};
use crate::error::{ErrorKind, Result};
use crate::lakehouse::Table;
use crate::service::Query;

/// `_file`, `_pos` and `_insert` precede the table's columns.
const CONTROL_COLUMNS: usize = 3;
const BATCH_POSITIONS_MAX: usize = 8192;
/// An estimate of the memory for a file's entry, apart from its name and positions.
const FILE_BYTES: usize = 256;

/// Runs `plan` on `table` and writes the files of its changes.
pub(crate) async fn write_changes(
    query: &Query,
    table: &Arc<Table>,
    plan: Plan<'_>,
    uncommitted: &mut Uncommitted,
) -> Result<Changes> {
    let memory = Allowance::new(query, "deleted positions");
    let shared = Arc::new(Mutex::new(Positions { files: BTreeMap::new(), rows: 0, memory }));
    let positions = shared.clone();
    let inserted = plan(table.clone()).await?.map(move |batch| lock(&positions).split(&batch?));
    let inserted = inserted.try_filter(|batch| future::ready(batch.num_rows() > 0));
    let data = write_rows(query, table, inserted, Order::Arbitrary, uncommitted).await?;
    let (files, rows) = {
        let mut positions = lock(&shared);
        (std::mem::take(&mut positions.files), positions.rows)
    };
    let operation = match (files.is_empty(), data.files.is_empty()) {
        (true, _) => Operation::Append,
        (false, true) => Operation::Delete,
        (false, false) => Operation::Overwrite,
    };
    let mut added = vec![data];
    if !files.is_empty() {
        added.push(write_positions(query, table, files, uncommitted).await?);
    }
    Ok(Changes { operation, rows, added, removed: None })
}

/// The deleted positions of each data file.
struct Positions {
    files: BTreeMap<String, RoaringTreemap>,
    rows: u64,
    memory: Allowance,
}

impl Positions {
    /// Records the positions that a batch deletes, and returns the rows that it inserts.
    fn split(&mut self, batch: &RecordBatch) -> Result<RecordBatch> {
        self.rows += batch.num_rows() as u64;
        let files = cast(batch.column(0), &DataType::Utf8View)?;
        let positions = cast(batch.column(1), &DataType::UInt64)?;
        let rows = files.as_string_view().iter().zip(positions.as_primitive::<UInt64Type>());
        let mut measured = HashSet::default();
        let mut bytes_before = 0;
        for (file, position) in rows.filter_map(|(file, position)| file.zip(position)) {
            if measured.insert(file) {
                bytes_before += self.bytes(file);
                self.files.entry(file.to_owned()).or_default();
            }
            if !self.files.get_mut(file).is_some_and(|deleted| deleted.insert(position)) {
                return Err(ErrorKind::InvalidInput.error(
                    "a row of the target table matched more than once; \
                     remove the duplicates from the source or narrow the condition",
                ));
            }
        }
        let bytes_after: usize = measured.iter().map(|file| self.bytes(file)).sum();
        self.memory.grow(bytes_after.saturating_sub(bytes_before))?;
        let insert = cast(batch.column(2), &DataType::Boolean)?;
        let values = batch.project(&Vec::from_iter(CONTROL_COLUMNS..batch.num_columns()))?;
        Ok(filter_record_batch(&values, insert.as_boolean())?)
    }

    /// A growing bitmap allocates up to twice its serialised size.
    fn bytes(&self, file: &str) -> usize {
        self.files.get(file).map_or(0, |set| FILE_BYTES + file.len() + 2 * set.serialized_size())
    }
}

/// A delete file applies only within the spec and partition of its data file, so it copies both.
pub(crate) async fn write_positions(
    query: &Query,
    table: &Table,
    mut files: BTreeMap<String, RoaringTreemap>,
    uncommitted: &mut Uncommitted,
) -> Result<NewFiles> {
    let format = ParquetFormat::position_deletes(&table.metadata)?;
    let schema = format.arrow.clone();
    let mut sink = FileSink::new(query, table, format, uncommitted)?;
    let list = manifests::current(table).await?;
    let mut loaded = manifests::load_all(table, list);
    while !files.is_empty()
        && let Some((spec_id, manifest)) = loaded.try_next().await?
    {
        for entry in manifest.entries().iter().filter(|entry| entry.is_alive()) {
            let Some((file, positions)) = files.remove_entry(entry.file_path()) else { continue };
            let partition = entry.data_file().partition().clone();
            let placement = Placement { spec_id, partition, data_file: Some(file) };
            let mut positions = positions.into_iter().map(|position| position as i64).peekable();
            while positions.peek().is_some() {
                let chunk: Vec<i64> = positions.by_ref().take(BATCH_POSITIONS_MAX).collect();
                let paths = StringArray::from_iter_values(repeat_n(entry.file_path(), chunk.len()));
                let columns = vec![Arc::new(paths) as _, Arc::new(Int64Array::from(chunk)) as _];
                let batch = arrow_array_58::RecordBatch::try_new(schema.clone(), columns);
                sink.write(&placement, &batch.map_err(encoding_failed)?).await?;
            }
        }
    }
    if let Some(file) = files.keys().next() {
        let message =
            format!("cannot delete rows of {file}, which is not a file of {}", table.name);
        return Err(ErrorKind::Internal.error(message));
    }
    sink.finish().await
}
