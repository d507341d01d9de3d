//! What the searches of all queries share: the tables that wait for an index build, the turns of builds and loads,
//! and the counters. Commits add tables here, and `search::background` builds their indexes.

use std::sync::atomic::AtomicU64;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use nilas_base::{Clock, HashMap, Monotonic};
use nilas_config::SearchConfig;
use tokio::sync::{Notify, Semaphore, SemaphorePermit};

use super::VectorFiles;
use crate::caller::Caller;
use crate::lakehouse::{Table, TableName};

/// The table property that defines the index of a column is this, followed by the column's field ID.
pub(crate) const INDEX_PROPERTY_PREFIX: &str = "nilas.index.";
/// How long commits can postpone a build, and how long searches request none after one has failed.
const DELAY_MAX: Duration = Duration::from_secs(300);
/// Tables that wait. A further one is added by a later commit or search.
const WAITING_MAX: usize = 4096;
/// Loads take one permit for each of these.
const PERMIT_BYTES: u64 = 1 << 20;

/// The counters behind the metrics `nilas_search_*`.
#[derive(Default)]
pub(crate) struct SearchCounters {
    /// Searches through an index.
    pub indexed: AtomicU64,
    /// Exact searches of cached vectors.
    pub exact: AtomicU64,
    /// Exact searches of tables that do not fit the cache.
    pub streaming: AtomicU64,
    /// Builds of a new graph.
    pub full_builds: AtomicU64,
    /// Builds that extended the previous graph.
    pub extensions: AtomicU64,
    /// Background builds that failed.
    pub failed_builds: AtomicU64,
    /// Stored indexes that could not be read.
    pub damaged_indexes: AtomicU64,
}

struct Waiting {
    /// The build runs with this caller's credentials.
    caller: Arc<Caller>,
    since: Monotonic,
    due: Monotonic,
}

#[derive(Default)]
struct Schedule {
    waiting: HashMap<TableName, Waiting>,
    failed_at: HashMap<TableName, Monotonic>,
}

/// The shared state of searches and index builds.
pub(crate) struct Searches {
    /// For `/metrics`.
    pub counters: SearchCounters,
    /// Held by the one build that runs.
    pub build_turn: Arc<tokio::sync::Mutex<()>>,
    /// Held while statistics files are replaced, so that no change of this process overwrites another.
    pub statistics_turn: tokio::sync::Mutex<()>,
    /// The temporary files of quantised vectors.
    pub files: VectorFiles,
    loads: Semaphore,
    load_permits_max: u32,
    schedule: Mutex<Schedule>,
    added: Notify,
    delay: Duration,
    clock: Clock,
}

impl Searches {
    pub(super) fn new(config: &SearchConfig, clock: Clock) -> Self {
        let permits = u32::try_from(config.cache_bytes / PERMIT_BYTES).unwrap_or(u32::MAX);
        Self {
            counters: SearchCounters::default(),
            build_turn: Arc::default(),
            statistics_turn: tokio::sync::Mutex::default(),
            files: VectorFiles::new(),
            loads: Semaphore::new(permits as usize),
            load_permits_max: permits,
            schedule: Mutex::default(),
            added: Notify::new(),
            delay: config.index_delay,
            clock,
        }
    }

    /// Waits until `bytes` may be loaded. An entry that is in use stays in memory after its eviction, so the loads in
    /// progress share another `search.cache_bytes`. A holder must not reserve again.
    pub(crate) async fn reserve(&self, bytes: u64) -> SemaphorePermit<'_> {
        let permits = bytes.div_ceil(PERMIT_BYTES).min(self.load_permits_max.into()) as u32;
        self.loads.acquire_many(permits).await.expect("it is never closed")
    }

    /// Schedules a build after a commit to a table with an index, or postpones the one that waits.
    pub(crate) fn committed(&self, caller: &Arc<Caller>, table: &Table) {
        if table.metadata.properties().keys().any(|key| key.starts_with(INDEX_PROPERTY_PREFIX)) {
            let (mut schedule, now) = (self.schedule(), self.clock.now());
            let since = schedule.waiting.remove(&table.name).map_or(now, |it| it.since);
            self.add(&mut schedule, caller, &table.name, since);
        }
    }

    /// Schedules a build for a search that found no index, unless one waits or has just failed.
    pub(crate) fn request_build(&self, caller: &Arc<Caller>, name: &TableName) {
        let (mut schedule, now) = (self.schedule(), self.clock.now());
        let has_failed = schedule.failed_at.get(name).is_some_and(|at| now.since(*at) < DELAY_MAX);
        if !has_failed && !schedule.waiting.contains_key(name) {
            self.add(&mut schedule, caller, name, now);
        }
    }

    /// Records that a table's background build has failed.
    pub(crate) fn build_failed(&self, name: TableName) {
        let (mut schedule, now) = (self.schedule(), self.clock.now());
        schedule.failed_at.retain(|_, at| now.since(*at) < DELAY_MAX);
        schedule.waiting.retain(|other, _| *other != name);
        if schedule.failed_at.len() < WAITING_MAX {
            schedule.failed_at.insert(name, now);
        }
    }

    /// Waits until a table's build is due, and takes it off the schedule.
    pub(crate) async fn next_build(&self) -> (TableName, Arc<Caller>) {
        loop {
            let mut wait = DELAY_MAX;
            {
                let mut schedule = self.schedule();
                let first = schedule.waiting.iter().min_by_key(|(_, waiting)| waiting.due);
                if let Some((name, waiting)) = first {
                    wait = waiting.due.since(self.clock.now());
                    if wait.is_zero() {
                        let due = (name.clone(), Arc::clone(&waiting.caller));
                        schedule.waiting.remove(&due.0);
                        return due;
                    }
                }
            }
            let _elapsed = tokio::time::timeout(wait, self.added.notified()).await;
        }
    }

    fn add(&self, to: &mut Schedule, caller: &Arc<Caller>, name: &TableName, since: Monotonic) {
        if to.waiting.len() < WAITING_MAX {
            let due = self.clock.now().after(self.delay).min(since.after(DELAY_MAX));
            to.waiting.insert(name.clone(), Waiting { caller: Arc::clone(caller), since, due });
            self.added.notify_one();
        }
    }

    fn schedule(&self) -> MutexGuard<'_, Schedule> {
        self.schedule.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
