//! S3-FIFO (Yang et al., "FIFO queues are all you need for cache eviction", SOSP 2023), by weight:
//! a small queue takes every newcomer, and only what is read again on its way through gets into
//! the main queue, so a scan passes through a third of the memory.
//! The small queue's third is of what is held, not of the budget: fills in flight may take half of
//! the budget for a while, and the main queue does not pay for them.

use super::ghost::Ghost;
use super::queue::{Nodes, Queue};
use super::{Eviction, Place};
use crate::store::BlockId;

/// The small queue gives while it holds at least one part in so many. The paper has a tenth. A query reads all its
/// columns before the next one reads them again, so a new partition hits on its second read only if it fits here.
const SMALL_DIVISOR: u64 = 3;

/// Reads are counted up to here; so often may a block go round in the main queue unread.
const FREQUENCY_MAX: u8 = 3;

/// Reads on its way through the small queue that take a block into the main one (paper: > 1). The store counts
/// only repeated reads, so one is enough.
const PROMOTION_FREQUENCY: u8 = 1;

/// What the policy knows of a block.
#[derive(Default)]
struct Facts {
    frequency: u8,
    in_main: bool,
}

/// The policy's queues; see the file's head.
pub struct S3Fifo {
    nodes: Nodes<Facts>,
    small: Queue,
    main: Queue,
    ghost: Ghost,
}

impl S3Fifo {
    /// A policy that holds nothing.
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
            } else if node.facts.frequency >= PROMOTION_FREQUENCY {
                // The paper starts again at zero. Then the scan that promotes a hot block would also evict it.
                node.facts = Facts { frequency: node.facts.frequency - 1, in_main: true };
                self.main.push(&mut self.nodes, place);
            } else {
                self.nodes.forget(place);
                // As many ghosts as blocks, which the arena bounds.
                self.ghost.push(id, self.small.blocks() + self.main.blocks() + 1);
                return Some(id);
            }
        }
        None
    }

    fn evict_main(&mut self, may_leave: &dyn Fn(BlockId) -> bool) -> Option<BlockId> {
        // Each round takes one from every frequency, so this many visits find a victim if any
        // block may leave.
        for _ in 0..self.main.blocks() * (usize::from(FREQUENCY_MAX) + 1) {
            let place = self.main.pop(&mut self.nodes)?;
            let node = self.nodes.get_mut(place);
            let id = node.id;
            if may_leave(id) && node.facts.frequency == 0 {
                self.nodes.forget(place);
                return Some(id);
            }
            node.facts.frequency = node.facts.frequency.saturating_sub(1);
            self.main.push(&mut self.nodes, place);
        }
        None
    }

    fn queue_of(&mut self, place: Place) -> (&mut Queue, &mut Nodes<Facts>) {
        let in_main = self.nodes.get(place).facts.in_main;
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
        self.nodes.get_mut(place).facts.in_main = self.ghost.take(id);
        let (queue, nodes) = self.queue_of(place);
        queue.push(nodes, place);
        place
    }

    fn touch(&mut self, place: Place) {
        let facts = &mut self.nodes.get_mut(place).facts;
        facts.frequency = (facts.frequency + 1).min(FREQUENCY_MAX);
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
        // Promotions can take the small queue below its share. Its newcomers must not pay for that.
        self.evict_small(self.weight_bytes().div_ceil(SMALL_DIVISOR), may_leave)
            .or_else(|| self.evict_main(may_leave))
            .or_else(|| self.evict_small(0, may_leave))
            // What the small queue has just promoted, the main queue may give.
            .or_else(|| self.evict_main(may_leave))
    }

    fn weight_bytes(&self) -> u64 {
        self.small.weight_bytes() + self.main.weight_bytes()
    }

    fn memory_bytes(&self) -> u64 {
        self.nodes.memory_bytes() + self.ghost.memory_bytes()
    }
}
