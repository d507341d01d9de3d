//! The arena is a shard's DRAM budget, divided into slots of one sector each. It tracks the state of each slot, and
//! enforces the lease limits. The store's `index` maps blocks to slots, and `sys::memory` owns the memory and explains
//! why leasing it is sound.
//!
//! A fill takes a *free* slot, which is then *in flight*, and *held* once the fill keeps it. A slot that is released
//! while it is leased becomes *detached*, and is free when its last lease returns. A lease may be dropped on any
//! thread, so it returns through a queue, which [`Arena::take_returns`] drains.
//!
//! There are two limits: on the slots that are leased, and on the number of leases, which bounds that queue. A *room*
//! is the unfilled rest of a slot, lent to one I/O operation to write into. It returns through the same queue.

use std::collections::VecDeque;
use std::io;
use std::ops::Range;

use crate::io::doorbell::Doorbell;
use crate::store::ReadKind;
use crate::sys::memory::{ArenaRange, Lease, Returned, SlotMemory, SlotNumber, SlotRoom};
use crate::sys::page::memory_page_bytes;
use crate::sys::splice;

/// A quarter of each lease limit is reserved for small reads.
const SMALL_SHARE_DIVISOR: u32 = 4;
/// A lease may outlive its send only while at most a quarter of the limit for large reads is in use.
const OUTLIVING_DIVISOR: u32 = 4;

/// The state of a slot. The slots in the first four states add up to the budget.
#[derive(Clone, Copy, PartialEq, Eq)]
enum SlotUse {
    Free,
    /// Reserved by a fill that has not ended.
    InFlight,
    /// Holds an extent of a block in the index, or is a pack.
    Held,
    /// In no block, but still leased or lent. It becomes free at the last return.
    Detached,
    /// Reserved for small reads from the device, and not part of the budget.
    Registered,
    /// Its memory was given back to the system, and is no longer part of the budget.
    Ceded,
}

/// The size of an arena, and its lease limits.
pub(crate) struct ArenaShape {
    pub(crate) slots: u32,
    pub(crate) slot_bytes: u32,
    /// Slots that may be leased at one time.
    pub(crate) slots_leased_max: u32,
    /// Leases that may be outstanding at one time.
    pub(crate) leases_max: usize,
}

/// The number of slots in each state.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct SlotCounts {
    pub(crate) free: u32,
    pub(crate) in_flight: u32,
    pub(crate) held: u32,
    pub(crate) detached: u32,
    /// These are also counted as in flight, held or detached, unless they are registered.
    pub(crate) leased: u32,
    pub(crate) ceded: u32,
}

impl SlotCounts {
    pub(crate) fn all(self) -> u32 {
        self.free + self.in_flight + self.held + self.detached
    }
}

/// Equal slots in one mapping, with the state of each.
pub(crate) struct Arena {
    memory: SlotMemory,
    uses: Vec<SlotUse>,
    /// A stack, so that memory that was never needed is never touched.
    free: VecDeque<SlotNumber>,
    counts: SlotCounts,
    slots_leased_max: u32,
    /// Whether a slot or lease was released, or a fill's slot was kept, since the last call of `take_gain`.
    gained: bool,
    /// The registered slots that are not in use.
    registered: Vec<SlotNumber>,
}

impl Arena {
    pub(crate) fn new(shape: ArenaShape, doorbell: Doorbell) -> io::Result<Arena> {
        let memory = SlotMemory::new(shape.slots, shape.slot_bytes, shape.leases_max, doorbell)?;
        Ok(Arena {
            free: memory.numbers().rev().collect(),
            uses: vec![SlotUse::Free; shape.slots as usize],
            counts: SlotCounts { free: shape.slots, ..SlotCounts::default() },
            slots_leased_max: shape.slots_leased_max,
            gained: false,
            registered: Vec::new(),
            memory,
        })
    }

    pub(crate) fn counts(&self) -> SlotCounts {
        self.counts
    }

    /// Takes a free slot, and marks it as in flight.
    pub(crate) fn take(&mut self) -> Option<SlotNumber> {
        let slot = self.free.pop_back()?;
        self.set_use(slot, SlotUse::InFlight);
        Some(slot)
    }

    /// Marks a slot that is in flight as held.
    pub(crate) fn keep(&mut self, slot: SlotNumber) {
        assert!(self.uses[slot.index()] == SlotUse::InFlight, "only a fill's slot is kept");
        self.set_use(slot, SlotUse::Held);
        self.gained = true;
    }

    /// Releases a slot that is in flight or held. It becomes free now, or when its last lease returns.
    pub(crate) fn give_back(&mut self, slot: SlotNumber) {
        let before = self.uses[slot.index()];
        assert!(matches!(before, SlotUse::InFlight | SlotUse::Held), "given back once");
        if self.memory.is_out(slot) {
            self.set_use(slot, SlotUse::Detached);
        } else {
            self.free_slot(slot);
        }
        self.gained = true;
    }

    pub(crate) fn append(&mut self, slot: SlotNumber, bytes: &[u8]) {
        assert!(self.uses[slot.index()] == SlotUse::InFlight, "only a fill appends");
        self.memory.append(slot, bytes);
    }

    /// Appends an extent to a pack, and returns its offset there.
    pub(crate) fn append_to_held(&mut self, slot: SlotNumber, bytes: &[u8]) -> u32 {
        assert!(self.uses[slot.index()] == SlotUse::Held, "a pack is held");
        // The room through which its first extent was filled may still be in the return queue.
        self.take_back(slot);
        let start = self.memory.filled_bytes(slot);
        self.memory.append(slot, bytes);
        start
    }

    /// Whether a reader or an I/O operation still uses a slot, so that releasing it would not free it.
    pub(crate) fn is_out(&self, slot: SlotNumber) -> bool {
        self.memory.is_out(slot)
    }

    /// Gives the memory of a free slot back to the system for good, if possible that of one that was never used.
    /// Returns false if none is free or the memory is locked.
    pub(crate) fn cede(&mut self) -> bool {
        let Some(&slot) = self.free.front() else { return false };
        if self.memory.discard(slot).is_err() {
            return false;
        }
        self.free.pop_front();
        self.set_use(slot, SlotUse::Ceded);
        true
    }

    /// Lends the unfilled rest of a slot in flight to one operation. Returns `None` if too many leases are outstanding.
    pub(crate) fn lend(&mut self, slot: SlotNumber) -> Option<SlotRoom> {
        assert!(self.uses[slot.index()] == SlotUse::InFlight, "only a fill is lent to");
        self.memory.lend(slot)
    }

    /// Marks the first `bytes` of a room as filled.
    pub(crate) fn accept(&mut self, room: SlotRoom, bytes: u32) {
        self.memory.accept(room, bytes);
    }

    /// Whether rooms may be lent for a long time. Half of the leases are kept for readers.
    pub(crate) fn has_spare_leases(&self) -> bool {
        self.memory.leases_out() < self.memory.leases_max() / 2
    }

    /// Whether `count` more leases would leave large reads far below both limits.
    pub(crate) fn has_ample_leases(&self, count: u32) -> bool {
        self.counts.leased + count <= self.slots_leased_max(ReadKind::Large) / 2
            && self.memory.leases_out() + count <= self.memory.leases_max() / 8
    }

    /// Processes the returns if the slot's room is still recorded as lent.
    pub(crate) fn take_back(&mut self, slot: SlotNumber) {
        if self.memory.is_lent(slot) {
            self.take_returns();
        }
    }

    pub(crate) fn filled_bytes(&self, slot: SlotNumber) -> u32 {
        self.memory.filled_bytes(slot)
    }

    pub(crate) fn filled(&self, slot: SlotNumber) -> &[u8] {
        self.memory.filled(slot)
    }

    /// The limit on leased slots for this kind of read.
    pub(crate) fn slots_leased_max(&self, kind: ReadKind) -> u32 {
        without_small_share(self.slots_leased_max, kind)
    }

    /// Leases filled bytes of `slot`. Returns `None` at a limit for this kind of read.
    pub(crate) fn lease(
        &mut self,
        slot: SlotNumber,
        range: Range<u32>,
        kind: ReadKind,
    ) -> Option<Lease> {
        let first = self.memory.leases(slot) == 0;
        if first && self.counts.leased >= self.slots_leased_max(kind) {
            return None;
        }
        if self.memory.leases_out() >= without_small_share(self.memory.leases_max(), kind) {
            return None;
        }
        let mut lease = self.memory.lease(slot, range)?;
        self.counts.leased += u32::from(first);
        // Leases that wait for clients thus never exceed half of the limit, and the other half keeps circulating.
        if self.has_ample_leases(0) {
            lease.mark_spare();
            // Not even a time limit recovers a lease once its send has completed, so these stay lower still.
            if self.counts.leased <= self.slots_leased_max(ReadKind::Large) / OUTLIVING_DIVISOR {
                lease.allow_outliving_send();
            }
        }
        Some(lease)
    }

    pub(crate) fn enable_zero_copy(&mut self) -> io::Result<()> {
        splice::probe().and_then(|()| self.memory.enable_splicing(memory_page_bytes()))
    }

    pub(crate) fn spare_huge_pages(&mut self, bytes: usize) {
        self.memory.spare_huge_pages(bytes);
    }

    /// Offers the last `count` slots of an unused arena to `register`, and sets them aside if it returns true.
    pub(crate) fn register(&mut self, count: usize, register: impl FnOnce(ArenaRange) -> bool) {
        assert_eq!(self.free.len(), self.uses.len(), "no slot has been used");
        if register(self.memory.registrable(count)) {
            self.registered = self.free.drain(..count).collect();
            self.registered.iter().for_each(|slot| self.uses[slot.index()] = SlotUse::Registered);
            self.counts.free -= count as u32;
        }
    }

    /// Lends the room of a registered slot. The slot is available again once the room and its leases have returned.
    pub(crate) fn lend_registered(&mut self) -> Option<SlotRoom> {
        let room = self.memory.lend(*self.registered.last()?)?;
        self.registered.pop();
        Some(room)
    }

    /// Whether large reads of a slot are sent without a copy.
    pub(crate) fn is_hot(&self, slot: SlotNumber) -> bool {
        self.memory.is_hot(slot)
    }

    /// Processes all returned leases and rooms. The loop is bounded by the limit on outstanding leases.
    pub(crate) fn take_returns(&mut self) {
        while let Some(returned) = self.memory.take_returned() {
            self.gained = true;
            let slot = match returned {
                Returned::Lease(slot) | Returned::CopiedLease(slot) => {
                    self.counts.leased -= u32::from(self.memory.leases(slot) == 0);
                    slot
                }
                Returned::Room(slot) => slot,
            };
            match self.uses[slot.index()] {
                SlotUse::Detached if !self.memory.is_out(slot) => self.free_slot(slot),
                SlotUse::Registered if !self.memory.is_out(slot) => {
                    self.memory.clear(slot);
                    self.registered.push(slot);
                }
                _ => {}
            }
        }
    }

    /// As [`Arena::take_returns`], and makes the next return ring the doorbell. Call it before waiting.
    pub(crate) fn take_returns_and_want_more(&mut self) {
        self.memory.want_returns();
        self.take_returns();
    }

    /// Whether slots or leases were gained since the last call.
    pub(crate) fn take_gain(&mut self) -> bool {
        std::mem::take(&mut self.gained)
    }

    /// The size of the tables outside the arena's memory.
    pub(crate) fn table_bytes(&self) -> u64 {
        let tables = self.uses.capacity() * size_of::<SlotUse>()
            + self.free.capacity() * size_of::<SlotNumber>();
        tables as u64 + self.memory.table_bytes()
    }

    fn free_slot(&mut self, slot: SlotNumber) {
        self.memory.clear(slot);
        self.set_use(slot, SlotUse::Free);
        self.free.push_back(slot);
    }

    fn set_use(&mut self, slot: SlotNumber, after: SlotUse) {
        let before = std::mem::replace(&mut self.uses[slot.index()], after);
        *self.count_of(before) -= 1;
        *self.count_of(after) += 1;
    }

    fn count_of(&mut self, slot_use: SlotUse) -> &mut u32 {
        match slot_use {
            SlotUse::Free => &mut self.counts.free,
            SlotUse::InFlight => &mut self.counts.in_flight,
            SlotUse::Held => &mut self.counts.held,
            SlotUse::Detached => &mut self.counts.detached,
            SlotUse::Ceded => &mut self.counts.ceded,
            SlotUse::Registered => unreachable!("a registered slot keeps its use"),
        }
    }
}

/// The part of a limit that this kind of read may use. It is at least one, so that every read can make progress.
fn without_small_share(limit: u32, kind: ReadKind) -> u32 {
    match kind {
        ReadKind::Small => limit,
        ReadKind::Large => (limit - limit / SMALL_SHARE_DIVISOR).max(1),
    }
}
