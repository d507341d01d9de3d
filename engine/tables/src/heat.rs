//! Maintains the heat ledger: drains the shards' read samples, maps them to tables, partitions and
//! columns, and writes checkpoints. Heat is counted here and not in the shards, because the lookups
//! miss the CPU caches. The ledger is locked only on blocking threads, and the serving path never
//! waits for it.
//!
//! `heat/report` and `heat/residency` produce reports, `heat/file` saves heat across restarts, and
//! `heat/publish` shares it with other nodes. `prefetch` acts on it.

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
pub use residency::{Residency, TableResidency};

use nilas_cache::object::identity::ObjectName;
use nilas_cache::telemetry::heat_sample::{HeatSample, HeatSamples, OriginUse};

use super::footers::{Footers, Keep, ParquetFile};
use super::index::Latest;
use super::read::blocking;
use super::reader::Reader;
use super::registry::{Registry, TableId};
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
    /// Checkpoints that were written.
    pub checkpoints: u64,
    /// Checkpoints that could not be written or read.
    pub checkpoint_failures: u64,
}

/// The dependencies of a [`HeatKeeper`].
pub(super) struct KeeperParts {
    pub(super) settings: HeatSettings,
    pub(super) samples: HeatSamples,
    pub(super) shelf: Registry,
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
    books: Mutex<Books>,
    counts: Mutex<HeatCounts>,
    has_deferred: AtomicBool,
    /// Held while the checkpoint's file is written.
    writing: Mutex<()>,
    footer_reads: Arc<Semaphore>,
    /// Allows one report or publication at a time, because each puts load on the shards or the origin.
    order_turn: tokio::sync::Mutex<()>,
}

struct Books {
    ledger: Ledger,
    traffic: Traffic,
    /// Misses and fetches that wait for their file's footer, each until a deadline.
    deferred_traffic: Vec<(HeatSample, OriginUse, Monotonic)>,
    is_restored: bool,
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
        let books = Books {
            ledger: Ledger::new(half_life, usize::try_from(memory_bytes).unwrap_or(usize::MAX)),
            traffic: Traffic::default(),
            deferred_traffic: Vec::new(),
            is_restored: false,
            is_dirty: false,
            tables: HashMap::default(),
            named_for: Weak::new(),
            deferred: Vec::new(),
            awaited: HashMap::default(),
            unread: Vec::new(),
        };
        Arc::new(HeatKeeper {
            parts,
            books: Mutex::new(books),
            counts: Mutex::default(),
            has_deferred: AtomicBool::new(true),
            writing: Mutex::default(),
            footer_reads: Arc::new(Semaphore::new(DEFERRED_FILES_MAX)),
            order_turn: tokio::sync::Mutex::default(),
        })
    }

    /// The heat configuration.
    pub fn settings(&self) -> &HeatSettings {
        &self.parts.settings
    }

    /// Returns the current counters.
    pub fn counts(&self) -> HeatCounts {
        HeatCounts { dropped: self.parts.samples.dropped(), ..*lock(&self.counts) }
    }

    /// Drains samples until the node stops.
    pub(super) async fn run(self: Arc<Self>) {
        loop {
            if !self.parts.samples.is_empty() || self.has_deferred.load(Ordering::Relaxed) {
                let keeper = Arc::clone(&self);
                let unread = blocking(move || std::mem::take(&mut keeper.books().unread)).await;
                unread.into_iter().for_each(|file| self.learn_footer(file));
            }
            tokio::time::sleep(DRAIN_INTERVAL).await;
        }
    }

    /// Reads the ledger, after applying the pending samples. Blocks.
    pub(super) fn look<T>(&self, look: impl FnOnce(&Ledger, UnixMillis) -> T) -> T {
        look(&self.books().ledger, self.parts.clock.wall())
    }

    /// Modifies the ledger, after applying the pending samples. Blocks.
    pub(super) fn change<T>(&self, change: impl FnOnce(&mut Ledger, UnixMillis) -> T) -> T {
        let mut books = self.books();
        books.is_dirty = true;
        let changed = change(&mut books.ledger, self.parts.clock.wall());
        lock(&self.counts).usage = books.ledger.usage();
        changed
    }

    /// Locks the state, restores the checkpoint on first use, and applies the pending samples.
    fn books(&self) -> MutexGuard<'_, Books> {
        let mut books = lock(&self.books);
        if !std::mem::replace(&mut books.is_restored, true) {
            self.restore(&mut books.ledger);
        }
        let samples = self.drain(&mut books);
        self.drain_origin_samples(&mut books);
        let has_deferred = !books.deferred.is_empty() || !books.deferred_traffic.is_empty();
        self.has_deferred.store(has_deferred, Ordering::Relaxed);
        let mut counts = lock(&self.counts);
        counts.samples += samples;
        counts.usage = books.ledger.usage();
        books
    }

    /// Adds the pending samples to the ledger. Returns how many were newly taken from the shards.
    fn drain(&self, books: &mut Books) -> u64 {
        let (index, now) = (self.parts.latest.get(), self.parts.clock.now());
        let (mut tally, mut taken) = (Tally::new(&index), 0);
        let new = self.parts.samples.drain().inspect(|_| taken += 1);
        for (name, range) in std::mem::take(&mut books.deferred).into_iter().chain(new) {
            if let Counted::LacksFooter(fact) = tally.count(&name.bucket, &name.key, range) {
                match self.await_footer(books, &index, (&name, fact), now) {
                    Some(until) if now < until => books.deferred.push((name, range)),
                    _ => tally.count_whole(fact, range),
                }
            }
        }
        books.awaited.retain(|_, until| now < *until);
        let wall = self.parts.clock.wall();
        for (table, partition, heat) in tally.sums() {
            if let Some(metadata) = self.metadata(books, &index, table) {
                books.ledger.add(metadata.identity(), partition, heat, wall);
                books.traffic.add(metadata.identity(), partition, Flow::Served, heat);
                books.is_dirty = true;
            }
        }
        taken
    }

    /// Counts the pending misses and fetches. They wait for a footer as read samples do, but never trigger a footer
    /// read.
    fn drain_origin_samples(&self, books: &mut Books) {
        let (index, now) = (self.parts.latest.get(), self.parts.clock.now());
        let (mut missed, mut fetched) = (Tally::new(&index), Tally::new(&index));
        let deadline = if self.parts.reads_footers { now.after(FOOTER_WAIT_MAX) } else { now };
        let new = self.parts.samples.drain_origin().map(|(sample, kind)| (sample, kind, deadline));
        let deferred = std::mem::take(&mut books.deferred_traffic);
        for ((name, range), kind, deadline) in deferred.into_iter().chain(new) {
            let (bucket, key) = (&*name.bucket, &*name.key);
            let Some(fact) = index.file(bucket.as_bytes(), key.as_bytes()) else { continue };
            let (counted, tally) = match kind {
                OriginUse::Missed => (missed.count(bucket, key, range), &mut missed),
                _ => (fetched.count_bytes((bucket, key), fact, range), &mut fetched),
            };
            let may_wait = now < deadline && books.deferred_traffic.len() < DEFERRED_SAMPLES_MAX;
            match counted {
                Counted::LacksFooter(_) if may_wait => {
                    books.deferred_traffic.push(((name, range), kind, deadline));
                }
                Counted::LacksFooter(_) => tally.count_whole(fact, range),
                Counted::Yes | Counted::NoData => {}
            }
        }
        for (flow, tally) in [(Flow::Missed, &missed), (Flow::Fetched, &fetched)] {
            for (table, partition, bytes) in tally.sums() {
                if let Some(metadata) = self.metadata(books, &index, table) {
                    books.traffic.add(metadata.identity(), partition, flow, bytes);
                }
            }
        }
    }

    /// Returns until when a sample may wait for its file's footer, or `None` if it cannot be deferred.
    fn await_footer(
        &self,
        books: &mut Books,
        index: &Arc<Mapper>,
        (name, fact): (&Arc<ObjectName>, FileFact),
        now: Monotonic,
    ) -> Option<Monotonic> {
        if !self.parts.reads_footers || books.deferred.len() >= DEFERRED_SAMPLES_MAX {
            return None;
        }
        if !books.awaited.contains_key(name) && books.awaited.len() < DEFERRED_FILES_MAX {
            let names = self.metadata(books, index, index.table(fact.table)?.0)?.name_mapping();
            let location = format!("s3://{}/{}", name.bucket, name.key).into();
            books.unread.push(ParquetFile { location, bytes: fact.file.bytes, names });
            books.awaited.insert(Arc::clone(name), now.after(FOOTER_WAIT_MAX));
        }
        books.awaited.get(name).copied()
    }

    /// Loads a footer for the next index. The client has just read it, so it is usually cached.
    fn learn_footer(&self, file: ParquetFile) {
        let Ok(place) = Arc::clone(&self.footer_reads).try_acquire_owned() else { return };
        let (footers, shelf) = (self.parts.footers.clone(), self.parts.shelf.clone());
        tokio::spawn(async move {
            if footers.read(&file, Keep::AsItIs).await.is_ok_and(|tail| tail.footer.is_ok()) {
                shelf.tell_changed();
            }
            drop(place);
        });
    }

    /// The metadata of the table that an index calls `name`.
    fn metadata(
        &self,
        books: &mut Books,
        index: &Arc<Mapper>,
        name: &str,
    ) -> Option<Arc<TableMetadata>> {
        let shelf = self.parts.shelf.tables();
        if !books.tables.contains_key(name) && books.named_for.as_ptr() != Arc::as_ptr(index) {
            books.tables = shelf.keys().map(|id| (id.to_string(), id.clone())).collect();
            books.named_for = Arc::downgrade(index);
        }
        Some(Arc::clone(shelf.get(books.tables.get(name)?)?.state.as_ref()?.metadata()))
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
