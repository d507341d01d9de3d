//! S3-FIFO (Yang et al., "FIFO queues are all you need for cache eviction", SOSP 2023), with weighted blocks.
//!
//! A new block enters the small queue. If it is read again before it reaches the end, it is promoted to the main queue.
//! Otherwise it is evicted, and the ghost queue remembers its ID, so that it enters the main queue directly if it
//! returns soon. The main queue reinserts a block once for each counted read. A scan thus passes through only a third
//! of the memory.
//!
//! That third is of the resident bytes, not of the budget. Fills in flight can take half of the budget for a while, and
//! the main queue must not shrink alone to make room for them.

use super::ghost::Ghost;
use super::queue::{Nodes, Queue};
use super::{Eviction, Place};
use crate::store::BlockId;

/// Victims come from the small queue while it holds at least a third of the weight. The paper uses a tenth. A query
/// reads all its columns before the next query reads them again, so a new partition hits on its second read only if it
/// fits in this queue.
const SMALL_DIVISOR: u64 = 3;

/// The read counter saturates here. It is also how often the main queue can reinsert a block that is no longer read.
const FREQUENCY_MAX: u8 = 3;

/// The reads in the small queue that promote a block (paper: > 1). The store counts only repeated reads, so one is
/// enough.
const PROMOTION_FREQUENCY: u8 = 1;

/// The policy's state for one block.
#[derive(Default)]
struct BlockState {
    frequency: u8,
    in_main: bool,
}

/// The S3-FIFO policy, whose small queue keeps scans out of its main queue.
pub struct S3Fifo {
    nodes: Nodes<BlockState>,
    small: Queue,
    main: Queue,
    ghost: Ghost,
}

impl S3Fifo {
    pub fn new() -> S3Fifo {
        S3Fifo { nodes: Nodes::new(), small: Queue::new(), main: Queue::new(), ghost: Ghost::new() }
    }

    /// Gives up as soon as the small queue weighs less than `weight_bytes_min`.
    fn evict_small(
        &mut self,
        weight_bytes_min: u64,
        may_leave: &dyn Fn(BlockId) -> bool,
    ) -> Option<BlockId> {
        for _ in 0..self.small.blocks() {
            if self.small.weight_bytes() < weight_bytes_min {
                return None;
            }
            let place = self.small.pop(&mut self.nodes)?;
            let node = self.nodes.get_mut(place);
            let id = node.id;
            if !may_leave(id) {
                self.small.push(&mut self.nodes, place);
            } else if node.state.frequency >= PROMOTION_FREQUENCY {
                // The paper resets the count to zero. Then the scan that promotes a hot block would also evict it.
                node.state = BlockState { frequency: node.state.frequency - 1, in_main: true };
                self.main.push(&mut self.nodes, place);
            } else {
                self.nodes.forget(place);
                // Keep as many ghosts as blocks, whose number the arena bounds.
                self.ghost.push(id, self.small.blocks() + self.main.blocks() + 1);
                return Some(id);
            }
        }
        None
    }

    fn evict_main(&mut self, may_leave: &dyn Fn(BlockId) -> bool) -> Option<BlockId> {
        // Each round decrements every frequency, so this many visits find a victim if any block is evictable.
        for _ in 0..self.main.blocks() * (usize::from(FREQUENCY_MAX) + 1) {
            let place = self.main.pop(&mut self.nodes)?;
            let node = self.nodes.get_mut(place);
            let id = node.id;
            if may_leave(id) && node.state.frequency == 0 {
                self.nodes.forget(place);
                return Some(id);
            }
            node.state.frequency = node.state.frequency.saturating_sub(1);
            self.main.push(&mut self.nodes, place);
        }
        None
    }

    fn queue_of(&mut self, place: Place) -> (&mut Queue, &mut Nodes<BlockState>) {
        let in_main = self.nodes.get(place).state.in_main;
        let queue = if in_main { &mut self.main } else { &mut self.small };
        (queue, &mut self.nodes)
    }
}

impl Default for S3Fifo {
    fn default() -> S3Fifo {
        S3Fifo::new()
    }
}

impl Eviction for S3Fifo {
    fn insert(&mut self, id: BlockId, weight_bytes: u64) -> Place {
        let place = self.nodes.add(id, weight_bytes);
        self.nodes.get_mut(place).state.in_main = self.ghost.take(id);
        let (queue, nodes) = self.queue_of(place);
        queue.push(nodes, place);
        place
    }

    fn touch(&mut self, place: Place) {
        let state = &mut self.nodes.get_mut(place).state;
        state.frequency = (state.frequency + 1).min(FREQUENCY_MAX);
    }

    fn grow(&mut self, place: Place, weight_bytes: u64) {
        let (queue, nodes) = self.queue_of(place);
        queue.grow(nodes, place, weight_bytes);
    }

    fn remove(&mut self, place: Place) {
        let (queue, nodes) = self.queue_of(place);
        queue.unlink(nodes, place);
        nodes.forget(place);
    }

    fn evict(&mut self, may_leave: &dyn Fn(BlockId) -> bool) -> Option<BlockId> {
        // Promotions can take the small queue below its share. The victim must then come from the main queue.
        self.evict_small(self.weight_bytes().div_ceil(SMALL_DIVISOR), may_leave)
            .or_else(|| self.evict_main(may_leave))
            .or_else(|| self.evict_small(0, may_leave))
            // The only evictable blocks may be those that were just promoted.
            .or_else(|| self.evict_main(may_leave))
    }

    fn weight_bytes(&self) -> u64 {
        self.small.weight_bytes() + self.main.weight_bytes()
    }

    fn memory_bytes(&self) -> u64 {
        self.nodes.memory_bytes() + self.ghost.memory_bytes()
    }
}
