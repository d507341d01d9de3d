//! Blocks that were read ahead and whose reader has not reached them. To a scan-resistant policy they look like
//! blocks that nobody wants, so it is told of them only at their first read, or when too many others wait.

use super::{BlockId, Store};

/// Blocks that wait at most: the windows of sixteen large reads.
const AWAITED_MAX: u64 = 256;
/// They may fill one part in so many of the arena.
const AWAITED_DIVISOR: u64 = 4;

impl Store {
    /// Keeps a new block, whose fill has just begun ahead of its reader, from eviction until it is read.
    pub fn await_read(&mut self, id: BlockId) {
        let is_new = self.index.find(id).is_some_and(|number| self.index.get(number).is_new());
        if !is_new || self.awaited.iter().any(|(awaited, _)| *awaited == id) {
            return;
        }
        self.awaited.push_back((id, 0));
        let blocks_max = self.usage().budget_bytes / AWAITED_DIVISOR / self.geometry.block_bytes;
        if self.awaited.len() as u64 > blocks_max.min(AWAITED_MAX) {
            self.stop_awaiting(self.awaited[0].0);
        }
    }

    /// Leaves a block to the policy from now on.
    pub(super) fn stop_awaiting(&mut self, id: BlockId) {
        let at = self.awaited.iter().position(|(awaited, _)| *awaited == id);
        if let Some((_, weight_bytes @ 1..)) = at.and_then(|at| self.awaited.remove(at)) {
            let number = self.index.find(id).expect("a removed block is not awaited");
            self.index.get_mut(number).place = Some(self.eviction.insert(id, weight_bytes));
        }
    }
}
