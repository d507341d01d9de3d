//! SIEVE (Zhang et al., "SIEVE is simpler than LRU", NSDI 2024) keeps one queue in insertion order, and a hand that
//! moves from the oldest block to the newest. The hand clears the mark of each block that was read since it last
//! passed, and evicts the first unmarked block. New blocks that go unread are evicted quickly, because the hand spends
//! most of its time among them.

use super::queue::{Nodes, Queue};
use super::{Eviction, Place};
use crate::store::BlockId;

/// The policy's state for one block.
#[derive(Default)]
struct BlockState {
    is_visited: bool,
}

/// The SIEVE policy: one queue, and a hand that skips blocks that were read.
pub(crate) struct Sieve {
    nodes: Nodes<BlockState>,
    queue: Queue,
    /// The next block to examine. `None` means the oldest.
    hand: Option<Place>,
}

impl Sieve {
    pub(crate) fn new() -> Sieve {
        Sieve { nodes: Nodes::new(), queue: Queue::new(), hand: None }
    }
}

impl Default for Sieve {
    fn default() -> Sieve {
        Sieve::new()
    }
}

impl Eviction for Sieve {
    fn insert(&mut self, id: BlockId, weight_bytes: u64) -> Place {
        let place = self.nodes.add(id, weight_bytes);
        self.queue.push(&mut self.nodes, place);
        place
    }

    fn touch(&mut self, place: Place) {
        self.nodes.get_mut(place).state.is_visited = true;
    }

    fn grow(&mut self, place: Place, weight_bytes: u64) {
        self.queue.grow(&mut self.nodes, place, weight_bytes);
    }

    fn remove(&mut self, place: Place) {
        if self.hand == Some(place) {
            self.hand = self.nodes.newer(place);
        }
        self.queue.unlink(&mut self.nodes, place);
        self.nodes.forget(place);
    }

    fn evict(&mut self, may_leave: &dyn Fn(BlockId) -> bool) -> Option<BlockId> {
        // One round clears every mark, so two rounds find a victim if any block is evictable.
        for _ in 0..self.queue.blocks() * 2 {
            let place = self.hand.or_else(|| self.queue.oldest())?;
            let node = self.nodes.get_mut(place);
            let id = node.id;
            if !may_leave(id) || std::mem::take(&mut node.state.is_visited) {
                self.hand = self.nodes.newer(place);
            } else {
                self.hand = Some(place);
                self.remove(place);
                return Some(id);
            }
        }
        None
    }

    fn weight_bytes(&self) -> u64 {
        self.queue.weight_bytes()
    }

    fn memory_bytes(&self) -> u64 {
        self.nodes.memory_bytes()
    }
}
