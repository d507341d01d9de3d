//! What a statement has read of the table that it changes: the filters of each scan, and the files that they selected.
//! If the same filters select the same files in a later snapshot, the statement would give the same result there.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use datafusion::logical_expr::Expr;
use nilas_base::HashSet;

use super::{FileTask, LiveFile, TableScan, plan_files};
use crate::error::Result;
use crate::lakehouse::Table;

/// The scans of one table's current snapshot. Clones share them.
#[derive(Clone, Default)]
pub struct Reads(Arc<Mutex<State>>);

#[derive(Default)]
struct State {
    scans: Vec<Arc<Scan>>,
    /// Whether the table was also read in another way, so that any commit may change the result.
    is_incomplete: bool,
}

struct Scan {
    filters: Vec<Expr>,
    files: Vec<FileTask>,
}

impl TableScan {
    /// Records what the scan reads in `reads`.
    pub fn with_reads(self, reads: Option<Reads>) -> Self {
        Self { reads, ..self }
    }
}

impl Reads {
    /// The reads of a statement that does not record them.
    pub fn unknown() -> Self {
        let reads = Self::default();
        reads.record_unknown();
        reads
    }

    /// Forgets everything, before the statement runs again.
    pub fn clear(&self) {
        *self.state() = State::default();
    }

    /// Records a read that is not a scan of the current snapshot.
    pub fn record_unknown(&self) {
        self.state().is_incomplete = true;
    }

    pub(super) fn record(&self, filters: &[Expr], files: &[FileTask]) {
        let scan = Scan { filters: filters.to_vec(), files: files.to_vec() };
        self.state().scans.push(Arc::new(scan));
    }

    /// The files that were read, some perhaps twice, if they are all known.
    pub fn files(&self) -> Option<Vec<FileTask>> {
        Some(self.scans()?.iter().flat_map(|scan| scan.files.iter().cloned()).collect())
    }

    /// Whether the scans would read the same rows of `table`, which must have the same schema.
    pub async fn are_unchanged_in(&self, table: &Table) -> Result<bool> {
        let Some(scans) = self.scans() else { return Ok(false) };
        for scan in scans {
            if !are_same_rows(&scan.files, &current_files(table, &scan.filters).await?) {
                return Ok(false);
            }
        }
        Ok(true)
    }

    fn scans(&self) -> Option<Vec<Arc<Scan>>> {
        let state = self.state();
        (!state.is_incomplete).then(|| state.scans.clone())
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// [`plan_files`] for the table's current snapshot, if it has one.
pub(crate) async fn current_files(table: &Table, filters: &[Expr]) -> Result<Vec<FileTask>> {
    match table.metadata.current_snapshot() {
        Some(snapshot) => plan_files(table, snapshot, filters).await,
        None => Ok(Vec::new()),
    }
}

/// Whether two lists that are sorted by location have the same data files, row IDs and deletes.
pub fn are_same_rows(left: &[FileTask], right: &[FileTask]) -> bool {
    fn identity(file: &LiveFile) -> (&str, Option<i64>, i64) {
        (file.entry.file_path(), file.entry.data_file().content_offset(), file.sequence_number())
    }
    fn deletes(task: &FileTask) -> HashSet<(&str, Option<i64>, i64)> {
        task.deletes.iter().map(identity).collect()
    }
    left.len() == right.len()
        && left.iter().zip(right).all(|(left, right)| {
            let (one, other) = (left.data.entry.data_file(), right.data.entry.data_file());
            identity(&left.data) == identity(&right.data)
                && (left.data.spec_id, one.partition()) == (right.data.spec_id, other.partition())
                && one.first_row_id() == other.first_row_id()
                && deletes(left) == deletes(right)
        })
}
