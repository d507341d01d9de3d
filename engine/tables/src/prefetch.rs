//! Prefetches data after a commit: the hot columns of every file that is new in `main` are fetched before a client
//! requests them. A prefetch is cancelled if a later commit removes its files.
//!
//! `nilas_iceberg::heat` decides whose heat a file inherits, `allowance` bounds the waste, and `demotion` deals with
//! the files that were replaced.

mod allowance;
mod demotion;

use std::collections::VecDeque;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use nilas_base::{Clock, HashSet};
use nilas_iceberg::change::{self, Commit, FileRef, is_another_table};
use nilas_iceberg::heat::transition::{self, Predecessor};
use nilas_iceberg::heat::{Heir, NewPartitions, SizeChange, Sizes, TableDemand};
use nilas_iceberg::state::TableState;
use nilas_service::settings::Prefetch;

use super::catalog::Catalogs;
use super::heat::HeatKeeper;
use super::jobs::{JobHandle, Jobs};
use super::read::blocking;
use super::reader::Reader;
use super::registry::{Registry, TableId};
use super::work::{Want, Work, WorkFile};
use allowance::Allowance;
use demotion::Ageing;

/// The limit on concurrent prefetches of one table. One more merges them all into a single prefetch.
const RUNNING_MAX: usize = 4;
/// The dropped tables that are remembered, in case they are created again.
const DROPPED_MAX: usize = 256;

/// Starts prefetches and demotions when a table's state changes.
#[derive(Clone)]
pub(super) struct Prefetcher {
    pub(super) heat: Arc<HeatKeeper>,
    pub(super) jobs: Jobs,
    pub(super) registry: Registry,
    pub(super) reader: Arc<Reader>,
    pub(super) catalogs: Catalogs,
    /// The size limit of one prefetch.
    pub(super) room_bytes: u64,
    pub(super) clock: Clock,
    /// The oldest first.
    pub(super) dropped: Arc<Mutex<VecDeque<Dropped>>>,
}

/// The running prefetches and pending demotions of a table. Dropping this cancels them.
#[derive(Default)]
pub(super) struct Followed {
    state: Option<Arc<TableState>>,
    running: Vec<(JobHandle, Vec<Heir>)>,
    ageing: Vec<Ageing>,
    new_partitions: NewPartitions,
    allowance: Allowance,
    /// The table's served bytes that the allowance has accounted for.
    served_bytes: f64,
}

/// What a table leaves to the next one of its name.
pub(super) struct Dropped {
    id: TableId,
    table: Predecessor,
    followed: Followed,
}

/// How a table's new state came about.
struct Update<'a> {
    /// The last state of the table or of its predecessor.
    old: Option<&'a TableState>,
    new: &'a TableState,
    added: Vec<FileRef>,
    commits: &'a [Commit],
    /// The bytes that clients have read since the last state.
    read_bytes: f64,
}

impl Prefetcher {
    /// Acts on a table's new state.
    pub(super) async fn follow(&self, id: &TableId, table: &mut Followed, new: Arc<TableState>) {
        // A commit's files are unknown until its manifests are loaded, so wait for a later state.
        if !new.has_current() {
            return;
        }
        let old = table.state.clone();
        let is_same_table =
            old.as_ref().is_some_and(|old| !is_another_table(old.metadata(), new.metadata()));
        if !is_same_table {
            self.retire(id, std::mem::take(table));
            self.heat.adopt(new.metadata()).await;
        }
        let (prefetcher, id, mut followed) = (self.clone(), id.clone(), std::mem::take(table));
        *table = blocking(move || {
            match old.as_deref() {
                Some(old) if is_same_table => prefetcher.advance(&id, &mut followed, old, &new),
                old => prefetcher.begin(&id, &mut followed, old, &new),
            }
            Followed { state: Some(new), ..followed }
        })
        .await;
    }

    /// Ends the work on a table that was dropped or replaced.
    pub(super) fn retire(&self, id: &TableId, mut followed: Followed) {
        let Some(state) = followed.state.take() else { return };
        followed.cancel_prefetches(|_| true);
        followed.ageing.clear();
        let mut dropped = self.dropped();
        if dropped.len() == DROPPED_MAX {
            dropped.pop_front();
        }
        let table = Predecessor::of(state.metadata());
        dropped.push_back(Dropped { id: id.clone(), table, followed });
    }

    fn dropped(&self) -> MutexGuard<'_, VecDeque<Dropped>> {
        self.dropped.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Acts on the first state of a table. All files are new if it replaces another table, and otherwise those that were
    /// committed while the node was down.
    fn begin(
        &self,
        id: &TableId,
        table: &mut Followed,
        old: Option<&TableState>,
        new: &TableState,
    ) {
        let predecessor = {
            let mut dropped = self.dropped();
            dropped.iter().position(|it| it.id == *id).and_then(|place| dropped.remove(place))
        };
        let (added, read_bytes) = if let Some(Dropped { table: before, followed, .. }) = predecessor
        {
            *table = followed;
            let read_bytes = table.take_reads(self.heat.served_bytes(&before.identity));
            table.served_bytes = self.heat.served_bytes(new.metadata().identity());
            self.pass_on_heat(&before, new);
            (self.is_wanted(new).then(|| change::added_to_main(None, new)), read_bytes)
        } else {
            let stopped_at = self.heat.last_read_before_start().filter(|_| self.is_wanted(new));
            (stopped_at.map(|at| change::added_since(new, at.0 as i64)), 0.0)
        };
        if let Some(added) = added {
            self.prefetch(id, table, Update { old, new, added, commits: &[], read_bytes });
        }
    }

    /// Queries go by name, so a table gets the heat of the one that it replaces. A table that was only renamed keeps it too.
    fn pass_on_heat(&self, before: &Predecessor, new: &TableState) {
        let identity = &*before.identity;
        if identity == new.metadata().identity() || !self.heat.look(|it, _| it.has_table(identity))
        {
            return;
        }
        let tables = self.registry.states();
        let is_renamed = tables.iter().any(|(_, state)| state.metadata().identity() == identity);
        self.heat.change(|ledger, now| {
            before.copy_heat(ledger, new.metadata(), now);
            if !is_renamed {
                ledger.remove_table(identity);
            }
        });
    }

    /// Acts on the commits between two states of a table.
    fn advance(&self, id: &TableId, table: &mut Followed, old: &TableState, new: &TableState) {
        let commits = change::commits_across_gaps(old, new);
        let added = self.is_wanted(new).then(|| change::added_to_main(Some(old), new));
        if let Some(added) = added.filter(|it| !(it.is_empty() && table.running.is_empty())) {
            let read_bytes = table.take_reads(self.heat.served_bytes(new.metadata().identity()));
            self.prefetch(
                id,
                table,
                Update { old: Some(old), new, added, commits: &commits, read_bytes },
            );
        } else {
            self.transfer_heat(new, &commits);
        }
        self.age(id, &mut table.ageing, new, commits);
    }

    fn is_wanted(&self, state: &TableState) -> bool {
        self.heat.settings().prefetch == Prefetch::On
            && self.heat.look(|ledger, _| ledger.has_table(state.metadata().identity()))
    }

    fn transfer_heat(&self, state: &TableState, commits: &[Commit]) {
        for commit in commits.iter().filter(|commit| !commit.removed.is_empty()) {
            self.heat.change(|ledger, now| transition::transfer(ledger, state, commit, now));
        }
    }

    fn prefetch(&self, id: &TableId, table: &mut Followed, update: Update<'_>) {
        let state = update.new;
        let is_crowded = table.running.iter().filter(|it| it.0.is_running()).count() >= RUNNING_MAX;
        let current = |heirs: &[Heir]| -> Vec<Heir> {
            let paths = change::current_among(state, heirs.iter().map(|it| &it.file));
            heirs.iter().filter(|it| paths.contains(&it.file.file().path)).cloned().collect()
        };
        // The files of a cancelled job that are still current move to the next job.
        let unfinished = table.cancel_prefetches(|it| is_crowded || current(it).len() < it.len());
        let mut heirs = self.heirs(table, &update);
        let wanted = heirs.len();
        heirs.retain(|heir| table.allowance.admit(heir.file.file().size));
        let left_out = (wanted - heirs.len()) as u64;
        heirs.extend(current(&unfinished));
        if heirs.is_empty() {
            return;
        }
        match self.jobs.prefetch(id, Work { left_out, ..self.work(state, &heirs) }) {
            Ok(job) => table.running.push((job, heirs)),
            Err(error) => {
                tracing::warn!(table = %id, %error, "cannot prefetch a commit; its files will be cached when clients read them")
            }
        }
    }

    /// Brings the table's allowance and heat up to date, and returns the added files that inherit heat.
    fn heirs(&self, table: &mut Followed, update: &Update<'_>) -> Vec<Heir> {
        let (metadata, passes_min) = (update.new.metadata(), self.heat.settings().passes_min);
        let SizeChange { before, after } = match update.old {
            Some(old) => SizeChange::between(old, update.new),
            None => SizeChange::of_added(update.new, &update.added),
        };
        let hot_bytes = |sizes: &Sizes<'_>| {
            self.heat.look(|it, now| {
                TableDemand::new(it, metadata, now).hot_file_bytes(sizes, passes_min)
            })
        };
        // Each member sees only its own clients' reads, but prefetches for all.
        let read_bytes = update.read_bytes * f64::from(self.catalogs.place().members);
        table.allowance.note_reads(read_bytes, || match hot_bytes(&before) {
            0.0 => hot_bytes(&after),
            bytes => bytes,
        });
        self.transfer_heat(update.new, update.commits);
        // The deletion vectors of a commit share a file.
        let mut paths = HashSet::default();
        let files: Vec<_> = update.added.iter().filter(|it| paths.insert(it.file().path)).collect();
        self.heat.look(|ledger, now| {
            let demand = TableDemand::new(ledger, metadata, now);
            table.new_partitions.heirs(&demand, (&before, &after), &files)
        })
    }

    fn work(&self, state: &TableState, heirs: &[Heir]) -> Work {
        let (names, passes_min) =
            (state.metadata().name_mapping(), self.heat.settings().passes_min);
        let files = heirs.iter().map(|Heir { file, demand }| {
            WorkFile::new(&file.file(), names.clone(), Want::Hot(Arc::clone(demand), passes_min))
        });
        Work { files: files.collect(), room_bytes: self.room_bytes, ..Work::default() }
    }
}

impl Followed {
    /// Returns by how much the table's served bytes have grown. Their count can be forgotten, and then starts again.
    fn take_reads(&mut self, served_bytes: f64) -> f64 {
        let before = std::mem::replace(&mut self.served_bytes, served_bytes);
        if served_bytes < before { served_bytes } else { served_bytes - before }
    }

    /// Accounts for the finished prefetches, cancels the chosen ones among the others, and returns their files.
    fn cancel_prefetches(&mut self, is_chosen: impl Fn(&[Heir]) -> bool) -> Vec<Heir> {
        for (job, heirs) in self.running.extract_if(.., |(job, _)| !job.is_running()) {
            let file_bytes = heirs.iter().map(|it| it.file.file().size as f64).sum();
            self.allowance.note_prefetch(file_bytes, job.loaded_bytes(), job.padding.factor());
        }
        self.running.extract_if(.., |(_, heirs)| is_chosen(heirs)).flat_map(|it| it.1).collect()
    }
}
