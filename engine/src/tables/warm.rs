//! The warmer: after each commit, and at the start, it has read what engines plan with, so that they find
//! it at hand. Current snapshots of all tables come first, history after; it stops at the store's budget.
//! What it reads it reads as a client would, within the bounds of `reader`.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use nilas_base::{ByteRange, Clock, HashMap, Monotonic};
use nilas_iceberg::change::Change;
use nilas_iceberg::footer::{self, NameMapping};
use nilas_iceberg::state::{TableState, Tier};
use tokio::task::JoinSet;

use super::footers::{Footers, Keep, ParquetFile};
use super::jobs::Jobs;
use super::plan::{self, Item, Plan};
use super::prefetch::{Followed, Prefetcher};
use super::read::{blocking, ended_in};
use super::reader::{Extent, Piece, ReadTrouble};
use super::shelf::{FAILURES_SHOWN_MAX, Generation, Shelf, Shelved, TableId, Warmth};
use crate::source::doubled;

/// How long the warmer rests before it tries again what could not be had; doubled each time, up to the longest.
const RETRY_WAIT: Duration = Duration::from_secs(5);
const RETRY_WAIT_MAX: Duration = Duration::from_secs(300);
/// Reads that are begun and not ended, for one table; how many run is the reader's to say.
const READS_BEGUN_MAX: usize = 64;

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
    /// All of it together, as the last fetch left it.
    at_hand_bytes: u64,
    /// Room for page indexes beside what is planned.
    spare_bytes: Arc<AtomicU64>,
    /// What of the plan is left for history.
    rest: Vec<Item>,
    /// When it is tried again, and how often it was.
    retry_at: Option<Monotonic>,
    retries: u32,
    /// What its commits have set going.
    followed: Followed,
}

/// Warms tables.
pub(super) struct Warmer {
    pub(super) shelf: Shelf,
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
        let mut kept: BTreeMap<TableId, Kept> = BTreeMap::new();
        loop {
            while self.warm_batch(&mut kept).await {}
            let history = kept.iter_mut().find(|(_, it)| !it.rest.is_empty());
            if let Some((id, one)) = history {
                let id = id.clone();
                let is_done = self.warm_history(&id, one).await;
                self.plan_retry(&mut kept, &id, is_done);
                continue;
            }
            let retry_at = kept.values().filter_map(|it| it.retry_at).min();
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

    /// Has a table tried again of which something may be had later; each time it waits longer.
    fn plan_retry(&self, kept: &mut BTreeMap<TableId, Kept>, id: &TableId, is_done: bool) {
        let Some(own) = kept.get_mut(id) else { return };
        if is_done {
            (own.retry_at, own.retries) = (None, 0);
            return;
        }
        let wait = doubled(RETRY_WAIT, own.retries, RETRY_WAIT_MAX);
        own.retries += 1;
        own.retry_at = Some(self.clock.now().after(wait));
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
            let is_done =
                self.warm_current(own, id, state, self.room_bytes.saturating_sub(used_bytes)).await;
            used_bytes += own.at_hand_bytes;
            self.plan_retry(kept, id, is_done);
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

    /// Reads what a state's current snapshot, branches and tags need; false where some may be had later.
    async fn warm_current(
        &self,
        own: &mut Kept,
        id: &TableId,
        (generation, state): (Generation, Arc<TableState>),
        room_bytes: u64,
    ) -> bool {
        let is_purged = self.shelf.with(id, |it| it.warmth.generation == 0).unwrap_or(false);
        let at_hand = if is_purged { HashMap::default() } else { std::mem::take(&mut own.at_hand) };
        let old = own.state.replace(Arc::clone(&state));
        let (plan, mut at_hand) = self.plan((old, Arc::clone(&state)), room_bytes, at_hand).await;
        let Plan { items, kept: planned, left_out } = plan;
        let planned_bytes: u64 = planned.values().sum();
        own.spare_bytes = Arc::new(AtomicU64::new(match self.page_indexes {
            true => room_bytes.saturating_sub(planned_bytes),
            false => 0,
        }));
        at_hand.retain(|hash, _| planned.contains_key(hash));
        self.shelf.with(id, |table| {
            table.warmth = Warmth {
                generation,
                planned: planned.len() as u64,
                planned_bytes,
                done: at_hand.len() as u64,
                done_bytes: at_hand.values().sum(),
                left_out,
                ..Warmth::default()
            };
        });
        let is_new = own.generation != generation;
        if is_new {
            own.retries = 0;
        }
        own.generation = generation;
        own.at_hand = at_hand;
        let (current, rest) = items.into_iter().partition(|item| item.tier != Tier::History);
        own.rest = rest;
        let is_done = self.fetch(id, own, current).await;
        self.prefetcher.follow(id, &mut own.followed, state).await;
        let is_over = own.rest.is_empty();
        self.shelf.with(id, |table| {
            // A purge in between has said that nothing is at hand.
            if table.warmth.generation == generation {
                table.warmth.is_warm = is_done;
                table.warmth.is_over = is_done && is_over;
            }
        });
        self.shelf.tell_changed();
        if is_new || is_purged {
            self.jobs.begin_rules(id);
        }
        is_done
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

    async fn warm_history(&self, id: &TableId, own: &mut Kept) -> bool {
        let rest = std::mem::take(&mut own.rest);
        let is_done = self.fetch(id, own, rest).await;
        self.shelf.with(id, |table| table.warmth.is_over = is_done);
        is_done
    }

    /// Reads some items, and notes what came of each; false where some may be had later.
    async fn fetch(&self, id: &TableId, own: &mut Kept, items: Vec<Item>) -> bool {
        let names = own.state.as_ref().and_then(|state| state.metadata().name_mapping());
        let mut reads = JoinSet::new();
        let mut items = items.into_iter();
        let (mut is_done, mut later_in_a_row) = (true, 0);
        loop {
            while reads.len() < READS_BEGUN_MAX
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
            let is_later = matches!(ended, Err(ReadTrouble::Later(_)));
            is_done &= !is_later;
            later_in_a_row = if is_later { later_in_a_row + 1 } else { 0 };
            if ended.is_ok() {
                own.at_hand.insert(item.hash, item.bytes);
            }
            self.shelf.with(id, |table| note(&mut table.warmth, &item, ended));
        }
        own.at_hand_bytes = own.at_hand.values().sum();
        is_done
    }
}

/// A table's latest state, if the shards know it.
fn indexed_state(table: &Shelved) -> Option<(Generation, Arc<TableState>)> {
    (table.indexed == table.generation).then_some((table.generation, table.state.clone()?))
}

fn note(warmth: &mut Warmth, item: &Item, ended: Result<u64, ReadTrouble>) {
    match ended {
        Ok(origin_bytes) => {
            warmth.done += 1;
            warmth.done_bytes += item.bytes;
            warmth.origin_bytes += origin_bytes;
        }
        Err(trouble) => {
            warmth.failed += 1;
            if warmth.failures.len() < FAILURES_SHOWN_MAX {
                warmth.failures.push(format!("{}: {}", item.location, trouble.cause()));
            }
        }
    }
}

/// Reads one item; gives the bytes that the origin was asked for.
async fn warm_one(
    footers: Footers,
    names: Option<Arc<NameMapping>>,
    mut item: Item,
    spare_bytes: Arc<AtomicU64>,
) -> (Item, Result<u64, ReadTrouble>) {
    let read = match item.footer_of {
        Some(bytes) => {
            let file = ParquetFile { location: item.location.clone(), bytes, names };
            warm_footer(&footers, &file, &mut item, &spare_bytes).await
        }
        None => footers.reader.read(&item.location, item.piece).await.map(|it| it.origin_bytes()),
    };
    (item, read)
}

/// Reads a footer, and the page indexes before it as far as there is room for them.
async fn warm_footer(
    footers: &Footers,
    file: &ParquetFile,
    item: &mut Item,
    spare_bytes: &AtomicU64,
) -> Result<u64, ReadTrouble> {
    let (footer, mut origin_bytes) = footers.read(file, Keep::AsMetadata).await?;
    let Some(footer) = footer else { return Ok(origin_bytes) };
    let read_from = footer.start.min(file.bytes.saturating_sub(footer::WINDOW_BYTES));
    let indexes = footer.indexes_start().map(|start| ByteRange { start, end: read_from });
    if let Some(indexes) = indexes.filter(|it| it.start < it.end) {
        let bytes = plan::sectors(indexes.len());
        let take = |spare: u64| spare.checked_sub(bytes);
        if spare_bytes.fetch_update(Ordering::Relaxed, Ordering::Relaxed, take).is_ok() {
            let (extent, tail_start) = (Extent::Range(indexes), Some(indexes.start));
            let piece = Piece { extent, tail_start, gives_bytes: false };
            origin_bytes += footers.reader.read(&item.location, piece).await?.origin_bytes();
            item.bytes += bytes;
        }
    }
    Ok(origin_bytes)
}
