//! FIFO and LRU, which both evict the oldest block of a single queue. FIFO keeps blocks in insertion order, and is the
//! baseline for the other policies. LRU moves a block to the newest end when it is read. Under both, a scan that is
//! larger than the memory evicts all hot data.

use super::queue::{Nodes, Queue};
use super::{Eviction, Place};
use crate::store::BlockId;

/// A policy with a single queue. A block moves to the newest end if it is the oldest but cannot be evicted, or if it is
/// read and `READS_RENEW` is set.
pub(crate) struct OneQueue<const READS_RENEW: bool> {
    nodes: Nodes<()>,
    queue: Queue,
}

/// First in, first out.
pub(crate) type Fifo = OneQueue<false>;

/// Least recently used.
pub(crate) type Lru = OneQueue<true>;

impl<const READS_RENEW: bool> OneQueue<READS_RENEW> {
    pub(crate) fn new() -> Self {
        Self { nodes: Nodes::new(), queue: Queue::new() }
    }

    /// The next candidate for eviction.
    pub(crate) fn oldest(&self) -> Option<BlockId> {
        self.queue.oldest().map(|place| self.nodes.get(place).id)
    }
}

impl<const READS_RENEW: bool> Default for OneQueue<READS_RENEW> {
    fn default() -> Self {
        Self::new()
    }
}

impl<const READS_RENEW: bool> Eviction for OneQueue<READS_RENEW> {
    fn insert(&mut self, id: BlockId, weight_bytes: u64) -> Place {
        let place = self.nodes.add(id, weight_bytes);
        self.queue.push(&mut self.nodes, place);
        place
    }

    fn touch(&mut self, place: Place) {
        if READS_RENEW {
            self.queue.unlink(&mut self.nodes, place);
            self.queue.push(&mut self.nodes, place);
        }
    }

    fn grow(&mut self, place: Place, weight_bytes: u64) {
        self.queue.grow(&mut self.nodes, place, weight_bytes);
    }

    fn remove(&mut self, place: Place) {
        self.queue.unlink(&mut self.nodes, place);
        self.nodes.forget(place);
    }

    fn evict(&mut self, may_leave: &dyn Fn(BlockId) -> bool) -> Option<BlockId> {
        let place = self.queue.oldest_evictable(&mut self.nodes, may_leave)?;
        let id = self.nodes.get(place).id;
        self.remove(place);
        Some(id)
    }

    fn weight_bytes(&self) -> u64 {
        self.queue.weight_bytes()
    }

    fn memory_bytes(&self) -> u64 {
        self.nodes.memory_bytes()
    }
}
