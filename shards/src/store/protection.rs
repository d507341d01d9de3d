//! Keeps protected blocks in memory until they are read; `policy::protection` has the limits.
//!
//! A new block enters the eviction policy only when its protection ends. A block that the policy already has stays
//! there, so that it keeps its history. If the policy chooses it, [`Store::evict`] keeps it outside the policy instead.

use nilas_base::{ByteRange, Monotonic};

use super::{BlockId, Store};
use crate::policy::protection::Protection;

impl Store {
    /// Protects a block that is held or being filled from eviction until `range` has been read. Reads do not end a pin.
    /// If the block was read when its protection ends, the policy counts `credit` more reads of it.
    pub fn protect(&mut self, id: BlockId, range: ByteRange, kind: Protection, credit: u8) {
        let Some(number) = self.index.find(id) else { return };
        self.protect_shared(number, kind);
        let block = self.index.get_mut(number);
        (block.is_protected, block.is_demoted) = (true, false);
        self.protections.add(id, (range, self.geometry.block_bytes), kind, credit);
        self.weigh_protected(id);
    }

    /// Keeps a new block, whose fill has just begun ahead of its reader, from eviction until its first read.
    pub fn await_read(&mut self, id: BlockId) {
        if self.index.find(id).is_some_and(|number| self.index.get(number).is_new()) {
            self.protect(id, ByteRange::new(0, 0), Protection::Ahead, 0);
        }
    }

    /// Ends a block's protection if that is a pin.
    pub(super) fn unpin(&mut self, id: BlockId) {
        if self.protections.is_pinned(id) {
            self.release(id);
        }
    }

    /// Ends expired protections. New ones are timed from the last call, so call it regularly.
    pub fn expire_protections(&mut self, now: Monotonic) {
        self.protections.set_time(now);
        self.release_excess();
    }

    /// Updates the weight of a protected block. It is evicted whole, so all its sectors count.
    pub(super) fn weigh_protected(&mut self, id: BlockId) {
        let Some(number) = self.index.find(id) else { return };
        let bytes = self.index.get(number).extents.bytes(self.geometry.sector_bytes);
        self.protections.set_weight(id, bytes);
        self.release_excess();
    }

    pub(super) fn release_excess(&mut self) {
        while let Some(id) = self.protections.excess() {
            self.release(id);
        }
    }

    /// Ends a block's protection, and hands the block to the eviction policy.
    pub(super) fn release(&mut self, id: BlockId) {
        let Some(entry) = self.protections.remove(id) else { return };
        let number = self.index.find(id).expect("a removed block is not protected");
        let block = self.index.get_mut(number);
        block.is_protected = false;
        let held_bytes = block.extents.held_bytes(self.geometry.sector_bytes);
        if block.place.is_none() && held_bytes > 0 {
            block.place = Some(self.eviction.of(block).insert(id, held_bytes));
        }
        if let Some(place) = block.place {
            (0..entry.earned_reads()).for_each(|_| self.eviction.of(block).touch(place));
        }
    }
}
