//! The warmer caches the metadata that engines plan with, at startup and after each commit. It
//! warms the current snapshots of all tables before any history, and stops at the metadata store's
//! budget. It reads as a client would, within the limits of `reader`.

mod audit;
mod item;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::time::Duration;

use nilas_base::{Clock, HashMap, Monotonic, doubled};
use nilas_iceberg::change::{Change, is_another_table};
use nilas_iceberg::state::{TableState, Tier};
use tokio::task::JoinSet;

use super::footers::Footers;
use super::jobs::Jobs;
use super::plan::{self, Item, Plan};
use super::prefetch::{Followed, Prefetcher};
use super::read::{blocking, ended_in};
use super::reader::ReadTrouble;
use super::registry::{Generation, RegisteredTable, Registry, TableId, Warmth};
use super::repairs::RepairWatcher;
use audit::Audit;
use item::{Failed, Failure, note, warm_one};

/// The first and the longest wait of the exponential backoff between retries.
const RETRY_WAIT: Duration = Duration::from_secs(5);
const RETRY_WAIT_MAX: Duration = Duration::from_secs(300);
/// The minimum wait per missing or damaged file, which limits their retries to ten origin requests a second.
const RETRY_WAIT_PER_FAULT: Duration = Duration::from_millis(100);
/// The reads in flight for one table, unless the reader's limit is higher.
const READS_BEGUN_MIN: usize = 64;

/// The number of a table's hottest partitions whose footers are warmed first.
const HOT_PARTITIONS_MAX: usize = 4096;
/// After this many consecutive transient failures, the rest of the table waits for the retry.
const LATER_IN_A_ROW_MAX: u32 = 16;
/// Tables that are warmed per scan of the registry. One scan per table would make a large catalog's startup quadratic.
const BATCH_TABLES_MAX: usize = 256;

/// The warmer's state for one table.
#[derive(Default)]
struct WarmedTable {
    generation: Generation,
    state: Option<Arc<TableState>>,
    /// The size of each cached item, by hash.
    cached: HashMap<u64, u64>,
    /// The total size of the cached items and unusable footers, as of the last fetch.
    cached_bytes: u64,
    /// The budget that the plan leaves for page indexes.
    spare_bytes: Arc<AtomicU64>,
    /// The planned items of older snapshots that have not been read yet.
    rest: Vec<Item>,
    /// The time of the next retry, and the number of retries so far.
    retry_at: Option<Monotonic>,
    retries: u32,
    /// What has failed in the current pass over the table.
    failed: Failed,
    /// The progress of a retry. It is shown when it is complete, so that faults do not disappear meanwhile.
    draft: Option<Warmth>,
    /// Whether the cache has evicted metadata since this table was last audited.
    needs_audit: bool,
    /// The prefetches and demotions that the table's commits have started.
    followed: Followed,
}

impl WarmedTable {
    /// Schedules another pass if that may succeed; each waits longer than the one before.
    fn plan_retry(&mut self, now: Monotonic) {
        let wait = doubled(RETRY_WAIT, self.retries, RETRY_WAIT_MAX);
        self.retry_at = match self.failed {
            Failed { has_temporary: true, .. } | Failed { has_evicted: true, .. } => {
                Some(now.after(wait))
            }
            Failed { repairable: 0, .. } => None,
            Failed { repairable, .. } => {
                Some(now.after(wait.max(RETRY_WAIT_PER_FAULT * repairable)))
            }
        };
    }
}

pub(super) struct Warmer {
    pub(super) registry: Registry,
    pub(super) footers: Footers,
    pub(super) prefetcher: Prefetcher,
    pub(super) jobs: Jobs,
    /// The bytes of the metadata store that warming may fill.
    pub(super) room_bytes: u64,
    /// Whether warming is enabled.
    pub(super) is_on: bool,
    /// Whether the page indexes of Parquet files are warmed too.
    pub(super) page_indexes: bool,
    pub(super) clock: Clock,
}

impl Warmer {
    /// Warms tables until the node stops.
    pub(super) async fn run(self) {
        let (registry, footers, clock) =
            (self.registry.clone(), self.footers.clone(), self.clock.clone());
        tokio::spawn(
            RepairWatcher { registry, footers, checks_manifests: self.is_on, clock }.run(),
        );
        let mut warmed: BTreeMap<TableId, WarmedTable> = BTreeMap::new();
        let mut audit = Audit::new(self.clock.now());
        loop {
            while self.warm_batch(&mut warmed).await {}
            let history = warmed.iter_mut().find(|(_, it)| !it.rest.is_empty());
            if let Some((id, one)) = history {
                self.warm_history(id, one).await;
                continue;
            }
            if self.audit_next(&mut audit, &mut warmed).await {
                continue;
            }
            let audit_at = (!warmed.is_empty()).then_some(audit.due_at);
            let retry_at = warmed.values().filter_map(|it| it.retry_at).chain(audit_at).min();
            let retry = async {
                match retry_at {
                    Some(at) => tokio::time::sleep(at.since(self.clock.now())).await,
                    None => std::future::pending().await,
                }
            };
            tokio::select! {
                () = self.registry.indexed() => {}
                () = retry => {}
            }
        }
    }

    /// Warms some of the tables that are due; false if none is.
    async fn warm_batch(&self, warmed: &mut BTreeMap<TableId, WarmedTable>) -> bool {
        let due = self.due(warmed);
        let mut used_bytes: u64 = warmed.values().map(|it| it.cached_bytes).sum();
        for id in &due {
            // The table may have changed or been removed while earlier ones were warmed.
            let Some(state) = self.registry.with(id, |table| indexed_state(table)).flatten() else {
                continue;
            };
            let own = warmed.entry(id.clone()).or_default();
            used_bytes -= own.cached_bytes;
            self.warm_current(own, id, state, self.room_bytes.saturating_sub(used_bytes)).await;
            used_bytes += own.cached_bytes;
        }
        !due.is_empty()
    }

    /// Returns the next indexed tables that have a new state, were purged, or are due for a retry.
    fn due(&self, warmed: &mut BTreeMap<TableId, WarmedTable>) -> Vec<TableId> {
        if !self.is_on {
            return Vec::new();
        }
        let tables = self.registry.tables();
        for (id, gone) in warmed.extract_if(.., |id, _| !tables.contains_key(id)) {
            self.prefetcher.retire(&id, gone.followed);
        }
        let now = self.clock.now();
        let new = tables.iter().filter(|(id, table)| {
            let is_known = table.warmth.generation == table.generation
                && warmed.get(id).is_some_and(|it| {
                    it.generation == table.generation && it.retry_at.is_none_or(|at| at > now)
                });
            !is_known && indexed_state(table).is_some()
        });
        new.take(BATCH_TABLES_MAX).map(|(id, _)| id.clone()).collect()
    }

    /// Reads what a state's current snapshot, branches and tags need.
    async fn warm_current(
        &self,
        own: &mut WarmedTable,
        id: &TableId,
        (generation, state): (Generation, Arc<TableState>),
        room_bytes: u64,
    ) {
        let is_purged = self.registry.with(id, |it| it.warmth.generation == 0).unwrap_or(false);
        let old = own.state.replace(Arc::clone(&state));
        let is_void = is_purged || old.as_ref().is_some_and(|old| has_other_footers(old, &state));
        let cached = if is_void { HashMap::default() } else { std::mem::take(&mut own.cached) };
        let (plan, mut cached) = self.plan((old, Arc::clone(&state)), room_bytes, cached).await;
        let Plan { items, planned, left_out } = plan;
        let planned_bytes: u64 = planned.values().sum();
        own.spare_bytes = Arc::new(AtomicU64::new(match self.page_indexes {
            true => room_bytes.saturating_sub(planned_bytes),
            false => 0,
        }));
        cached.retain(|hash, _| planned.contains_key(hash));
        let warmth = Warmth {
            generation,
            planned: planned.len() as u64,
            planned_bytes,
            done: cached.len() as u64,
            done_bytes: cached.values().sum(),
            left_out,
            ..Warmth::default()
        };
        let is_retry = own.generation == generation && !is_purged;
        (own.generation, own.cached, own.failed) = (generation, cached, Failed::default());
        if is_retry {
            (own.retries, own.draft) = (own.retries.saturating_add(1), Some(warmth));
        } else {
            (own.retries, own.draft) = (0, None);
            self.registry.with(id, |table| table.warmth = warmth);
        }
        let (current, rest) = items.into_iter().partition(|item| item.tier != Tier::History);
        own.rest = rest;
        self.fetch(id, own, current).await;
        self.prefetcher.follow(id, &mut own.followed, state).await;
        let is_warm = !own.failed.has_temporary;
        self.update(id, own, |warmth| warmth.is_warm = is_warm);
        self.end_phase(id, own);
        self.registry.tell_changed();
        if !is_retry {
            self.jobs.begin_rules(id);
        }
    }

    /// Changes the progress of the current pass.
    fn update(&self, id: &TableId, own: &mut WarmedTable, change: impl FnOnce(&mut Warmth)) {
        if let Some(draft) = &mut own.draft {
            return change(draft);
        }
        self.registry.with(id, |table| {
            // Skip the update if a purge has reset the progress in the meantime.
            if table.warmth.generation == own.generation {
                change(&mut table.warmth);
            }
        });
    }

    /// Updates the progress and schedules a retry. Called after the current snapshots, and again after history.
    fn end_phase(&self, id: &TableId, own: &mut WarmedTable) {
        let is_last = own.rest.is_empty();
        let is_over = is_last && !own.failed.has_temporary;
        self.update(id, own, |warmth| warmth.is_over = is_over);
        // A table that is still shown as warming need not wait for its history.
        let is_warming = self.registry.with(id, |table| !table.warmth.is_warm).unwrap_or(false);
        if let Some(draft) = own.draft.take_if(|_| is_last || is_warming) {
            self.update(id, own, |warmth| {
                *warmth =
                    Warmth { origin_bytes: warmth.origin_bytes + draft.origin_bytes, ..draft };
            });
        }
        own.plan_retry(self.clock.now());
    }

    /// Plans a state's metadata on a blocking thread, and returns the map of cached items with the plan.
    async fn plan(
        &self,
        (old, state): (Option<Arc<TableState>>, Arc<TableState>),
        room_bytes: u64,
        cached: HashMap<u64, u64>,
    ) -> (Plan, HashMap<u64, u64>) {
        let heat = Arc::clone(&self.prefetcher.heat);
        blocking(move || {
            // On a retry, the state has not changed.
            let old = old.filter(|old| !Arc::ptr_eq(old, &state));
            let change = old.as_ref().map(|old| Change::between(old, &state));
            let table = state.metadata().identity();
            let hottest = heat.look(|ledger, now| ledger.hottest(table, HOT_PARTITIONS_MAX, now));
            let hottest: Vec<&str> = hottest.iter().map(|(name, _)| &**name).collect();
            (plan::metadata(&state, change.as_ref(), &hottest, room_bytes, &cached), cached)
        })
        .await
    }

    async fn warm_history(&self, id: &TableId, own: &mut WarmedTable) {
        let rest = std::mem::take(&mut own.rest);
        self.fetch(id, own, rest).await;
        self.end_phase(id, own);
    }

    /// Reads the items, and records the result of each.
    async fn fetch(&self, id: &TableId, own: &mut WarmedTable, items: Vec<Item>) {
        let names = own.state.as_ref().and_then(|state| state.metadata().name_mapping());
        let mut reads = JoinSet::new();
        let mut items = items.into_iter();
        let (mut later_in_a_row, mut fetched) = (0, Vec::new());
        let begun_max = READS_BEGUN_MIN.max(self.footers.reader.requests_max());
        loop {
            while reads.len() < begun_max
                && later_in_a_row < LATER_IN_A_ROW_MAX
                && let Some(item) = items.next()
            {
                let (footers, names) = (self.footers.clone(), names.clone());
                reads.spawn(warm_one(footers, names, item, Arc::clone(&own.spare_bytes)));
            }
            let Some(ended) = reads.join_next().await else { break };
            let (item, ended) = match ended {
                Ok(ended) => ended,
                Err(error) => ended_in(error).await,
            };
            let is_later = matches!(ended, Err(Failure::Read(ReadTrouble::Later(_))));
            later_in_a_row = if is_later { later_in_a_row + 1 } else { 0 };
            match &ended {
                Ok(_) => drop(own.cached.insert(item.hash, item.bytes)),
                Err(failure) => own.failed.add(&item, failure),
            }
            self.update(id, own, |warmth| note(warmth, &item, ended));
            fetched.push(item);
        }
        self.forget_evicted(id, own, &fetched).await;
        own.cached_bytes = own.cached.values().sum::<u64>() + own.failed.cached_bytes;
    }
}

/// Whether the footers that were parsed for one state may mean something else in the next.
fn has_other_footers(old: &TableState, new: &TableState) -> bool {
    let (old, new, mapping) = (old.metadata(), new.metadata(), "schema.name-mapping.default");
    is_another_table(old, new) || old.property(mapping) != new.property(mapping)
}

/// A table's latest state, if it has been published to the shards.
fn indexed_state(table: &RegisteredTable) -> Option<(Generation, Arc<TableState>)> {
    (table.indexed == table.generation).then_some((table.generation, table.state.clone()?))
}
