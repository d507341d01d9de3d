//! The journal, which lets a shard's cache survive a restart. It records the mappings of immutable objects, the start
//! and end of writes, and purges.
//!
//! Mappings are appended without waiting, because losing one only costs an origin request. But recovery must never
//! restore a mapping that a write has made stale. So before a write is relayed to a key that may have a journaled
//! mapping, the start of the write must be durable. A Bloom filter (`kept`) tracks those keys, because an exact set has
//! no bound.
//!
//! Log order decides which entry of a key is current. Sequence numbers would have to be kept for deleted keys.
//! Tombstones hold hashes, and a collision costs one origin request.
//!
//! A write is refused only if the journal can be neither written nor voided. Refusing more would turn a failing disk
//! into an outage, and refusing less could bring back an old version.
//!
//! `entry` defines the format and `outline` its meaning. `recover` runs at startup, `checkpoint` keeps the journal
//! short, `mirror` copies it to several devices, and `reshard` handles a change of the shard count.

pub mod checkpoint;
mod entry;
mod kept;
mod mirror;
mod outline;
mod recover;
mod replay;
mod report;
mod reshard;
mod term;
mod without_kms;
mod writes;

use crate::call::WriteId;
pub(crate) use entry::End;
pub use mirror::Mirror;
pub use recover::Recovered;
pub(crate) use recover::recover;
pub(crate) use report::report;
pub use reshard::reshard;
pub use without_kms::versions_without_kms;
pub(crate) use writes::Written;

use std::cell::{Cell, OnceCell, RefCell};
use std::collections::VecDeque;
use std::sync::{Arc, Weak};
use std::time::Duration;

use nilas_base::{HashSet, Monotonic};
use nilas_shards::Reactor;
use nilas_shards::journal::{ENTRY_BYTES_MAX, JournalUsage};
use sha2::{Digest, Sha256};
use tokio::sync::Notify;

use crate::object::freshness::Voucher;
use crate::object::identity::{Digest16, Geometry, HomeHash};
use crate::object::mapping::{CheckpointNumber, Entry as Known, Freshness, Mapping};
use crate::object::purge_log::{Era, PurgeLog, Purged};
use crate::shard::Shard;
use entry::{ENTRY_VERSION, Entry, Learnt};
use kept::KeptKeys;
use outline::Outline;
use writes::OpenWrites;

/// How long a write waits for the disk, or for the journal to be read, before it is refused.
const DURABLE_WAIT_MAX: Duration = Duration::from_secs(10);
/// Keys that may be superseded before the journal has been read. Beyond that, all recovered mappings are discarded.
const OVERTAKEN_MAX: usize = 1 << 16;
/// Mappings that wait for room in the journal's queue, at most. Beyond that the oldest wait for the next checkpoint.
const DEFERRED_MAX: usize = 4096;
/// Eras per millisecond of wall time. A run's first era comes from the clock, so it follows those of earlier runs.
const PURGES_PER_MILLISECOND: u64 = 1 << 20;

/// An entry could not be made durable, and the journal could not be voided either.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "The node cannot write to its cache device, so it cannot invalidate the cached state that \
     this request would change. Try again; if the error persists, restart the node without that \
     device or with an empty one."
)]
pub struct NotDurable;

/// One shard's interface to its journal.
pub struct Persist {
    reactor: Reactor,
    /// Set after the first pass of recovery, when all invalidations are known.
    pub journal: OnceCell<Mirror>,
    /// The outcome of recovery, once it has finished.
    pub recovered: Cell<Option<Recovered>>,
    /// The number of entries that recovery read.
    replayed: Cell<u64>,
    is_damaged: Cell<bool>,
    /// Whether recovery ends by copying the mappings to a device that lacks them.
    is_copying: Cell<bool>,
    is_known: Notify,
    /// The result of the first pass, while the second installs the mappings.
    pub outline: RefCell<Option<Outline>>,
    /// Hashes of the keys that were fetched or dropped before the first pass ended.
    overtaken: RefCell<HashSet<u64>>,
    /// The keys that may have a mapping in the journal.
    pub kept: RefCell<KeptKeys>,
    /// Writes that have started and not ended.
    pub writes: RefCell<OpenWrites>,
    /// Mappings that found the journal's queue full, the oldest first.
    deferred: RefCell<VecDeque<Weak<Mapping>>>,
    /// Bytes of all mappings that were appended.
    kept_bytes: Cell<u64>,
    /// Counts the checkpoints, from one.
    checkpoint: Cell<CheckpointNumber>,
    /// Whether a checkpoint is needed because of the journal's content, regardless of its length.
    wants_checkpoint: Cell<bool>,
    /// When the recovered holds expire. A checkpoint is due then, to remove them.
    holds_until: Cell<Option<Monotonic>>,
    /// The number of waits for the journal that timed out.
    timeouts: Cell<u64>,
}

/// A digest of the origin, the shard count and the entry format. A journal with another owner is discarded.
pub(crate) fn owner(geometry: &Geometry) -> Digest16 {
    let mut hash = Sha256::new();
    hash.update(geometry.origin_id);
    hash.update(geometry.shards.to_le_bytes());
    hash.update([ENTRY_VERSION]);
    let mut owner = Digest16::default();
    owner.copy_from_slice(&hash.finalize()[..16]);
    owner
}

/// The part of the mapping budget that remains after the Bloom filter's share.
pub(crate) fn mapping_bytes(persist: Option<&Persist>, budget_bytes: u64) -> u64 {
    let kept_bytes = persist.map_or(0, |_| KeptKeys::bytes_max(budget_bytes));
    budget_bytes.saturating_sub(kept_bytes)
}

/// A shard's initial purge log. Until the journal has been read, the shard uses an era that no other run has used, so
/// that it finds no blocks that may have been purged.
pub(crate) fn purges(persist: Option<&Persist>) -> PurgeLog {
    let Some(persist) = persist else { return PurgeLog::default() };
    let wall_ms = persist.reactor.clock().wall().0;
    PurgeLog::beginning_at(Era(wall_ms.saturating_mul(PURGES_PER_MILLISECOND).max(1)))
}

/// Journals the mapping of an immutable object, unless it is journaled already. Defers it if the queue is full.
pub(crate) fn keep(shard: &Shard, known: &mut Known) {
    if let Some(persist) = &shard.home.persist
        && !persist.keep(shard, known)
        && !persist.journal().has_failed()
    {
        let mut deferred = persist.deferred.borrow_mut();
        if deferred.len() == DEFERRED_MAX {
            deferred.pop_front();
        }
        deferred.push_back(Arc::downgrade(&known.mapping));
    }
}

/// Waits until all pending mappings are durable, for a clean shutdown.
pub async fn flush(shard: &Shard) {
    if let Some(persist) = &shard.home.persist {
        persist.known().await;
        checkpoint::deferred(shard, persist).await;
        persist.journal().flush().await;
        if persist.is_copying.get() {
            persist.taken_back().await;
        }
    }
}

/// How often to poll for the end of recovery.
const RECOVERY_POLL_INTERVAL: Duration = Duration::from_millis(10);

impl Persist {
    /// The journal is unavailable until [`recover`] has read it.
    pub fn new(reactor: &Reactor, mapping_bytes: u64) -> Persist {
        Persist {
            reactor: reactor.clone(),
            journal: OnceCell::new(),
            recovered: Cell::default(),
            replayed: Cell::new(0),
            is_damaged: Cell::new(false),
            is_copying: Cell::new(false),
            is_known: Notify::new(),
            outline: RefCell::default(),
            overtaken: RefCell::default(),
            kept: RefCell::new(KeptKeys::new(mapping_bytes)),
            writes: RefCell::default(),
            deferred: RefCell::default(),
            kept_bytes: Cell::new(0),
            checkpoint: Cell::new(CheckpointNumber(1)),
            wants_checkpoint: Cell::new(false),
            holds_until: Cell::default(),
            timeouts: Cell::new(0),
        }
    }

    /// Waits for the first pass of recovery, and returns its outcome. The mappings are installed afterwards.
    pub async fn known(&self) -> Recovered {
        loop {
            let told = self.is_known.notified();
            if let Some(recovered) = self.recovered.get() {
                return recovered;
            }
            told.await;
        }
    }

    /// Whether recovery has installed all mappings.
    pub fn is_taken_back(&self) -> bool {
        self.recovered.get().is_some() && self.outline.borrow().is_none()
    }

    /// Waits until [`Persist::is_taken_back`].
    pub(crate) async fn taken_back(&self) {
        self.known().await;
        while !self.is_taken_back() {
            self.reactor.sleep(RECOVERY_POLL_INTERVAL).await;
        }
    }

    /// The usage of each device's copy of the journal. Empty until the journal has been read.
    pub fn usages(&self) -> impl Iterator<Item = JournalUsage> {
        self.journal.get().into_iter().flat_map(Mirror::usages)
    }

    /// Panics unless the first pass of recovery has ended; see [`Persist::known`].
    pub fn journal(&self) -> &Mirror {
        self.journal.get().expect("whoever asks has waited until it is known")
    }

    /// Appends a mapping if it qualifies. Returns false only if the journal did not accept the entry.
    fn keep(&self, shard: &Shard, known: &mut Known) -> bool {
        let (mapping, now) = (&known.mapping, self.checkpoint.get());
        let (name, hash) = (mapping.name.as_ref().as_ref(), mapping.home_hash);
        self.overtake(hash);
        let Some(journal) = self.journal.get() else { return true };
        if known.journaled == Some(now)
            || known.is_foreign
            || known.is_leased()
            || known.freshness != Freshness::Immutable
            || self.writes.borrow().concern(hash, name.bucket)
            || shard.is_held(name, hash)
        {
            return true;
        }
        let voucher = match known.is_hearsay {
            true => Voucher::Catalog,
            false => shard.home.judge.borrow().voucher(name),
        };
        let bytes = Entry::Learnt(Learnt::of(mapping, voucher)).encode();
        // A mapping that is too long for an entry is fetched again after a restart.
        let Some(bytes) = bytes.filter(|bytes| bytes.len() <= ENTRY_BYTES_MAX) else { return true };
        let is_appended = journal.append(&bytes);
        if is_appended {
            self.kept.borrow_mut().add(hash, name.bucket);
            self.kept_bytes.set(self.kept_bytes.get() + bytes.len() as u64);
            known.journaled = Some(now);
        }
        is_appended
    }

    /// Records the start of a write, after which no mapping that it affects is journaled. Returns whether the write may
    /// be relayed at once. If not, the caller must await [`Persist::have_begun`].
    pub fn begin(&self, write: WriteId, written: Written) -> bool {
        let may_be_kept = self.journal.get().is_none() || self.may_be_kept(&written);
        self.writes.borrow_mut().begin(write, written);
        if !may_be_kept {
            self.overtake_all(write);
            // This only restores the hold after a crash, so the write does not wait for it.
            let journal = self.journal();
            self.beginnings(write).iter().for_each(|entry| {
                journal.append(entry);
            });
        }
        !may_be_kept
    }

    /// Waits until the start of a write is durable.
    ///
    /// # Errors
    /// If it cannot be made durable. The write must not be relayed.
    pub(crate) async fn have_begun(&self, write: WriteId) -> Result<(), NotDurable> {
        let durable = async {
            self.known().await;
            self.overtake_all(write);
            self.append(&self.beginnings(write)).await
        };
        self.in_time(durable).await
    }

    /// Records the end of a write. Returns whether the write was open.
    pub fn end(&self, write: WriteId, end: End) -> bool {
        let is_open = self.writes.borrow_mut().end(write).is_some();
        if let Some(journal) = self.journal.get().filter(|_| is_open)
            && let Some(bytes) = Entry::Ended(write, end).encode()
        {
            // If this entry is lost, recovery treats the outcome as unknown.
            journal.append(&bytes);
        }
        is_open
    }

    /// Whether any of these keys may have a journaled mapping, and so needs [`Persist::gone`].
    pub(crate) fn must_know_gone(&self, hashes: &[HomeHash]) -> bool {
        let kept = self.kept.borrow();
        self.journal.get().is_none() || hashes.iter().any(|hash| kept.may_have(*hash))
    }

    /// Journals that objects are missing or denied, so that a restart does not restore their mappings. Waits for the
    /// entries to be durable, but ignores a failure.
    pub(crate) async fn gone(&self, hashes: &[HomeHash]) {
        hashes.iter().for_each(|hash| self.overtake(*hash));
        if self.journal.get().is_some() {
            let entries: Vec<_> =
                hashes.iter().filter_map(|hash| Entry::Gone(*hash).encode()).collect();
            let durable = self.append(&entries);
            // There is no request to refuse, because the origin has already responded.
            let _ = self.in_time(durable).await;
        }
    }

    /// Waits until a purge is durable.
    ///
    /// # Errors
    /// If it cannot be made durable. The purge then applies only until the node stops.
    pub async fn purge(&self, era: Era, purged: Purged<'_>) -> Result<(), NotDurable> {
        self.known().await;
        if let Purged::Key(hash) = purged {
            self.overtake(hash);
        }
        let entries = [Entry::Purged(era, purged).encode().ok_or(NotDurable)?];
        let durable = self.append(&entries);
        self.in_time(durable).await
    }

    /// Appends the record of a reserved era without waiting. Recovery either appends or discards earlier ones.
    pub(crate) fn reserve_era(&self, era: Era, record: Purged<'_>) {
        if let Some(journal) = self.journal.get() {
            recover::append(self, journal, &Entry::Purged(era, record));
        }
    }

    /// The number of waits for the journal that timed out.
    pub(crate) fn timeouts(&self) -> u64 {
        self.timeouts.get()
    }

    /// Waits for the journal, but not for a device that stalls.
    async fn in_time(
        &self,
        durable: impl Future<Output = Result<(), NotDurable>>,
    ) -> Result<(), NotDurable> {
        self.reactor.timeout(DURABLE_WAIT_MAX, durable).await.unwrap_or_else(|_| {
            self.timeouts.set(self.timeouts.get() + 1);
            Err(NotDurable)
        })
    }

    /// Appends durably. A failure counts as success if the journal was voided, because recovery will then restore
    /// nothing.
    async fn append(&self, entries: &[Vec<u8>]) -> Result<(), NotDurable> {
        let journal = self.journal();
        let entries: Vec<&[u8]> = entries.iter().map(Vec::as_slice).collect();
        match journal.append_durably(&entries).await {
            Err(_) if !journal.is_void() => Err(NotDurable),
            _ => Ok(()),
        }
    }

    fn beginnings(&self, write: WriteId) -> Vec<Vec<u8>> {
        let writes = self.writes.borrow();
        let Some(written) = writes.get(write) else { return Vec::new() };
        let reaches = written.reaches().into_iter();
        reaches.filter_map(|reach| Entry::Began(write, reach).encode()).collect()
    }

    fn may_be_kept(&self, written: &Written) -> bool {
        let kept = self.kept.borrow();
        match written {
            Written::Keys(hashes) => hashes.iter().any(|hash| kept.may_have(*hash)),
            Written::Bucket(bucket) => kept.may_have_any(bucket),
        }
    }

    /// Marks a key's journaled mapping as superseded, so that a recovery in progress does not install it.
    fn overtake(&self, hash: HomeHash) {
        if let Some(outline) = &mut *self.outline.borrow_mut() {
            outline.overtake(hash);
        }
        let mut overtaken = self.overtaken.borrow_mut();
        if self.journal.get().is_none() && overtaken.len() <= OVERTAKEN_MAX {
            overtaken.insert(hash.0);
        }
    }

    fn overtake_all(&self, write: WriteId) {
        let writes = self.writes.borrow();
        if let (Some(outline), Some(written)) = (&mut *self.outline.borrow_mut(), writes.get(write))
        {
            written.overtake(outline);
        }
    }
}
