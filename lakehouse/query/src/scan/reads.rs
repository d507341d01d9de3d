//! What a statement has read of the table that it changes: the filters of each scan, and the files that they selected.
//! If the same filters select the same files in a later snapshot, the statement would give the same result there.
//! So it would if the files that differ have no row that it matches. Only the statement can tell that, so it supplies
//! a probe: its own condition, which is run while the scan of its target yields just those files.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use datafusion::logical_expr::Expr;
use futures::future::BoxFuture;
use nilas_base::{HashMap, HashSet};

use super::{FileTask, LiveFile, TableScan, plan_files};
use crate::error::Result;
use crate::lakehouse::Table;

/// The scans of one table's current snapshot. Clones share them.
#[derive(Clone, Default)]
pub(crate) struct Reads {
    state: Arc<Mutex<State>>,
    /// Scans do not share it, because a probe owns its scans.
    isolation: Arc<Mutex<Isolation>>,
}

/// Tells whether a statement may match any row that the scan of its target yields.
pub(crate) type Probe = Arc<dyn Fn() -> BoxFuture<'static, bool> + Send + Sync>;

/// Which differences invalidate a statement, besides those in the files that it changes.
#[derive(Clone, Default)]
pub(crate) enum Isolation {
    /// Any file that it would read.
    #[default]
    Files,
    /// Any row that it would match, and any file that its source or a subquery would read.
    Rows(Probe),
    /// None.
    Snapshot,
}

#[derive(Default)]
struct State {
    scans: Vec<Arc<Scan>>,
    /// Whether the table was also read in another way, so that any commit may change the result.
    is_incomplete: bool,
    /// While a probe runs, the files of its target.
    probed: Option<Vec<FileTask>>,
}

struct Scan {
    filters: Vec<Expr>,
    files: Vec<FileTask>,
    /// Whether it yields the rows to change.
    is_target: bool,
}

impl TableScan {
    /// Records what the scan reads in `reads`.
    pub(crate) fn with_reads(self, reads: Option<Reads>) -> Self {
        let reads = reads.map(|it| Reads { state: it.state, isolation: Arc::default() });
        Self { reads, ..self }
    }

    pub(super) fn record_reads(&self, filters: &[Expr], files: &[FileTask]) {
        let Some(reads) = &self.reads else { return };
        let mut state = reads.state();
        if state.probed.is_none() {
            let (filters, files) = (filters.to_vec(), files.to_vec());
            state.scans.push(Arc::new(Scan { filters, files, is_target: self.has_row_ids() }));
        }
    }

    /// The files to read instead of the snapshot's, if this is the target of a running probe.
    pub(super) fn probed_files(&self) -> Option<Vec<FileTask>> {
        self.reads.as_ref().filter(|_| self.has_row_ids())?.state().probed.clone()
    }
}

impl Reads {
    /// The reads of a statement that does not record them.
    pub(crate) fn unknown() -> Self {
        let reads = Self::default();
        reads.record_unknown();
        reads
    }

    /// Forgets everything, before the statement runs again.
    pub(crate) fn clear(&self) {
        *self.state() = State::default();
        self.isolate(Isolation::Files);
    }

    /// Sets which commits the statement tolerates.
    pub(crate) fn isolate(&self, isolation: Isolation) {
        *self.isolation.lock().unwrap_or_else(PoisonError::into_inner) = isolation;
    }

    /// Records a read that is not a scan of the current snapshot.
    pub(crate) fn record_unknown(&self) {
        self.state().is_incomplete = true;
    }

    /// The files that were read, some perhaps twice, if they are all known.
    pub(crate) fn files(&self) -> Option<Vec<FileTask>> {
        Some(self.scans()?.iter().flat_map(|scan| scan.files.iter().cloned()).collect())
    }

    /// Whether a statement that deletes from the files at `changed` may be committed to `table`, which must have the
    /// same schema.
    pub(crate) async fn still_hold_in(
        &self,
        table: &Table,
        changed: &HashSet<&str>,
    ) -> Result<bool> {
        let Some(scans) = self.scans() else { return Ok(false) };
        let isolation = self.isolation.lock().unwrap_or_else(PoisonError::into_inner).clone();
        let mut doubtful = Vec::new();
        for scan in scans {
            let differing = difference(&scan.files, &current_files(table, &scan.filters).await?);
            if differing.iter().any(|task| changed.contains(task.location())) {
                return Ok(false);
            }
            match isolation {
                Isolation::Snapshot => {}
                Isolation::Rows(_) if scan.is_target => doubtful.extend(differing),
                _ if differing.is_empty() => {}
                _ => return Ok(false),
            }
        }
        match isolation {
            Isolation::Rows(probe) if !doubtful.is_empty() => {
                self.state().probed = Some(doubtful);
                let may_match = probe().await;
                self.state().probed = None;
                Ok(!may_match)
            }
            _ => Ok(true),
        }
    }

    fn scans(&self) -> Option<Vec<Arc<Scan>>> {
        let state = self.state();
        (!state.is_incomplete).then(|| state.scans.clone())
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// The files of either list that the other lacks, or has with other deletes.
fn difference(before: &[FileTask], after: &[FileTask]) -> Vec<FileTask> {
    let mut by_location = HashMap::<&str, [Vec<FileTask>; 2]>::default();
    for (side, tasks) in [before, after].into_iter().enumerate() {
        for task in tasks {
            by_location.entry(task.location()).or_default()[side].push(task.clone());
        }
    }
    let differing = by_location.into_values().filter(|[old, new]| !are_same_rows(old, new));
    differing.flatten().flatten().collect()
}

/// [`plan_files`] for the table's current snapshot, if it has one.
pub(crate) async fn current_files(table: &Table, filters: &[Expr]) -> Result<Vec<FileTask>> {
    match table.head() {
        Some(snapshot) => plan_files(table, snapshot, filters).await,
        None => Ok(Vec::new()),
    }
}

/// Whether two lists that are sorted by location have the same data files, row IDs and deletes.
pub(crate) fn are_same_rows(left: &[FileTask], right: &[FileTask]) -> bool {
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
