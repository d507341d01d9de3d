//! Protection on the cache device; `policy::protection` has the limits. The areas of a set share one table, because a
//! block has no fixed area. Protected bytes bypass admission, and `reclaim` keeps them.
//!
//! Unlike in memory, a read does not end the protection: most first reads are served from memory, unseen by the device.

use nilas_base::{ByteRange, Monotonic};

use super::{Area, AreaSet};
use crate::policy::protection::{ENTRY_BYTES_MAX, Protection, Protections};
use crate::store::BlockId;

impl AreaSet {
    /// Allows protection, with a table of at most this much memory.
    #[must_use]
    pub fn with_protection(self, table_bytes_max: u64) -> AreaSet {
        let capacity_bytes = self.usable_bytes();
        let entries_max = usize::try_from(table_bytes_max / ENTRY_BYTES_MAX).unwrap_or(usize::MAX);
        self.protections.replace(Protections::new(capacity_bytes, entries_max));
        self
    }

    /// Protects a range of a block, whether or not it has been written yet. Returns whether that is new for any of it.
    pub fn protect(
        &self,
        id: BlockId,
        range: ByteRange,
        block_bytes: u64,
        kind: Protection,
    ) -> bool {
        let mut table = self.protections.borrow_mut();
        let weight_bytes = table.weight_as(id, kind);
        let added_bytes = table.add(id, (range, block_bytes), kind, 0);
        if added_bytes > 0 {
            table.set_weight(id, block_bytes.min(weight_bytes + added_bytes));
        }
        remove_excess(&mut table);
        added_bytes > 0
    }

    /// Whether any byte of `range` is protected.
    pub fn is_protected(&self, id: BlockId, range: ByteRange) -> bool {
        self.protections.borrow().covers(id, range)
    }

    /// Ends a block's protection.
    pub fn unprotect(&self, id: BlockId) {
        self.protections.borrow_mut().remove(id);
    }

    /// Ends a block's protection and resets its use counts. The block then stays only if it is read
    /// again before its segment is reclaimed.
    pub fn release(&self, id: BlockId) {
        self.unprotect(id);
        for area in self.iter() {
            let mut index = area.0.index.borrow_mut();
            for run in index.runs(id).to_vec() {
                (0..run.uses).for_each(|_| index.age(id, run.place));
            }
        }
    }

    /// Ends expired protections. New protections are timed from the last call, so call it
    /// regularly.
    pub fn expire_protections(&self, now: Monotonic) {
        let mut table = self.protections.borrow_mut();
        table.set_time(now);
        remove_excess(&mut table);
    }

    /// The memory of the table of protected blocks.
    pub fn protection_table_bytes(&self) -> u64 {
        self.protections.borrow().memory_bytes()
    }
}

fn remove_excess(table: &mut Protections) {
    while let Some(id) = table.excess() {
        table.remove(id);
    }
}

impl Area {
    /// Whether a record has to stay, for its protection or for the guarantee of its share.
    pub(super) fn is_protected(&self, id: BlockId, range: ByteRange) -> bool {
        self.protections.get().is_some_and(|table| table.borrow().covers(id, range))
            || self.is_guaranteed(id)
    }
}
