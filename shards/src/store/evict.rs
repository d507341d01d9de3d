//! Removes blocks from a store.
//!
//! Only a repeated read counts as a use of a block. The read that filled it does not, nor do reads of its
//! further bytes, or scans would promote themselves. A block that is being filled is never evicted. Victims are taken
//! in this order:
//!
//! 1. Blocks that were passed to [`Store::demote`].
//! 2. Blocks that were set aside for a `share` that has since outgrown its guarantee.
//! 3. The victims of the `policies`, except those that are protected or within a guarantee.
//! 4. Unpinned blocks under `protection`, so that a read never waits for their memory.
//! 5. Guaranteed blocks and then pinned ones, while at most an eighth of the arena is in flight.

use super::index::BlockNumber;
use super::{BlockId, Store};

impl Store {
    /// Removes a block at once. Its leased sectors stay valid until they are returned, and a fill of the block
    /// continues without effect.
    pub fn remove(&mut self, id: BlockId) {
        let Some(number) = self.index.find(id) else { return };
        self.protections.remove(id);
        let block = self.index.get_mut(number);
        if let Some(place) = block.place.take() {
            self.eviction.of(block).remove(place);
        }
        self.forget(number);
    }

    /// Reports `uses` extra reads of a block to the policy, and ends its protection unless it is pinned. Use it for
    /// data that is known to be needed, which a full store would otherwise treat as a scan and evict first.
    pub fn credit(&mut self, id: BlockId, uses: u8) {
        if !self.protections.is_pinned(id) {
            self.release(id);
        }
        let Some(number) = self.index.find(id) else { return };
        let block = self.index.get_mut(number);
        block.was_reread |= uses > 0;
        if let Some(place) = block.place {
            (0..uses).for_each(|_| self.eviction.of(block).touch(place));
        }
    }

    /// Ends a block's protection, and hands it to the policy as if it were new. Use it for data whose readers have moved
    /// on, which would otherwise look as hot as the data that they still read.
    pub fn forget_reads(&mut self, id: BlockId) {
        self.release(id);
        let Some(number) = self.index.find(id) else { return };
        let block = self.index.get_mut(number);
        let Some(place) = block.place else { return };
        let policy = self.eviction.of(block);
        policy.remove(place);
        block.place = Some(policy.insert(id, block.extents.held_bytes(self.geometry.sector_bytes)));
    }

    /// Marks a block for eviction ahead of the policy's victims, unless it is read before room is needed. Ends its pin.
    pub fn demote(&mut self, id: BlockId) {
        self.unpin(id);
        if let Some(number) = self.index.find(id) {
            self.index.demote(number);
        }
    }

    /// Evicts one block, in the order that the module's documentation lists. Returns false if no block is evictable.
    pub(super) fn evict(&mut self) -> bool {
        if let Some(id) = self.index.take_demoted() {
            self.evictions += 1;
            self.remove(id);
            return true;
        }
        if self.evict_unguaranteed() {
            return true;
        }
        loop {
            let index = &self.index;
            let is_unread =
                |id| index.find(id).is_some_and(|it| !index.get(it).is_read_to_last_extent());
            let Some(id) = self.eviction.evict(&|id| index.may_leave(id), &is_unread) else {
                // A read never waits for the memory of a protected block.
                let weakest = self.protections.unpinned().find(|id| index.may_leave(*id));
                let Some(weakest) = weakest else { return self.evict_guaranteed() };
                self.release(weakest);
                continue;
            };
            let number = self.index.find(id).expect("a policy holds blocks of the index alone");
            let block = self.index.get_mut(number);
            block.place = None;
            if !block.is_protected && !self.set_aside(number) {
                self.evictions += 1;
                self.forget(number);
                return true;
            }
        }
    }

    /// Removes a block from the index and releases its held slots. The policy must no longer have it.
    fn forget(&mut self, number: BlockNumber) {
        self.shares.remove(self.index.get_mut(number));
        self.index.unlink(number);
        let (block, sector_bytes) = (self.index.get_mut(number), self.geometry.sector_bytes);
        block.extents.take_held(|extent| {
            if !extent.is_packed || self.packs.remove(number, &extent, sector_bytes) {
                self.arena.give_back(extent.slot);
            }
        });
        if block.fills == 0 {
            self.index.vacate(number);
        }
    }
}
