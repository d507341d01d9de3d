//! Maintains the heat ledger: drains the shards' read samples, maps them to tables, partitions and
//! columns, and writes checkpoints. Heat is counted here and not in the shards, because the lookups
//! miss the CPU caches. The ledger is locked only on blocking threads, and the serving path never
//! waits for it.
//!
//! `heat/report` and `heat/residency` produce reports, `heat/file` saves heat across restarts, and
//! `heat/publish` shares it with other nodes. `prefetch` acts on it. `heat/activity` tells the catalog
//! watchers which tables are in use.

mod activity;
mod file;
mod publish;
mod report;
mod residency;
mod traffic;

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};
use std::time::Duration;

use nilas_base::{Clock, HashMap, Monotonic, UnixMillis};
use nilas_iceberg::heat::{Counted, Ledger, LedgerUsage, Tally};
use nilas_iceberg::mapper::{FileFact, Mapper};
use nilas_iceberg::metadata::TableMetadata;
use nilas_service::settings::HeatSettings;
use tokio::sync::Semaphore;

pub use publish::PublishError;
pub use report::{HeatRow, TableHeat};

use nilas_cache::object::identity::ObjectName;
use nilas_cache::telemetry::heat_sample::{HeatSample, HeatSamples, OriginUse};

use super::catalog::Catalogs;
use super::footers::{Footers, Keep, ParquetFile};
use super::index::Latest;
use super::read::blocking;
use super::reader::Reader;
use super::registry::{Registry, TableId};
use activity::Activity;
use traffic::{Flow, Traffic};

/// How often the shards' samples are drained.
const DRAIN_INTERVAL: Duration = Duration::from_millis(100);
/// How long samples of a Parquet file wait for its footer. After that they count for the file as a whole.
const FOOTER_WAIT_MAX: Duration = Duration::from_secs(5);
/// Limits on the samples that wait for a footer, and on their files.
const DEFERRED_SAMPLES_MAX: usize = 16 << 10;
const DEFERRED_FILES_MAX: usize = 256;

/// The heat keeper's counters.
#[derive(Clone, Copy, Debug, Default)]
pub struct HeatCounts {
    /// Samples that were taken from the shards.
    pub samples: u64,
    /// Samples that were dropped because their queue was full.
    pub dropped: u64,
    /// The ledger's current size.
    pub usage: LedgerUsage,
    pub checkpoints: u64,
    /// Checkpoints that could not be written or read.
    pub checkpoint_failures: u64,
}

/// The dependencies of a [`HeatKeeper`].
pub(super) struct KeeperParts {
    pub(super) settings: HeatSettings,
    pub(super) samples: HeatSamples,
    pub(super) registry: Registry,
    pub(super) latest: Latest,
    pub(super) reader: Arc<Reader>,
    pub(super) footers: Footers,
    /// Whether footers that the index lacks are read.
    pub(super) reads_footers: bool,
    pub(super) clock: Clock,
}

/// Owns and updates the heat ledger.
pub struct HeatKeeper {
    parts: KeeperParts,
    heat_state: Mutex<HeatState>,
    counts: Mutex<HeatCounts>,
    has_deferred: AtomicBool,
    /// Held while the checkpoint's file is written.
    writing: Mutex<()>,
    footer_reads: Arc<Semaphore>,
    /// Allows one report or publication at a time, because each puts load on the shards or the origin.
    order_turn: tokio::sync::Mutex<()>,
}

struct HeatState {
    ledger: Ledger,
    traffic: Traffic,
    activity: Activity,
    /// Misses and fetches that wait for their file's footer, each until a deadline.
    deferred_traffic: Vec<(HeatSample, OriginUse, Monotonic)>,
    is_restored: bool,
    /// The latest read in the checkpoint.
    last_read_before_start: Option<UnixMillis>,
    /// Whether the ledger has changed since the last checkpoint.
    is_dirty: bool,
    /// Table IDs by display name. Rebuilt at most once for each index; `named_for` is the last such index.
    tables: HashMap<String, TableId>,
    named_for: Weak<Mapper>,
    deferred: Vec<HeatSample>,
    /// The files of the deferred samples, each with the deadline for its footer.
    awaited: HashMap<Arc<ObjectName>, Monotonic>,
    /// The awaited files whose footer reads have not started yet.
    unread: Vec<ParquetFile>,
}

impl HeatKeeper {
    pub(super) fn new(parts: KeeperParts) -> Arc<HeatKeeper> {
        let HeatSettings { half_life, memory_bytes, .. } = parts.settings;
        let heat_state = HeatState {
            ledger: Ledger::new(half_life, usize::try_from(memory_bytes).unwrap_or(usize::MAX)),
            traffic: Traffic::default(),
            activity: Activity::new(parts.registry.clone(), parts.reader.places().clone()),
            deferred_traffic: Vec::new(),
            is_restored: false,
            last_read_before_start: None,
            is_dirty: false,
            tables: HashMap::default(),
            named_for: Weak::new(),
            deferred: Vec::new(),
            awaited: HashMap::default(),
            unread: Vec::new(),
        };
        Arc::new(HeatKeeper {
            parts,
            heat_state: Mutex::new(heat_state),
            counts: Mutex::default(),
            has_deferred: AtomicBool::new(true),
            writing: Mutex::default(),
            footer_reads: Arc::new(Semaphore::new(DEFERRED_FILES_MAX)),
            order_turn: tokio::sync::Mutex::default(),
        })
    }

    pub fn settings(&self) -> &HeatSettings {
        &self.parts.settings
    }

    pub fn counts(&self) -> HeatCounts {
        HeatCounts { dropped: self.parts.samples.dropped(), ..*lock(&self.counts) }
    }

    /// Drains samples until the node stops.
    pub(super) async fn run(self: Arc<Self>, catalogs: Catalogs) {
        let keeper = Arc::clone(&self);
        blocking(move || lock(&keeper.heat_state).activity.catalogs = catalogs).await;
        loop {
            if !self.parts.samples.is_empty() || self.has_deferred.load(Ordering::Relaxed) {
                let keeper = Arc::clone(&self);
                let unread =
                    blocking(move || std::mem::take(&mut keeper.lock_state().unread)).await;
                unread.into_iter().for_each(|file| self.learn_footer(file));
            }
            tokio::time::sleep(DRAIN_INTERVAL).await;
        }
    }

    /// Reads the ledger, after applying the pending samples. Blocks.
    pub(super) fn look<T>(&self, look: impl FnOnce(&Ledger, UnixMillis) -> T) -> T {
        look(&self.lock_state().ledger, self.parts.clock.wall())
    }

    /// Modifies the ledger, after applying the pending samples. Blocks.
    pub(super) fn change<T>(&self, change: impl FnOnce(&mut Ledger, UnixMillis) -> T) -> T {
        let mut heat_state = self.lock_state();
        heat_state.is_dirty = true;
        let changed = change(&mut heat_state.ledger, self.parts.clock.wall());
        lock(&self.counts).usage = heat_state.ledger.usage();
        changed
    }

    /// The time of the last read that was saved before the node started. Blocks.
    pub(super) fn last_read_before_start(&self) -> Option<UnixMillis> {
        self.lock_state().last_read_before_start
    }

    /// The bytes of a table's rows that clients have been sent. Blocks.
    pub(super) fn served_bytes(&self, table: &str) -> f64 {
        self.lock_state().traffic.get(table, None).of(Flow::Served).total.bytes
    }

    /// Locks the state, restores the checkpoint on first use, and applies the pending samples.
    fn lock_state(&self) -> MutexGuard<'_, HeatState> {
        let mut heat_state = lock(&self.heat_state);
        if !std::mem::replace(&mut heat_state.is_restored, true) {
            self.restore(&mut heat_state.ledger);
            heat_state.last_read_before_start = heat_state.ledger.last_read();
        }
        let samples = self.drain(&mut heat_state);
        self.drain_origin_samples(&mut heat_state);
        let has_deferred =
            !heat_state.deferred.is_empty() || !heat_state.deferred_traffic.is_empty();
        self.has_deferred.store(has_deferred, Ordering::Relaxed);
        let mut counts = lock(&self.counts);
        counts.samples += samples;
        counts.usage = heat_state.ledger.usage();
        heat_state
    }

    /// Adds the pending samples to the ledger. Returns how many were newly taken from the shards.
    fn drain(&self, heat_state: &mut HeatState) -> u64 {
        let (index, now) = (self.parts.latest.get(), self.parts.clock.now());
        let (mut tally, mut taken) = (Tally::new(&index), 0);
        let new = self.parts.samples.drain().inspect(|_| taken += 1);
        for (name, range) in std::mem::take(&mut heat_state.deferred).into_iter().chain(new) {
            match tally.count(&name.bucket, &name.key, range) {
                Counted::Yes => {}
                Counted::NoData => heat_state.activity.note_other(&index, &name, now),
                Counted::LacksFooter(fact) => {
                    match self.await_footer(heat_state, &index, (&name, fact), now) {
                        Some(until) if now < until => heat_state.deferred.push((name, range)),
                        _ => tally.count_whole(fact, range),
                    }
                }
            }
        }
        heat_state.awaited.retain(|_, until| now < *until);
        let wall = self.parts.clock.wall();
        for (table, partition, heat) in tally.sums() {
            if let Some(metadata) = self.metadata(heat_state, &index, table) {
                heat_state.ledger.add(metadata.identity(), partition, heat, wall);
                heat_state.traffic.add(metadata.identity(), partition, Flow::Served, heat);
                heat_state.activity.note_rows(&heat_state.tables[table], heat.total.requests);
                heat_state.is_dirty = true;
            }
        }
        heat_state.activity.report(wall);
        taken
    }

    /// Counts the pending misses and fetches. They wait for a footer as read samples do, but never trigger a footer
    /// read.
    fn drain_origin_samples(&self, heat_state: &mut HeatState) {
        let (index, now) = (self.parts.latest.get(), self.parts.clock.now());
        let (mut missed, mut fetched) = (Tally::new(&index), Tally::new(&index));
        let deadline = if self.parts.reads_footers { now.after(FOOTER_WAIT_MAX) } else { now };
        let new = self.parts.samples.drain_origin().map(|(sample, kind)| (sample, kind, deadline));
        let deferred = std::mem::take(&mut heat_state.deferred_traffic);
        for ((name, range), kind, deadline) in deferred.into_iter().chain(new) {
            let (bucket, key) = (&*name.bucket, &*name.key);
            let Some(fact) = index.file(bucket.as_bytes(), key.as_bytes()) else { continue };
            let (counted, tally) = match kind {
                OriginUse::Missed => (missed.count(bucket, key, range), &mut missed),
                _ => (fetched.count_bytes((bucket, key), fact, range), &mut fetched),
            };
            let may_wait =
                now < deadline && heat_state.deferred_traffic.len() < DEFERRED_SAMPLES_MAX;
            match counted {
                Counted::LacksFooter(_) if may_wait => {
                    heat_state.deferred_traffic.push(((name, range), kind, deadline));
                }
                Counted::LacksFooter(_) => tally.count_whole(fact, range),
                Counted::Yes | Counted::NoData => {}
            }
        }
        for (flow, tally) in [(Flow::Missed, &missed), (Flow::Fetched, &fetched)] {
            for (table, partition, bytes) in tally.sums() {
                if let Some(metadata) = self.metadata(heat_state, &index, table) {
                    heat_state.traffic.add(metadata.identity(), partition, flow, bytes);
                }
            }
        }
    }

    /// Returns until when a sample may wait for its file's footer, or `None` if it cannot be deferred.
    fn await_footer(
        &self,
        heat_state: &mut HeatState,
        index: &Arc<Mapper>,
        (name, fact): (&Arc<ObjectName>, FileFact),
        now: Monotonic,
    ) -> Option<Monotonic> {
        if !self.parts.reads_footers || heat_state.deferred.len() >= DEFERRED_SAMPLES_MAX {
            return None;
        }
        if !heat_state.awaited.contains_key(name) && heat_state.awaited.len() < DEFERRED_FILES_MAX {
            let names =
                self.metadata(heat_state, index, index.table(fact.table)?.0)?.name_mapping();
            let location = format!("s3://{}/{}", name.bucket, name.key).into();
            heat_state.unread.push(ParquetFile { location, bytes: fact.file.bytes, names });
            heat_state.awaited.insert(Arc::clone(name), now.after(FOOTER_WAIT_MAX));
        }
        heat_state.awaited.get(name).copied()
    }

    /// Loads a footer for the next index. The client has just read it, so it is usually cached.
    fn learn_footer(&self, file: ParquetFile) {
        let Ok(place) = Arc::clone(&self.footer_reads).try_acquire_owned() else { return };
        let (footers, registry) = (self.parts.footers.clone(), self.parts.registry.clone());
        tokio::spawn(async move {
            if footers.read(&file, Keep::AsItIs).await.is_ok_and(|tail| tail.footer.is_ok()) {
                registry.tell_changed();
            }
            drop(place);
        });
    }

    /// The metadata of the table that an index calls `name`.
    fn metadata(
        &self,
        heat_state: &mut HeatState,
        index: &Arc<Mapper>,
        name: &str,
    ) -> Option<Arc<TableMetadata>> {
        let registry = self.parts.registry.tables();
        if !heat_state.tables.contains_key(name)
            && heat_state.named_for.as_ptr() != Arc::as_ptr(index)
        {
            heat_state.tables = registry.keys().map(|id| (id.to_string(), id.clone())).collect();
            heat_state.named_for = Arc::downgrade(index);
        }
        Some(Arc::clone(registry.get(heat_state.tables.get(name)?)?.state.as_ref()?.metadata()))
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
