//! Loads packs into the cache ahead of sequential readers; `sequences` decides what to load. The cache cannot do this by
//! itself, because consecutive bytes of a device lie in many objects.
//!
//! No data is held here, and packs never change. A read still finds its sources through the map, so read-ahead can be
//! wasted by a write or a rollback, but cannot change a result.

mod sequences;
#[cfg(test)]
mod tests;

use std::rc::Rc;
use std::time::Duration;

use nilas_base::{ByteRange, MIB};

use crate::content::Content;
use crate::dirty::Fill;
use crate::format::Run;
use crate::store::Store;
use sequences::Sequence;
pub(crate) use sequences::Sequences;

/// A new pack takes a HEAD and then its GETs. At 30 ms each, this window feeds a reader of about 1 GiB/s.
const WINDOW_BYTES_MAX: u64 = 64 * MIB;
/// All windows share one part in so many of the data cache. That is half of what the cache protects until it is read.
const CACHE_DIVISOR: u64 = 8;
/// The readers among which that part is divided. A sequence that is shorter than the smallest share is not counted.
const READERS_MAX: u64 = 128;
/// How long a reader is counted at a time. Nothing tells when it has finished.
const COUNTED_TIME: Duration = Duration::from_secs(1);
/// The runs of one shard that wait for the HEAD of their pack.
const LOOKUPS_MAX: usize = 64;

impl Content {
    /// Notes a client's read, and starts to load what is likely to follow. It never waits.
    pub(crate) fn read_ahead(&self, read: ByteRange) {
        if !self.store.reads_ahead {
            return;
        }
        let mut sequences = self.sequences.borrow_mut();
        let Some(sequence) = sequences.note(read) else { return };
        let window_bytes_max = share_of_cache(&self.store, sequence).min(WINDOW_BYTES_MAX);
        let runs = sequence.advance(&self.map.borrow(), window_bytes_max);
        runs.into_iter().filter(|run| !self.seems_overwritten(run)).for_each(|run| self.load(run));
    }

    /// Checks only both ends, since a run can lie under thousands of writes.
    fn seems_overwritten(&self, run: &Run) -> bool {
        let is_dirty =
            |at| self.dirty.borrow().first_piece(ByteRange::new(at, at + 1)).1 != Fill::Below;
        is_dirty(run.offset) && is_dirty(run.offset + run.length - 1)
    }

    fn load(&self, run: Run) {
        let Some(lookup) = self.cached(run.pack).prefetch(run.stored_range()) else { return };
        let store = Rc::clone(&self.store);
        if store.lookups.get() < LOOKUPS_MAX {
            store.lookups.update(|count| count + 1);
            self.store.local.shard.spawn_caller(async move {
                lookup.await;
                store.lookups.update(|count| count - 1);
            });
        }
    }
}

/// Counts a sequence among the node's readers, and returns the bytes that each of them may have ahead.
fn share_of_cache(store: &Rc<Store>, sequence: &mut Sequence) -> u64 {
    let (shard, readers) = (&store.local.shard, &store.shared.sequential_readers);
    let shard_bytes = shard.owner.stores.borrow().data.usage().budget_bytes;
    let bytes = shard_bytes * u64::from(shard.geometry.shards) / CACHE_DIVISOR;
    let now = store.local.now();
    if sequence.counted_until.is_none_or(|until| until <= now)
        && sequence.read_bytes() >= bytes / READERS_MAX
        && readers.get() < READERS_MAX
    {
        sequence.counted_until = Some(now.after(COUNTED_TIME));
        readers.add(1);
        let store = Rc::clone(store);
        shard.spawn(async move {
            store.reactor().sleep(COUNTED_TIME).await;
            store.shared.sequential_readers.subtract(1);
        });
    }
    bytes / readers.get().max(1)
}
