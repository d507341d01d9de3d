//! A device on its owner's home shard: opening it, and its writes and flushes. A write is applied and appended to the
//! log in one step, so the log's order is the device's. Whatever changes the head holds the `upkeep` lock: checkpoints
//! and rewrites (`checkpoint`), garbage collection (`collect`) and management operations (`manage`).

mod checkpoint;
mod collect;
mod manage;
mod merge;
mod objection;
mod writers;

use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::rc::Rc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use nilas_base::ByteRange;
use nilas_durable::{Log, NotConfirmed};
use tokio::sync::{Mutex, Notify};

use crate::content::Content;
use crate::format::{ChunkMap, Head, ObjectId, Record, Replay};
use crate::mutation::Mutation;
use crate::store::{Store, StoredHead};
use crate::{Error, ErrorKind};
pub(crate) use writers::Writer;

/// The memory of a record beside its data: its header, and its entries in the log, the store's index and `Dirty`.
const RECORD_OVERHEAD_BYTES: u64 = 512;
/// The data of one record. Two fit into one append of the log.
const RECORD_DATA_BYTES_MAX: usize = 252 << 10;
/// How often a waiting write checks whether devices on other shards have freed memory.
const MEMORY_POLL_INTERVAL: Duration = Duration::from_millis(50);
/// How often a request that waits for a sealed log checks whether it should give up.
const SEAL_POLL_INTERVAL: Duration = Duration::from_millis(50);
/// The pauses after failures of the origin.
pub(crate) const RETRY_INTERVAL_MIN: Duration = Duration::from_millis(50);
pub(crate) const RETRY_INTERVAL_MAX: Duration = Duration::from_secs(2);

/// What only the holder of the lock uses.
#[derive(Default)]
struct Upkeep {
    /// The packs of all snapshots; `None` until their maps have been read.
    pinned: Option<BTreeSet<ObjectId>>,
    /// Packs that cannot be rewritten.
    damaged: BTreeSet<ObjectId>,
}

/// See the module.
pub(crate) struct Device {
    pub(crate) name: String,
    pub(crate) content: Rc<Content>,
    pub(crate) clients: Cell<usize>,
    /// Whether a rollback or deletion keeps clients out.
    pub(crate) is_exclusive: Cell<bool>,
    writers: RefCell<writers::Latest>,
    store: Rc<Store>,
    log: Rc<Log>,
    /// As the origin has confirmed it.
    head: RefCell<StoredHead>,
    next_id: Cell<ObjectId>,
    /// The number of the last write.
    sequence: Cell<u64>,
    /// The memory of both layers of `Dirty`, and of the frozen one.
    dirty_bytes: Cell<u64>,
    frozen_bytes: Cell<u64>,
    stored_bytes: Cell<u64>,
    is_closed: Cell<bool>,
    /// Keeps writes that wait for memory in order.
    admission: Mutex<()>,
    upkeep: Mutex<Upkeep>,
    has_memory: Notify,
    wants_checkpoint: Notify,
}

impl Device {
    /// Takes the head over, loads the map and replays the log. It may be cancelled and repeated.
    pub(crate) async fn open(
        store: &Rc<Store>,
        name: &str,
        log: Rc<Log>,
        records: &[Bytes],
    ) -> Result<Rc<Device>, Error> {
        let stored = loop {
            let old = store.live_head(name).await?;
            store.check_layout(name, &old)?;
            // A later owner fences the log before it writes the head, so `old` is not a later owner's.
            repeat(store, name, &log, async || store.local.confirm_writer(&log).await).await?;
            let head =
                Head { epoch: old.head.epoch + 1, term: log.term().term, ..old.head.clone() };
            let extension = old.extension.as_ref();
            if let Some(stored) = store.swap_head(name, Some(&old), &head, extension).await? {
                break stored;
            }
        };
        let head = &stored.head;
        let replay = Replay::new(name, head, records)?;
        let lineage = store.lineage(name, &stored);
        let get = async |key, range| store.get(key, range).await;
        let map = ChunkMap::load(&lineage, &head.map, &head.changes, &get).await?;
        let (stored_bytes, pinned) = (head.stored_bytes, head.snapshots.is_empty());
        let device = Rc::new(Device {
            name: name.to_owned(),
            content: Rc::new(Content::new(store, lineage, map)),
            clients: Cell::new(0),
            is_exclusive: Cell::new(false),
            writers: RefCell::default(),
            store: Rc::clone(store),
            log,
            next_id: Cell::new(ObjectId::first(head.epoch)),
            head: RefCell::new(stored),
            sequence: Cell::new(replay.sequence),
            dirty_bytes: Cell::new(0),
            frozen_bytes: Cell::new(0),
            stored_bytes: Cell::new(0),
            is_closed: Cell::new(false),
            admission: Mutex::new(()),
            upkeep: Mutex::new(Upkeep { pinned: pinned.then(BTreeSet::new), ..Upkeep::default() }),
            has_memory: Notify::new(),
            wants_checkpoint: Notify::new(),
        });
        device.set_stored_bytes(stored_bytes);
        if replay.writes.is_empty() {
            device.log.release(device.log.end());
        }
        replay.writes.into_iter().for_each(|(range, data)| device.apply(range, data));
        store.local.shard.spawn_caller(Rc::clone(&device).run());
        Ok(device)
    }

    /// Does the background work until the device is closed, and then frees its memory, which clients may outlast.
    async fn run(self: Rc<Self>) {
        let counters = self.store.counters();
        counters.open_devices.add(1);
        let checkpoints = async {
            if let Err(error) = self.run_checkpoints().await {
                tracing::info!(device = self.name, "the block device is closed: {error}");
            }
            self.close();
        };
        let closing = async {
            let _ = futures_util::future::select(
                std::pin::pin!(self.log.closed()),
                futures_util::future::select(
                    std::pin::pin!(self.run_collection()),
                    std::pin::pin!(self.run_objections()),
                ),
            )
            .await;
            self.close();
        };
        futures_util::future::join(checkpoints, closing).await;
        let _upkeep = self.upkeep.lock().await;
        self.content.dirty.take();
        self.content.map.take();
        self.content.forget_unused_packs();
        self.set_dirty_bytes(0);
        self.set_stored_bytes(0);
        counters.open_devices.subtract(1);
    }

    /// Fails all requests from now on. The log stays as it is.
    pub(crate) fn close(&self) {
        self.is_closed.set(true);
        self.has_memory.notify_waiters();
        self.wants_checkpoint.notify_one();
    }

    pub(crate) fn check_open(&self) -> Result<(), Error> {
        match self.is_closed.get() || self.log.is_closed() {
            true => Err(Error::fenced(&self.name)),
            false => Ok(()),
        }
    }

    pub(crate) fn size(&self) -> u64 {
        self.head.borrow().head.size_bytes
    }

    /// The head with current statistics.
    pub(crate) fn current_head(&self) -> Head {
        let allocated_bytes = self.content.map.borrow().allocated_bytes();
        let stored_bytes = self.stored_bytes.get();
        Head { allocated_bytes, stored_bytes, ..self.head.borrow().head.clone() }
    }

    /// The same with the rest of its object.
    pub(crate) fn stored_head(&self) -> StoredHead {
        StoredHead { head: self.current_head(), ..self.head.borrow().clone() }
    }

    pub(crate) fn dirty_bytes(&self) -> u64 {
        self.dirty_bytes.get()
    }

    /// Writes `data` to a range that is not empty, or zeros without it.
    pub(crate) async fn write(
        &self,
        writer: Writer,
        range: ByteRange,
        data: Option<&[u8]>,
    ) -> Result<(), Error> {
        self.note_write(writer)?;
        let part_bytes =
            RECORD_DATA_BYTES_MAX.min(self.store.local.record_bytes_max() - Record::BYTES);
        let length = data.map_or(0, <[u8]>::len);
        let records = length.div_ceil(part_bytes).max(1) as u64;
        self.admit(length as u64 + records * RECORD_OVERHEAD_BYTES).await?;
        // A later writer may have begun while this write waited.
        self.note_write(writer)?;
        self.sequence.update(|sequence| sequence + 1);
        let mut record = Record {
            is_trim: data.is_none(),
            incarnation: self.content.lineage.own.incarnation,
            sequence: self.sequence.get(),
            range,
            offset: range.start,
        };
        if record.is_trim {
            self.log.push(&[&record.encode()]);
            self.apply(range, None);
        }
        for part in data.unwrap_or_default().chunks(part_bytes) {
            let logged = self.log.push(&[&record.encode(), part]).slice(Record::BYTES..);
            let end = record.offset + part.len() as u64;
            self.apply(ByteRange::new(record.offset, end), Some(logged));
            record.offset = end;
        }
        Ok(())
    }

    fn apply(&self, range: ByteRange, data: Option<Bytes>) {
        let bytes = data.as_ref().map_or(0, Bytes::len) as u64 + RECORD_OVERHEAD_BYTES;
        self.content.dirty.borrow_mut().recent.insert(range, data);
        self.set_dirty_bytes(self.dirty_bytes.get() + bytes);
        let threshold = self.store.settings().checkpoint_bytes.min(self.dirty_bytes_max() / 2);
        if self.dirty_bytes.get() - self.frozen_bytes.get() >= threshold {
            self.wants_checkpoint.notify_one();
        }
    }

    /// This device's share of the memory, as far as its log has room.
    fn dirty_bytes_max(&self) -> u64 {
        let devices = self.store.shared.dirty_devices.get().max(1);
        (self.store.settings().write_bytes_max() / devices).min(self.log.bytes_max())
    }

    /// Waits until there is memory for a write. One that exceeds the limit goes alone.
    async fn admit(&self, bytes: u64) -> Result<(), Error> {
        let _turn = self.admission.lock().await;
        let (counters, mut has_waited) = (self.store.counters(), false);
        loop {
            self.check_open()?;
            if self.store.shared.is_stopping.load(Ordering::Relaxed) {
                return Err(Error::stopping());
            }
            let free_bytes =
                self.store.settings().write_bytes_max().saturating_sub(counters.dirty_bytes.get());
            let fits = match self.dirty_bytes.get() {
                0 => free_bytes > 0,
                own => own + bytes <= self.dirty_bytes_max() && bytes <= free_bytes,
            };
            if fits {
                return Ok(());
            }
            if !std::mem::replace(&mut has_waited, true) {
                counters.write_waits.add(1);
            }
            self.wants_checkpoint.notify_one();
            let freed = self.has_memory.notified();
            let _ = self.store.reactor().timeout(MEMORY_POLL_INTERVAL, freed).await;
        }
    }

    pub(crate) async fn flush(&self) -> Result<(), Error> {
        let started = self.store.local.now();
        self.make_durable().await?;
        self.store.counters().note_flush(self.store.local.now().since(started));
        Ok(())
    }

    /// A flush that the metrics do not count.
    pub(crate) async fn make_durable(&self) -> Result<(), Error> {
        if Mutation::FlushEarly.is_planted() {
            return Ok(());
        }
        self.confirm().await
    }

    pub(crate) async fn confirm(&self) -> Result<(), Error> {
        self.check_open()?;
        confirm(&self.store, &self.name, &self.log).await?;
        self.check_open()
    }

    fn set_dirty_bytes(&self, bytes: u64) {
        let (old, shared) = (self.dirty_bytes.replace(bytes), &self.store.shared);
        match (old, bytes) {
            (0, 1..) => drop(shared.dirty_devices.add(1)),
            (1.., 0) => shared.dirty_devices.subtract(1),
            _ => {}
        }
        if bytes >= old {
            shared.counters.dirty_bytes.add(bytes - old);
        } else {
            shared.counters.dirty_bytes.subtract(old - bytes);
            self.has_memory.notify_waiters();
        }
    }

    fn set_stored_bytes(&self, bytes: u64) {
        self.store.counters().stored_bytes.add(bytes);
        self.store.counters().stored_bytes.subtract(self.stored_bytes.replace(bytes));
    }
}

/// Waits until the log is durable, and known to be this node's.
pub(crate) async fn confirm(store: &Store, name: &str, log: &Log) -> Result<(), Error> {
    repeat(store, name, log, async || log.confirm_unless_sealed().await).await
}

/// Repeats a confirmation of the log for as long as a request may wait.
async fn repeat(
    store: &Store,
    name: &str,
    log: &Log,
    attempt: impl AsyncFn() -> Result<(), NotConfirmed>,
) -> Result<(), Error> {
    let deadline = store.local.now().after(store.settings().request_time_max);
    while attempt().await.is_err() {
        if log.is_closed() {
            return Err(Error::fenced(name));
        }
        if log.is_sealed() {
            if store.shared.is_draining.load(Ordering::Relaxed) {
                return Err(Error::stopping());
            }
            let _ = store.reactor().timeout(SEAL_POLL_INTERVAL, log.unsealed()).await;
        }
        if store.local.now() >= deadline {
            let message = format!(
                "too few replicas of the log of device {name} respond; see `nilas write-back status`"
            );
            return Err(Error::new(ErrorKind::Unavailable, message));
        }
    }
    Ok(())
}
