//! The warmer: after each commit, and at the start, it has read what engines plan with, so that they find
//! it at hand. Current snapshots of all tables come first, history after; it stops at the store's budget.
//! What it reads it reads as a client would, within the bounds of `reader`.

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

/// How long the warmer rests before it tries again what could not be had; doubled each time, up to the longest.
const RETRY_WAIT: Duration = Duration::from_secs(5);
const RETRY_WAIT_MAX: Duration = Duration::from_secs(300);
/// The least wait for each missing or damaged file, so that many of them cost the origin ten requests a second.
const RETRY_WAIT_PER_FAULT: Duration = Duration::from_millis(100);
/// Reads that are begun and not ended, for one table, unless the reader runs more than that.
const READS_BEGUN_MIN: usize = 64;

/// Partitions of a table whose footers come first for their heat.
const HOT_PARTITIONS_MAX: usize = 4096;
/// Reads in a row that may be had later: then the rest of the table is not tried before that.
const LATER_IN_A_ROW_MAX: u32 = 16;
/// Tables that are warmed after one scan of the shelf. A scan for each would make a large catalog's start quadratic.
const BATCH_TABLES_MAX: usize = 256;

/// What the warmer knows of a table.
#[derive(Default)]
struct Kept {
    generation: Generation,
    state: Option<Arc<TableState>>,
    /// What is at hand, by hash, with what it takes.
    at_hand: HashMap<u64, u64>,
    /// All of it together with the unusable footers, as the last fetch left it.
    at_hand_bytes: u64,
    /// Room for page indexes beside what is planned.
    spare_bytes: Arc<AtomicU64>,
    /// What of the plan is left for history.
    rest: Vec<Item>,
    /// When it is tried again, and how often it was.
    retry_at: Option<Monotonic>,
    retries: u32,
    /// What has failed in the current pass over the table.
    failed: Failed,
    /// The progress of a retry. It is shown when it is complete, so that faults do not disappear meanwhile.
    draft: Option<Warmth>,
    /// Whether metadata has been evicted since `at_hand` was last checked.
    needs_audit: bool,
    /// What its commits have set going.
    followed: Followed,
}

impl Kept {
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

/// Warms tables.
pub(super) struct Warmer {
    pub(super) shelf: Registry,
    pub(super) footers: Footers,
    pub(super) prefetcher: Prefetcher,
    pub(super) jobs: Jobs,
    /// What of the metadata store may be used.
    pub(super) room_bytes: u64,
    /// Whether anything is fetched.
    pub(super) is_on: bool,
    /// Whether the page indexes of Parquet files are.
    pub(super) page_indexes: bool,
    pub(super) clock: Clock,
}

impl Warmer {
    /// Warms whatever there is to warm, again and again.
    pub(super) async fn run(self) {
        let (shelf, footers, clock) =
            (self.shelf.clone(), self.footers.clone(), self.clock.clone());
        tokio::spawn(RepairWatcher { shelf, footers, checks_manifests: self.is_on, clock }.run());
        let mut kept: BTreeMap<TableId, Kept> = BTreeMap::new();
        let mut audit = Audit::new(self.clock.now());
        loop {
            while self.warm_batch(&mut kept).await {}
            let history = kept.iter_mut().find(|(_, it)| !it.rest.is_empty());
            if let Some((id, one)) = history {
                self.warm_history(id, one).await;
                continue;
            }
            if self.audit_next(&mut audit, &mut kept).await {
                continue;
            }
            let audit_at = (!kept.is_empty()).then_some(audit.due_at);
            let retry_at = kept.values().filter_map(|it| it.retry_at).chain(audit_at).min();
            let retry = async {
                match retry_at {
                    Some(at) => tokio::time::sleep(at.since(self.clock.now())).await,
                    None => std::future::pending().await,
                }
            };
            tokio::select! {
                () = self.shelf.indexed() => {}
                () = retry => {}
            }
        }
    }

    /// Warms some of the tables that are due; false if none is.
    async fn warm_batch(&self, kept: &mut BTreeMap<TableId, Kept>) -> bool {
        let due = self.due(kept);
        let mut used_bytes: u64 = kept.values().map(|it| it.at_hand_bytes).sum();
        for id in &due {
            // It may have changed or gone while those before it were warmed.
            let Some(state) = self.shelf.with(id, |table| indexed_state(table)).flatten() else {
                continue;
            };
            let own = kept.entry(id.clone()).or_default();
            used_bytes -= own.at_hand_bytes;
            self.warm_current(own, id, state, self.room_bytes.saturating_sub(used_bytes)).await;
            used_bytes += own.at_hand_bytes;
        }
        !due.is_empty()
    }

    /// The next tables whose state the shards know and the warmer does not.
    fn due(&self, kept: &mut BTreeMap<TableId, Kept>) -> Vec<TableId> {
        if !self.is_on {
            return Vec::new();
        }
        let tables = self.shelf.tables();
        kept.retain(|id, _| tables.contains_key(id));
        let now = self.clock.now();
        let new = tables.iter().filter(|(id, table)| {
            let is_known = table.warmth.generation == table.generation
                && kept.get(id).is_some_and(|it| {
                    it.generation == table.generation && it.retry_at.is_none_or(|at| at > now)
                });
            !is_known && indexed_state(table).is_some()
        });
        new.take(BATCH_TABLES_MAX).map(|(id, _)| id.clone()).collect()
    }

    /// Reads what a state's current snapshot, branches and tags need.
    async fn warm_current(
        &self,
        own: &mut Kept,
        id: &TableId,
        (generation, state): (Generation, Arc<TableState>),
        room_bytes: u64,
    ) {
        let is_purged = self.shelf.with(id, |it| it.warmth.generation == 0).unwrap_or(false);
        let old = own.state.replace(Arc::clone(&state));
        let is_void = is_purged || old.as_ref().is_some_and(|old| has_other_footers(old, &state));
        let at_hand = if is_void { HashMap::default() } else { std::mem::take(&mut own.at_hand) };
        let (plan, mut at_hand) = self.plan((old, Arc::clone(&state)), room_bytes, at_hand).await;
        let Plan { items, kept: planned, left_out } = plan;
        let planned_bytes: u64 = planned.values().sum();
        own.spare_bytes = Arc::new(AtomicU64::new(match self.page_indexes {
            true => room_bytes.saturating_sub(planned_bytes),
            false => 0,
        }));
        at_hand.retain(|hash, _| planned.contains_key(hash));
        let warmth = Warmth {
            generation,
            planned: planned.len() as u64,
            planned_bytes,
            done: at_hand.len() as u64,
            done_bytes: at_hand.values().sum(),
            left_out,
            ..Warmth::default()
        };
        let is_retry = own.generation == generation && !is_purged;
        (own.generation, own.at_hand, own.failed) = (generation, at_hand, Failed::default());
        if is_retry {
            (own.retries, own.draft) = (own.retries.saturating_add(1), Some(warmth));
        } else {
            (own.retries, own.draft) = (0, None);
            self.shelf.with(id, |table| table.warmth = warmth);
        }
        let (current, rest) = items.into_iter().partition(|item| item.tier != Tier::History);
        own.rest = rest;
        self.fetch(id, own, current).await;
        self.prefetcher.follow(id, &mut own.followed, state).await;
        let is_warm = !own.failed.has_temporary;
        self.update(id, own, |warmth| warmth.is_warm = is_warm);
        self.end_phase(id, own);
        self.shelf.tell_changed();
        if !is_retry {
            self.jobs.begin_rules(id);
        }
    }

    /// Changes the progress of the current pass.
    fn update(&self, id: &TableId, own: &mut Kept, change: impl FnOnce(&mut Warmth)) {
        if let Some(draft) = &mut own.draft {
            return change(draft);
        }
        self.shelf.with(id, |table| {
            // A purge in between has said that nothing is at hand.
            if table.warmth.generation == own.generation {
                change(&mut table.warmth);
            }
        });
    }

    /// Follows the current snapshots, and again history.
    fn end_phase(&self, id: &TableId, own: &mut Kept) {
        let is_last = own.rest.is_empty();
        let is_over = is_last && !own.failed.has_temporary;
        self.update(id, own, |warmth| warmth.is_over = is_over);
        // A table that is still shown as warming need not wait for its history.
        let is_warming = self.shelf.with(id, |table| !table.warmth.is_warm).unwrap_or(false);
        if let Some(draft) = own.draft.take_if(|_| is_last || is_warming) {
            self.update(id, own, |warmth| {
                *warmth =
                    Warmth { origin_bytes: warmth.origin_bytes + draft.origin_bytes, ..draft };
            });
        }
        own.plan_retry(self.clock.now());
    }

    /// Plans a state's metadata, and gives `at_hand` back.
    async fn plan(
        &self,
        (old, state): (Option<Arc<TableState>>, Arc<TableState>),
        room_bytes: u64,
        at_hand: HashMap<u64, u64>,
    ) -> (Plan, HashMap<u64, u64>) {
        let heat = Arc::clone(&self.prefetcher.heat);
        blocking(move || {
            // One that is tried again has not changed.
            let old = old.filter(|old| !Arc::ptr_eq(old, &state));
            let change = old.as_ref().map(|old| Change::between(old, &state));
            let table = state.metadata().identity();
            let hottest = heat.look(|ledger, now| ledger.hottest(table, HOT_PARTITIONS_MAX, now));
            let hottest: Vec<&str> = hottest.iter().map(|(name, _)| &**name).collect();
            (plan::metadata(&state, change.as_ref(), &hottest, room_bytes, &at_hand), at_hand)
        })
        .await
    }

    async fn warm_history(&self, id: &TableId, own: &mut Kept) {
        let rest = std::mem::take(&mut own.rest);
        self.fetch(id, own, rest).await;
        self.end_phase(id, own);
    }

    /// Reads some items, and notes what came of each.
    async fn fetch(&self, id: &TableId, own: &mut Kept, items: Vec<Item>) {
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
                Ok(_) => drop(own.at_hand.insert(item.hash, item.bytes)),
                Err(failure) => own.failed.add(&item, failure),
            }
            self.update(id, own, |warmth| note(warmth, &item, ended));
            fetched.push(item);
        }
        self.forget_evicted(id, own, &fetched).await;
        own.at_hand_bytes = own.at_hand.values().sum::<u64>() + own.failed.cached_bytes;
    }
}

/// Whether the footers that were parsed for one state may mean something else in the next.
fn has_other_footers(old: &TableState, new: &TableState) -> bool {
    let (old, new, mapping) = (old.metadata(), new.metadata(), "schema.name-mapping.default");
    is_another_table(old, new) || old.property(mapping) != new.property(mapping)
}

/// A table's latest state, if the shards know it.
fn indexed_state(table: &RegisteredTable) -> Option<(Generation, Arc<TableState>)> {
    (table.indexed == table.generation).then_some((table.generation, table.state.clone()?))
}
