//! What clients took from each table, and what was fetched for it. A table is known by its location, which the key of
//! each of its files shows, so no catalog is needed.
//!
//! The counters are in a fixed number of slots, in sets that a hash of the location selects. The first shard to see a
//! table claims a free slot with a compare-and-swap. After that a cache hit costs a hash, a short search and two
//! additions to the shard's own cells: no lock, allocation or atomic update. While a set is full, new tables go
//! uncounted; `history` frees a slot in it within a second.

mod history;
#[cfg(test)]
mod tests;

use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Mutex};

use nilas_origin::{Class, OriginAnswer, OriginRequest, Ticket};
use nilas_service::balance::Reads;
use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

use super::Cell;
use crate::object::identity::NameRef;
use crate::object::naming::table_root;
use history::History;

const SETS: usize = 32;
const SLOTS_PER_SET: usize = 16;
/// Also the limit on the values of the metrics' `table` label.
const TABLES_MAX: usize = SETS * SLOTS_PER_SET;
/// Tables with a longer `BUCKET/PATH/` are not counted.
const LOCATION_BYTES_MAX: usize = 256;
const WORD_BYTES: usize = size_of::<u64>();
/// The ID in a slot that no table has.
const FREE: u64 = 0;

/// The counters of a node's tables.
pub(crate) struct TableCounters {
    /// The hash of the location in each slot.
    ids: Box<[AtomicU64]>,
    slots: Box<[Slot]>,
    /// By shard, then by slot.
    served: Box<[Served]>,
    /// Shards never take this lock.
    history: Mutex<History>,
}

/// A slot's counts never decrease. When another table gets the slot, `history` subtracts their earlier values.
#[derive(Default)]
struct Slot {
    /// `BUCKET/PATH/`, padded with zeros. A reader that meets a half-written one notices by its hash.
    location: [AtomicU64; LOCATION_BYTES_MAX / WORD_BYTES],
    origin_requests: AtomicU64,
    origin_bytes: AtomicU64,
    warming_bytes: AtomicU64,
    missed_bytes: AtomicU64,
}

#[derive(Default)]
struct Served {
    requests: Cell,
    bytes: Cell,
}

/// A read from the origin for a table that is counted.
pub(crate) struct TableFetch {
    tables: Arc<TableCounters>,
    index: usize,
    id: u64,
}

fn defaults<T: Default>(count: usize) -> Box<[T]> {
    std::iter::repeat_with(T::default).take(count).collect()
}

#[inline]
fn table_id(bucket: &str, root: &str) -> u64 {
    xxh3_64_with_seed(root.as_bytes(), xxh3_64(bucket.as_bytes())).max(FREE + 1)
}

impl TableCounters {
    pub(super) fn new(shard_count: usize) -> TableCounters {
        TableCounters {
            ids: defaults(TABLES_MAX),
            slots: defaults(TABLES_MAX),
            served: defaults(shard_count * TABLES_MAX),
            history: Mutex::default(),
        }
    }

    pub(super) fn count(&self) -> usize {
        self.ids.iter().filter(|id| id.load(Relaxed) != FREE).count()
    }

    /// Counts clients' reads. Only the thread of `shard` may call this.
    #[inline]
    pub(super) fn served(&self, shard: usize, name: NameRef<'_>, requests: u64, bytes: u64) {
        if let Some((index, _)) = self.slot_of(name) {
            let served = &self.served[shard * TABLES_MAX + index];
            served.requests.add(requests);
            served.bytes.add(bytes);
        }
    }

    /// Counts served bytes that missed the cache.
    #[cold]
    pub(super) fn missed(&self, name: NameRef<'_>, bytes: u64) {
        if let Some((index, _)) = self.slot_of(name) {
            self.slots[index].missed_bytes.fetch_add(bytes, Relaxed);
        }
    }

    /// `None` unless the request reads a table's file.
    pub(super) fn fetch(self: &Arc<Self>, request: &OriginRequest) -> Option<TableFetch> {
        let key = request.key.as_deref().filter(|_| request.is_read())?;
        let (index, id) = self.slot_of(NameRef { bucket: &request.bucket, key })?;
        Some(TableFetch { tables: Arc::clone(self), index, id })
    }

    /// The index of the slot of an object's table, and the table's ID.
    fn slot_of(&self, name: NameRef<'_>) -> Option<(usize, u64)> {
        let root = table_root(name.key)?;
        let id = table_id(name.bucket, root);
        let first = id as usize % SETS * SLOTS_PER_SET;
        let set = &self.ids[first..first + SLOTS_PER_SET];
        let index = match set.iter().position(|it| it.load(Relaxed) == id) {
            Some(offset) => first + offset,
            None => self.claim(first, id, name.bucket, root)?,
        };
        Some((index, id))
    }

    #[cold]
    fn claim(&self, first: usize, id: u64, bucket: &str, root: &str) -> Option<usize> {
        let mut location = arrayvec::ArrayString::<LOCATION_BYTES_MAX>::new();
        [bucket, "/", root].into_iter().try_for_each(|part| location.try_push_str(part)).ok()?;
        for index in first..first + SLOTS_PER_SET {
            let owner = match self.ids[index].load(Relaxed) {
                FREE => self.ids[index].compare_exchange(FREE, id, Relaxed, Relaxed),
                other => Err(other),
            };
            match owner {
                Ok(_) => self.slots[index].set_location(&location),
                // Another shard was faster.
                Err(other) if other == id => {}
                Err(_) => continue,
            }
            return Some(index);
        }
        None
    }

    /// A slot's totals over all tables that have used it.
    fn counts(&self, index: usize) -> Reads {
        let served = || self.served[index..].iter().step_by(TABLES_MAX);
        let slot = &self.slots[index];
        let mut reads = Reads::from([
            served().map(|it| it.requests.get()).sum(),
            served().map(|it| it.bytes.get()).sum(),
            slot.origin_requests.load(Relaxed),
            slot.origin_bytes.load(Relaxed),
            slot.warming_bytes.load(Relaxed),
        ]);
        reads.missed_bytes = slot.missed_bytes.load(Relaxed);
        reads
    }

    /// The location of the table in a slot, as `s3://BUCKET/PATH`.
    fn location(&self, index: usize) -> Option<String> {
        let id = Some(self.ids[index].load(Relaxed)).filter(|id| *id != FREE)?;
        let words = self.slots[index].location.iter().map(|it| it.load(Relaxed).to_le_bytes());
        let padded = String::from_utf8(words.collect::<Vec<_>>().into_flattened()).ok()?;
        let location = padded.trim_end_matches('\0');
        let (bucket, root) = location.split_once('/')?;
        let folder = location.strip_suffix('/')?;
        (table_id(bucket, root) == id).then(|| format!("s3://{folder}"))
    }
}

impl Slot {
    fn set_location(&self, location: &str) {
        let mut padded = [0; LOCATION_BYTES_MAX];
        padded[..location.len()].copy_from_slice(location.as_bytes());
        for (word, bytes) in self.location.iter().zip(padded.as_chunks::<WORD_BYTES>().0) {
            word.store(u64::from_le_bytes(*bytes), Relaxed);
        }
    }
}

impl TableFetch {
    /// Counts a response now, and as much of its body as is read, when that ends. Call it in the request's task.
    pub(crate) fn count(self, response: &mut OriginAnswer) {
        let Some(slot) = self.slot() else { return };
        slot.origin_requests.fetch_add(1, Relaxed);
        if response.status >= 300 {
            return;
        }
        let is_warming = Ticket::current().class() == Class::Background;
        response.body.report_bytes_to(move |bytes| {
            let Some(slot) = self.slot() else { return };
            slot.origin_bytes.fetch_add(bytes, Relaxed);
            if is_warming {
                slot.warming_bytes.fetch_add(bytes, Relaxed);
            }
        });
    }

    /// `None` if the table has lost its slot meanwhile.
    fn slot(&self) -> Option<&Slot> {
        let is_kept = self.tables.ids[self.index].load(Relaxed) == self.id;
        is_kept.then(|| &self.tables.slots[self.index])
    }
}
