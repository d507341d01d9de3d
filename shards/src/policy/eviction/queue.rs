//! FIFO queues of blocks, as linked lists that can remove any block in constant time.
//!
//! All queues of a policy share one table of nodes, so a block keeps its `Place` when it changes queues, and the move
//! allocates nothing. The table grows only to the largest number of blocks held at once.

use super::Place;
use crate::store::{BlockId, reserve_one};

/// Marks the end of a list.
const NIL: u32 = u32::MAX;

/// A block's entry. `F` is the policy's own state for the block.
pub(super) struct Node<F> {
    pub(super) id: BlockId,
    pub(super) weight_bytes: u64,
    pub(super) state: F,
    newer: u32,
    older: u32,
}

/// The nodes of all queues of one policy.
pub(super) struct Nodes<F> {
    nodes: Vec<Node<F>>,
    vacant: Vec<u32>,
}

impl<F: Default> Nodes<F> {
    pub(super) fn new() -> Nodes<F> {
        Nodes { nodes: Vec::new(), vacant: Vec::new() }
    }

    /// Adds a node that is not yet in any queue.
    pub(super) fn add(&mut self, id: BlockId, weight_bytes: u64) -> Place {
        let state = F::default();
        let node = Node { id, weight_bytes, state, newer: NIL, older: NIL };
        if let Some(number) = self.vacant.pop() {
            self.nodes[number as usize] = node;
            return Place(number);
        }
        reserve_one(&mut self.nodes);
        self.nodes.push(node);
        Place(self.nodes.len() as u32 - 1)
    }

    /// The next newer node in the same queue.
    pub(super) fn newer(&self, of: Place) -> Option<Place> {
        place(self.get(of).newer)
    }

    /// Frees a node, which must not be in a queue.
    pub(super) fn forget(&mut self, place: Place) {
        self.vacant.push(place.0);
    }

    pub(super) fn get(&self, place: Place) -> &Node<F> {
        &self.nodes[place.0 as usize]
    }

    pub(super) fn get_mut(&mut self, place: Place) -> &mut Node<F> {
        &mut self.nodes[place.0 as usize]
    }

    pub(super) fn memory_bytes(&self) -> u64 {
        let nodes = self.nodes.capacity() * size_of::<Node<F>>();
        (nodes + self.vacant.capacity() * size_of::<u32>()) as u64
    }
}

fn place(number: u32) -> Option<Place> {
    (number != NIL).then_some(Place(number))
}

/// A doubly linked list of nodes, from newest to oldest.
pub(super) struct Queue {
    newest: u32,
    oldest: u32,
    blocks: usize,
    weight_bytes: u64,
}

impl Queue {
    pub(super) fn new() -> Queue {
        Queue { newest: NIL, oldest: NIL, blocks: 0, weight_bytes: 0 }
    }

    pub(super) fn blocks(&self) -> usize {
        self.blocks
    }

    pub(super) fn weight_bytes(&self) -> u64 {
        self.weight_bytes
    }

    /// Returns the oldest node without removing it.
    pub(super) fn oldest(&self) -> Option<Place> {
        place(self.oldest)
    }

    /// Adds weight to a block in this queue.
    pub(super) fn grow<F: Default>(
        &mut self,
        nodes: &mut Nodes<F>,
        place: Place,
        weight_bytes: u64,
    ) {
        nodes.get_mut(place).weight_bytes += weight_bytes;
        self.weight_bytes += weight_bytes;
    }

    /// Puts a node that is in no queue at the newest end.
    pub(super) fn push<F: Default>(&mut self, nodes: &mut Nodes<F>, place: Place) {
        let older = std::mem::replace(&mut self.newest, place.0);
        let node = nodes.get_mut(place);
        (node.newer, node.older) = (NIL, older);
        self.weight_bytes += node.weight_bytes;
        self.blocks += 1;
        match older {
            NIL => self.oldest = place.0,
            older => nodes.get_mut(Place(older)).newer = place.0,
        }
    }

    /// Returns the oldest evictable node without removing it. Older nodes move to the newest end.
    pub(super) fn oldest_evictable<F: Default>(
        &mut self,
        nodes: &mut Nodes<F>,
        may_leave: &dyn Fn(BlockId) -> bool,
    ) -> Option<Place> {
        for _ in 0..self.blocks {
            let place = self.oldest()?;
            if may_leave(nodes.get(place).id) {
                return Some(place);
            }
            self.unlink(nodes, place);
            self.push(nodes, place);
        }
        None
    }

    /// Removes a node, which must be in this queue.
    pub(super) fn unlink<F: Default>(&mut self, nodes: &mut Nodes<F>, place: Place) {
        let node = nodes.get(place);
        let (newer, older) = (node.newer, node.older);
        self.weight_bytes -= node.weight_bytes;
        self.blocks -= 1;
        match newer {
            NIL => self.newest = older,
            newer => nodes.get_mut(Place(newer)).older = older,
        }
        match older {
            NIL => self.oldest = newer,
            older => nodes.get_mut(Place(older)).newer = newer,
        }
    }
}
