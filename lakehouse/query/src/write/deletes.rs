//! Turns the rows of a `DELETE`, `UPDATE` or `MERGE` into new data files, and deletes the old rows: a file that loses
//! all of its rows leaves the table, and any other gets a position delete file, or in version 3 a deletion vector.
//! Each of those refers to one data file, so that a reader opens only the deletes that it needs.

use std::collections::BTreeMap;
use std::iter::repeat_n;
use std::sync::{Arc, Mutex};

use arrow_array_58::{Int64Array, StringArray};
use datafusion::arrow::array::{AsArray, RecordBatch};
use datafusion::arrow::compute::{cast, filter_record_batch};
use datafusion::arrow::datatypes::{DataType, UInt64Type};

use futures::{StreamExt, TryStreamExt, future};
use iceberg::spec::{DataContentType, FormatVersion, Operation};
use nilas_base::HashSet;
use roaring::RoaringTreemap;

use super::data::{Order, lock, move_rows};
use super::deletion_vectors::write_vectors;
use super::files::{FileSink, NewFiles, Placement};
use super::memory::Allowance;
use super::parquet_format::{ParquetFormat, encoding_failed};
use super::removal::Removal;
use super::snapshot::Changes;
use super::uncommitted::Uncommitted;
use super::{Plan, require_delete_files};
use crate::error::{ErrorKind, Result};
use crate::lakehouse::Table;
use crate::scan::{FileTask, LiveFile, Reads, TableScan, Version, current_files};
use crate::service::Query;

/// `_file`, `_pos` and `_insert` precede the table's columns.
const CONTROL_COLUMNS: usize = 3;
const BATCH_POSITIONS_MAX: usize = 8192;
/// An estimate of the memory for a file's entry, apart from its name and positions.
const FILE_BYTES: usize = 256;

/// Runs `plan` on `table` and writes the files of its changes.
pub(crate) async fn write_changes(
    query: &Arc<Query>,
    table: &Arc<Table>,
    plan: Plan<'_>,
    reads: &Reads,
    uncommitted: &mut Uncommitted,
) -> Result<Changes> {
    let memory = Allowance::new(query, "deleted positions");
    let shared = Arc::new(Mutex::new(Positions { files: BTreeMap::new(), rows: 0, memory }));
    let positions = shared.clone();
    let inserted = plan(table.clone()).await?.map(move |batch| lock(&positions).split(&batch?));
    let inserted = inserted.try_filter(|batch| future::ready(batch.num_rows() > 0));
    let data = move_rows(query, table, inserted, Order::Arbitrary, uncommitted).await?;
    let (files, rows) = {
        let mut positions = lock(&shared);
        (std::mem::take(&mut positions.files), positions.rows)
    };
    let operation = match (files.is_empty(), data.files.is_empty()) {
        (true, _) => Operation::Append,
        (false, true) => Operation::Delete,
        (false, false) => Operation::Overwrite,
    };
    let tasks = match reads.files() {
        Some(tasks) => tasks,
        None if files.is_empty() => Vec::new(),
        None => current_files(table, &[]).await?,
    };
    let deleted = pair_with_files(table, files, &tasks)?;
    let (deletes, removed) = delete_rows(query, table, deleted, uncommitted).await?;
    Ok(Changes { operation, rows, added: vec![data, deletes], removed })
}

/// Finds the file of each set of positions among `tasks`.
pub(crate) fn pair_with_files(
    table: &Table,
    mut positions: BTreeMap<String, RoaringTreemap>,
    tasks: &[FileTask],
) -> Result<Vec<(FileTask, RoaringTreemap)>> {
    let mut pairs = Vec::new();
    for task in tasks {
        pairs.extend(positions.remove(task.data.entry.file_path()).map(|it| (task.clone(), it)));
    }
    if let Some(file) = positions.keys().next() {
        let message =
            format!("cannot delete rows of {file}, which is not a file of {}", table.name);
        return Err(ErrorKind::Internal.error(message));
    }
    Ok(pairs)
}

/// Deletes rows that have not been deleted before. Returns the new delete files, and the files that leave.
pub(crate) async fn delete_rows(
    query: &Arc<Query>,
    table: &Arc<Table>,
    deleted: Vec<(FileTask, RoaringTreemap)>,
    uncommitted: &mut Uncommitted,
) -> Result<(NewFiles, Removal)> {
    let scan = TableScan::new(query, table.clone(), &Version::Current)?;
    let session = query.session();
    let uncertain = deleted.iter().filter(|(task, positions)| may_lose_the_rest(task, positions));
    let uncertain: Vec<FileTask> = uncertain.map(|(task, _)| task.clone()).collect();
    let live_rows = scan.clone().count_rows(&session, &uncertain).await?;
    let (mut removed, mut remaining) = (Removal::default(), Vec::new());
    for (mut task, positions) in deleted {
        let entry = &task.data.entry;
        let rows = live_rows.get(entry.file_path()).copied().unwrap_or(entry.record_count());
        if positions.len() == rows {
            removed.data.push(task);
            continue;
        }
        removed.reduced.push(task.clone());
        remaining.push((task.data.clone(), positions));
        // A data file has one deletion vector, and readers then ignore its position delete files.
        task.deletes.retain(is_positional);
        if table.format_version >= FormatVersion::V3 && !task.deletes.is_empty() {
            removed.superseded.push(task);
        }
    }
    let mut earlier = scan.deleted_positions(&session, &removed.superseded).await?;
    let mut memory = Allowance::new(query, "deleted positions");
    for (file, positions) in &mut remaining {
        if let Some(earlier) = earlier.remove(file.entry.file_path()) {
            memory.grow(2 * earlier.serialized_size())?;
            *positions |= RoaringTreemap::from_bitmaps([(0, earlier)]);
        }
    }
    Ok((write_positions(query, table, remaining, uncommitted).await?, removed))
}

/// Whether `positions` and the file's earlier deletes may together cover all of its rows.
fn may_lose_the_rest(task: &FileTask, positions: &RoaringTreemap) -> bool {
    let rows = task.data.entry.record_count();
    // One equality delete can match every row.
    let earlier_max = task.deletes.iter().map(|delete| match is_positional(delete) {
        true => delete.entry.record_count(),
        false => rows,
    });
    positions.len() < rows && earlier_max.fold(positions.len(), u64::saturating_add) >= rows
}

fn is_positional(delete: &LiveFile) -> bool {
    delete.entry.content_type() == DataContentType::PositionDeletes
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
    files: Vec<(LiveFile, RoaringTreemap)>,
    uncommitted: &mut Uncommitted,
) -> Result<NewFiles> {
    if files.is_empty() {
        return Ok(NewFiles::new(query));
    }
    require_delete_files(table, "replacing a part of a file from an earlier partitioning needs")?;
    if table.format_version >= FormatVersion::V3 {
        return write_vectors(query, table, files, uncommitted).await;
    }
    let format = ParquetFormat::position_deletes(&table.metadata)?;
    let schema = format.arrow.clone();
    let mut sink = FileSink::new(query, table, format, uncommitted)?;
    for (LiveFile { entry, spec_id }, positions) in files {
        let partition = entry.data_file().partition().clone();
        let data_file = Some(entry.file_path().to_owned());
        let placement = Placement { spec_id, partition, data_file };
        let mut positions = positions.into_iter().map(|position| position as i64).peekable();
        while positions.peek().is_some() {
            let chunk: Vec<i64> = positions.by_ref().take(BATCH_POSITIONS_MAX).collect();
            let paths = StringArray::from_iter_values(repeat_n(entry.file_path(), chunk.len()));
            let columns = vec![Arc::new(paths) as _, Arc::new(Int64Array::from(chunk)) as _];
            let batch = arrow_array_58::RecordBatch::try_new(schema.clone(), columns);
            sink.write(&placement, &batch.map_err(encoding_failed)?).await?;
        }
    }
    sink.finish().await
}
