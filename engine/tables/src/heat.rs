//! The keeper of the heat ledger: takes the shards' samples, has the mapper say whose they are, and writes
//! checkpoints. The ledger is locked on blocking threads only, and nothing that serves waits for it.
//! → `heat/report` and `heat/residency` for people, `heat/file` for restarts, `heat/publish` for other nodes; `prefetch` acts on it.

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

/// How often samples are taken.
const DRAIN_INTERVAL: Duration = Duration::from_millis(100);
/// How long reads of a Parquet file wait for its footer; then they count for the file as a whole.
const FOOTER_WAIT_MAX: Duration = Duration::from_secs(5);
/// Reads that wait so, and their files.
const DEFERRED_SAMPLES_MAX: usize = 16 << 10;
const DEFERRED_FILES_MAX: usize = 256;

/// What the keeper has counted.
#[derive(Clone, Copy, Debug, Default)]
pub struct HeatCounts {
    /// Samples that were taken from the shards.
    pub samples: u64,
    /// Samples that found their queue full.
    pub dropped: u64,
    /// What the ledger holds.
    pub usage: LedgerUsage,
    /// Checkpoints that were written.
    pub checkpoints: u64,
    /// Checkpoints that could not be written or read.
    pub checkpoint_failures: u64,
}

/// What a keeper works with.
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

/// Keeps the ledger.
pub struct HeatKeeper {
    parts: KeeperParts,
    books: Mutex<Books>,
    counts: Mutex<HeatCounts>,
    has_deferred: AtomicBool,
    /// Held while the checkpoint's file is written.
    writing: Mutex<()>,
    footer_reads: Arc<Semaphore>,
    /// One report or publication at a time: each has the shards or the origin work.
    order_turn: tokio::sync::Mutex<()>,
}

struct Books {
    ledger: Ledger,
    traffic: Traffic,
    /// Misses and fetches that wait for their file's footer, each until a deadline.
    deferred_traffic: Vec<(HeatSample, OriginUse, Monotonic)>,
    is_restored: bool,
    /// Whether there is heat that no checkpoint has.
    is_dirty: bool,
    /// The tables by the names that `named_for` has for them.
    tables: HashMap<String, TableId>,
    named_for: Weak<Mapper>,
    deferred: Vec<HeatSample>,
    /// The files of those, and until when each is waited for.
    awaited: HashMap<Arc<ObjectName>, Monotonic>,
    /// Of these, the ones whose footers nobody reads yet.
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

    /// What the operator has said.
    pub fn settings(&self) -> &HeatSettings {
        &self.parts.settings
    }

    /// What was counted so far.
    pub fn counts(&self) -> HeatCounts {
        HeatCounts { dropped: self.parts.samples.dropped(), ..*lock(&self.counts) }
    }

    /// Takes samples until the node stops.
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

    /// Looks at the ledger, which has every read that was answered before; blocks.
    pub(super) fn look<T>(&self, look: impl FnOnce(&Ledger, UnixMillis) -> T) -> T {
        look(&self.books().ledger, self.parts.clock.wall())
    }

    /// The same, to change it.
    pub(super) fn change<T>(&self, change: impl FnOnce(&mut Ledger, UnixMillis) -> T) -> T {
        let mut books = self.books();
        books.is_dirty = true;
        let changed = change(&mut books.ledger, self.parts.clock.wall());
        lock(&self.counts).usage = books.ledger.usage();
        changed
    }

    /// The books, up to date.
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

    /// Enters the samples that wait; gives how many came from the shards.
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

    /// Counts the misses and fetches that wait. They make the node read no footer, but wait for one like the reads.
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

    /// Until when a read may wait for its file's footer, if there is room for that.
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

    /// Brings a footer into the index. The client has just read it, so it is mostly in the cache.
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
