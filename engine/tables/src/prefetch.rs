//! Prefetches data after a commit. When new files replace hot ones, their hot columns are fetched
//! before any client requests them. A prefetch is cancelled if a later commit removes its files.
//!
//! The replaced files stay cached for time travel and for readers of older snapshots, until those
//! snapshots are old enough to expire. Then they are the first to be evicted.

use std::sync::Arc;
use std::time::Duration;

use nilas_base::{Clock, HashSet};
use nilas_iceberg::change::{self, Commit, FileRef, is_another_table};
use nilas_iceberg::heat::transition::{self, Heir};
use nilas_iceberg::state::TableState;
use nilas_service::settings::Prefetch;
use tokio::task::AbortHandle;

use super::heat::HeatKeeper;
use super::jobs::{JobHandle, Jobs};
use super::read::blocking;
use super::reader::Reader;
use super::registry::{Registry, TableId};
use super::work::{Want, Work, WorkFile};

/// The limit on concurrent prefetches of one table. One more merges them all into a single prefetch.
const RUNNING_MAX: usize = 4;
/// A partition with fewer decayed requests is skipped, without even reading its footers.
const REQUESTS_MIN: f64 = 0.01;

/// Starts prefetches and demotions when a table's state changes.
#[derive(Clone)]
pub(super) struct Prefetcher {
    pub(super) heat: Arc<HeatKeeper>,
    pub(super) jobs: Jobs,
    pub(super) registry: Registry,
    pub(super) reader: Arc<Reader>,
    /// The size limit of one prefetch.
    pub(super) room_bytes: u64,
    pub(super) clock: Clock,
}

/// The running prefetches and pending demotions of a table. Dropping this cancels them.
#[derive(Default)]
pub(super) struct Followed {
    state: Option<Arc<TableState>>,
    running: Vec<(JobHandle, Vec<FileRef>)>,
    ageing: Vec<Ageing>,
}

/// The files that a commit removed, waiting to be demoted.
struct Ageing {
    /// The last snapshot that has them; when it expires, they are retired anyway.
    snapshot_id: i64,
    task: AbortHandle,
}

impl Drop for Ageing {
    fn drop(&mut self) {
        self.task.abort();
    }
}

impl Prefetcher {
    /// Acts on the commits that led to a table's new state.
    pub(super) async fn follow(&self, id: &TableId, table: &mut Followed, new: Arc<TableState>) {
        // A commit's files are unknown until its manifests are loaded, so wait for a later state.
        if !new.has_current() {
            return;
        }
        let mut followed = std::mem::take(table);
        let old = followed.state.replace(Arc::clone(&new));
        let Some(old) = old.filter(|old| !is_another_table(old.metadata(), new.metadata())) else {
            self.heat.adopt(new.metadata()).await;
            table.state = Some(new);
            return;
        };
        let (prefetcher, id) = (self.clone(), id.clone());
        *table = blocking(move || {
            let commits = change::commits_across_gaps(&old, &new);
            prefetcher.prefetch(&id, &mut followed, &new, &commits);
            prefetcher.age(&id, &mut followed, &new, commits);
            followed
        })
        .await;
    }

    fn prefetch(&self, id: &TableId, table: &mut Followed, state: &TableState, commits: &[Commit]) {
        let settings = self.heat.settings();
        for commit in commits.iter().filter(|commit| !commit.removed.is_empty()) {
            self.heat.change(|ledger, now| transition::transfer(ledger, state, commit, now));
        }
        if settings.prefetch == Prefetch::Off {
            return;
        }
        let appends = settings.prefetch == Prefetch::CompactionsAndAppends;
        let mut files: Vec<FileRef> = transition::successors(commits, appends).cloned().collect();
        table.running.retain(|(job, _)| job.is_running());
        let is_crowded = table.running.len() >= RUNNING_MAX;
        let is_superseded = |(_, files): &mut (JobHandle, Vec<FileRef>)| {
            is_crowded || transition::current_among(state, files).len() < files.len()
        };
        // The files of a cancelled job that are still current move to the next job.
        files.extend(table.running.extract_if(.., is_superseded).flat_map(|(_, files)| files));
        if files.is_empty() {
            return;
        }
        let mut heirs = self.heat.look(|ledger, now| transition::heirs(ledger, state, &files, now));
        heirs.retain(|heir| heir.demand.heat.total.requests >= REQUESTS_MIN);
        if heirs.is_empty() {
            return;
        }
        match self.jobs.prefetch(id, self.work(state, &heirs)) {
            Ok(job) => table.running.push((job, heirs.into_iter().map(|it| it.file).collect())),
            Err(error) => {
                tracing::warn!(table = %id, %error, "cannot prefetch a commit; its files will be cached when clients read them")
            }
        }
    }

    fn work(&self, state: &TableState, heirs: &[Heir]) -> Work {
        let (names, passes_min) =
            (state.metadata().name_mapping(), self.heat.settings().passes_min);
        let files = heirs.iter().map(|Heir { file, demand }| {
            WorkFile::new(&file.file(), names.clone(), Want::Hot(Arc::clone(demand), passes_min))
        });
        Work { files: files.collect(), room_bytes: self.room_bytes, ..Work::default() }
    }

    /// Demotes files after a wait, but for those that a rollback has made current again.
    ///
    /// The device forgets their reads at once. Otherwise it would treat them as hot, like the table's current files, and
    /// evict from both to make room for their replacements.
    async fn demote(self, id: TableId, files: Vec<FileRef>, wait: Duration) {
        for file in &files {
            let location = file.file().path.to_string();
            self.reader.unpin(&location).await;
        }
        tokio::time::sleep(wait).await;
        let Some(state) = self.registry.with(&id, |table| table.state.clone()).flatten() else {
            return;
        };
        let locations: Vec<String> = blocking(move || {
            let current = transition::current_among(&state, &files);
            let current: HashSet<_> = current.iter().map(|it| it.file().path).collect();
            let paths = files.iter().map(|it| it.file().path);
            paths.filter(|path| !current.contains(path)).map(|path| path.to_string()).collect()
        })
        .await;
        for location in locations {
            self.reader.demote(&location).await;
        }
    }

    fn age(&self, id: &TableId, table: &mut Followed, state: &TableState, commits: Vec<Commit>) {
        let metadata = state.metadata();
        for commit in commits.into_iter().filter(|it| it.is_on_main() && !it.removed.is_empty()) {
            let Some(snapshot_id) = commit.parent_id else { continue };
            let age_ms = self.clock.wall().0.saturating_sub(commit.timestamp_ms.max(0) as u64);
            let wait = metadata.snapshot_age_max().saturating_sub(Duration::from_millis(age_ms));
            let task = tokio::spawn(self.clone().demote(id.clone(), commit.removed, wait));
            table.ageing.push(Ageing { snapshot_id, task: task.abort_handle() });
        }
        let is_due = |it: &Ageing| metadata.snapshot(it.snapshot_id).is_some();
        table.ageing.retain(|it| !it.task.is_finished() && is_due(it));
    }
}
