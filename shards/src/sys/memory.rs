//! The arena's memory: one anonymous mapping divided into equal slots, each an append-only buffer.
//!
//! Soundness rests on one invariant, which this module enforces alone: a filled byte never changes
//! until its slot is cleared, and a slot is cleared only when it has no outstanding lease. A
//! `Lease` can therefore be read on any thread, even while more bytes are appended to its slot or
//! after the owner is dropped. A `SlotRoom` gives one writer exclusive access to the unfilled part
//! of a slot; its bytes count as filled once the owner accepts them.
//!
//! Dropping a lease or a `SlotRoom` pushes it onto a queue, which the owner drains. Allocation and
//! eviction are in `arena` and `store`.

use std::fmt;
use std::io;
use std::ops::{Deref, Range};
use std::ptr::{self, NonNull};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering, fence};

use crossbeam_queue::ArrayQueue;

use crate::io::doorbell::Doorbell;

mod mapping;
mod pages;
#[cfg(test)]
mod tests;

use mapping::Mapping;
pub(crate) use pages::ArenaRange;

/// A slot's index in the mapping.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct SlotNumber(u32);

impl SlotNumber {
    /// The number as an index into per-slot tables.
    pub(crate) fn index(self) -> usize {
        self.0 as usize
    }
}

/// The owner of the slots. It fills them, leases their filled bytes, and collects returned leases.
pub(crate) struct SlotMemory {
    shared: Arc<Shared>,
    slots: Vec<SlotState>,
    slot_bytes: usize,
    leases_out: usize,
    pages: pages::Pages,
}

#[derive(Clone, Copy, Default)]
struct SlotState {
    filled_bytes: u32,
    leases: u32,
    /// A `SlotRoom` of this slot is outstanding, or was dropped but not yet collected.
    has_room_out: bool,
    /// Large sends that have copied from this slot since it was cleared; see `pages`.
    large_copies: u8,
}

/// A dropped lease or `SlotRoom` that waits for the owner to collect it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Returned {
    Lease(SlotNumber),
    /// A lease that a large send has copied.
    CopiedLease(SlotNumber),
    Room(SlotNumber),
}

/// The state that leases keep alive.
struct Shared {
    mapping: Mapping,
    /// Has capacity for every outstanding lease and `SlotRoom`, so a return never fails or waits.
    returned: ArrayQueue<Returned>,
    /// The owner is waiting for memory, so the next return rings the doorbell.
    wanted: AtomicBool,
    doorbell: Doorbell,
}

impl SlotMemory {
    /// Maps `slots` slots of `slot_bytes` each. At most `leases_max` leases and `SlotRoom`s can be
    /// outstanding.
    pub(crate) fn new(
        slots: u32,
        slot_bytes: u32,
        leases_max: usize,
        doorbell: Doorbell,
    ) -> io::Result<SlotMemory> {
        let slot_bytes = slot_bytes as usize;
        let mapping_bytes = (slots as usize).checked_mul(slot_bytes).ok_or_else(|| {
            io::Error::new(
                io::ErrorKind::InvalidInput,
                "the memory budget exceeds the address space",
            )
        })?;
        let shared = Shared {
            mapping: Mapping::new(mapping_bytes)?,
            returned: ArrayQueue::new(leases_max),
            wanted: AtomicBool::new(false),
            doorbell,
        };
        Ok(SlotMemory {
            shared: Arc::new(shared),
            slots: vec![SlotState::default(); slots as usize],
            slot_bytes,
            leases_out: 0,
            pages: pages::Pages::default(),
        })
    }

    /// Every slot, in the order of the mapping.
    pub(crate) fn numbers(&self) -> impl DoubleEndedIterator<Item = SlotNumber> + use<> {
        (0..self.slots.len() as u32).map(SlotNumber)
    }

    pub(crate) fn filled_bytes(&self, slot: SlotNumber) -> u32 {
        self.slots[slot.index()].filled_bytes
    }

    /// The filled bytes of `slot`.
    pub(crate) fn filled(&self, slot: SlotNumber) -> &[u8] {
        let start = slot.index() * self.slot_bytes;
        let bytes = self.slots[slot.index()].filled_bytes as usize;
        // SAFETY: the slot exists, as above, and its filled bytes lie within it and were written.
        // They change in `append` and `clear` alone, which need `&mut self`.
        unsafe { std::slice::from_raw_parts(self.shared.mapping.base.as_ptr().add(start), bytes) }
    }

    /// Leases on `slot` that have not been collected yet.
    pub(crate) fn leases(&self, slot: SlotNumber) -> u32 {
        self.slots[slot.index()].leases
    }

    /// Leases and `SlotRoom`s of all slots that have not been collected yet.
    pub(crate) fn leases_out(&self) -> u32 {
        self.leases_out as u32
    }

    /// The limit on `leases_out`.
    pub(crate) fn leases_max(&self) -> u32 {
        self.shared.returned.capacity() as u32
    }

    /// Appends `bytes` to `slot`. Panics if they do not fit.
    pub(crate) fn append(&mut self, slot: SlotNumber, bytes: &[u8]) {
        let state = &mut self.slots[slot.index()];
        let filled = state.filled_bytes as usize;
        assert!(bytes.len() <= self.slot_bytes - filled, "a slot holds no more than its size");
        assert!(!state.has_room_out, "what is lent has one writer");
        let start = slot.index() * self.slot_bytes + filled;
        // SAFETY: the slot exists (`slots` was indexed, and the mapping holds as many), and
        // `start..start + len` ends within it. `&mut self` is the one writer. No lease covers
        // unfilled bytes, so nobody reads them and `bytes` cannot overlap them.
        unsafe {
            let target = self.shared.mapping.base.as_ptr().add(start);
            ptr::copy_nonoverlapping(bytes.as_ptr(), target, bytes.len());
        }
        state.filled_bytes += bytes.len() as u32;
    }

    /// Leases filled bytes of `slot`. Returns `None` at the limit on outstanding leases.
    pub(crate) fn lease(&mut self, slot: SlotNumber, range: Range<u32>) -> Option<Lease> {
        let state = &mut self.slots[slot.index()];
        assert!(range.start < range.end, "a lease holds a byte");
        assert!(range.end <= state.filled_bytes, "only filled bytes are leased");
        if self.leases_out == self.shared.returned.capacity() {
            return None;
        }
        self.leases_out += 1;
        state.leases += 1;
        let start = slot.index() * self.slot_bytes + range.start as usize;
        // SAFETY: the slot exists and `start` lies within it, as above.
        let base = unsafe { self.shared.mapping.base.add(start) };
        Some(Lease {
            base,
            bytes: range.end - range.start,
            slot,
            shared: self.shared.clone(),
            is_zero_copy: self.is_hot(slot),
            is_spare: false,
            may_outlive_send: false,
            was_copied: false,
            is_freed: false,
        })
    }

    /// Gives one operation exclusive access to the unfilled bytes of a slot. Returns `None` at the
    /// limit on outstanding leases.
    pub(crate) fn lend(&mut self, slot: SlotNumber) -> Option<SlotRoom> {
        let state = &mut self.slots[slot.index()];
        let filled = state.filled_bytes as usize;
        assert!(filled < self.slot_bytes, "a full slot has no room");
        assert!(!state.has_room_out, "a room is lent only once");
        if self.leases_out == self.shared.returned.capacity() {
            return None;
        }
        self.leases_out += 1;
        state.has_room_out = true;
        // SAFETY: the slot exists, so its first unfilled byte lies within the mapping.
        let base = unsafe { self.shared.mapping.base.add(slot.index() * self.slot_bytes + filled) };
        Some(SlotRoom { base, bytes: self.slot_bytes - filled, slot, shared: self.shared.clone() })
    }

    /// Marks the first `bytes` of `room` as filled. `room` is then returned through the queue as
    /// usual.
    pub(crate) fn accept(&mut self, room: SlotRoom, bytes: u32) {
        assert!(Arc::ptr_eq(&self.shared, &room.shared), "a room goes home");
        assert!(bytes as usize <= room.bytes, "a slot holds no more than its size");
        let state = &mut self.slots[room.slot.index()];
        assert!(state.has_room_out, "it was lent");
        // Drop the writer before its bytes become readable.
        drop(room);
        state.filled_bytes += bytes;
    }

    /// Collects one returned lease or `SlotRoom`.
    pub(crate) fn take_returned(&mut self) -> Option<Returned> {
        let returned = self.shared.returned.pop()?;
        self.leases_out -= 1;
        match returned {
            Returned::Lease(slot) => self.slots[slot.index()].leases -= 1,
            Returned::CopiedLease(slot) => {
                self.slots[slot.index()].leases -= 1;
                self.note_large_copy(slot);
            }
            Returned::Room(slot) => self.slots[slot.index()].has_room_out = false,
        }
        Some(returned)
    }

    /// Whether `slot` has a `SlotRoom` that has not been collected yet.
    pub(crate) fn is_lent(&self, slot: SlotNumber) -> bool {
        self.slots[slot.index()].has_room_out
    }

    /// Whether `slot` has an outstanding lease or `SlotRoom`.
    pub(crate) fn is_out(&self, slot: SlotNumber) -> bool {
        let state = &self.slots[slot.index()];
        state.leases > 0 || state.has_room_out
    }

    /// Empties `slot`, which must have no outstanding lease or `SlotRoom`.
    pub(crate) fn clear(&mut self, slot: SlotNumber) {
        let state = &mut self.slots[slot.index()];
        assert!(state.leases == 0 && !state.has_room_out, "a leased slot is never reused");
        state.filled_bytes = 0;
        self.cool(slot);
    }

    /// Makes the next return ring the doorbell. The caller must check for returns once more
    /// afterwards, because one that arrived just before did not ring.
    pub(crate) fn want_returns(&self) {
        self.shared.wanted.store(true, Ordering::Relaxed);
        // Pairs with the fence in `Lease::drop`: either that side sees the flag, or this side
        // sees the return.
        fence(Ordering::SeqCst);
    }

    /// The memory used for bookkeeping, outside the mapping.
    pub(crate) fn table_bytes(&self) -> u64 {
        // Each queue entry holds a stamp and a slot number, aligned to the stamp.
        let queue_bytes = self.shared.returned.capacity() * 2 * size_of::<usize>();
        (self.slots.capacity() * size_of::<SlotState>() + queue_bytes) as u64
    }
}

/// Read-only bytes of the arena, which do not change until the lease is dropped. A lease may be
/// dropped on any thread, and may outlive its store.
pub struct Lease {
    base: NonNull<u8>,
    bytes: u32,
    slot: SlotNumber,
    shared: Arc<Shared>,
    is_zero_copy: bool,
    is_spare: bool,
    may_outlive_send: bool,
    was_copied: bool,
    is_freed: bool,
}

// SAFETY: the bytes are immutable while the lease lives and the mapping lives as long as `shared`,
// which is itself `Send` and `Sync`.
unsafe impl Send for Lease {}
// SAFETY: as above; `&Lease` gives only `&[u8]`.
unsafe impl Sync for Lease {}

impl Deref for Lease {
    type Target = [u8];

    #[inline]
    fn deref(&self) -> &[u8] {
        // SAFETY: `lease` gave filled bytes of one slot. They are written before they are filled
        // and not again before `clear`, which waits for this lease's return. The return goes
        // through the queue, which orders these reads before the owner's next write.
        unsafe { std::slice::from_raw_parts(self.base.as_ptr(), self.bytes as usize) }
    }
}

impl Lease {
    /// Whether the bytes may be spliced: the slot's pages are replaced rather than overwritten, so
    /// they stay intact after the lease ends.
    pub(crate) fn is_zero_copy(&self) -> bool {
        self.is_zero_copy
    }

    /// Whether the store can do without the lease for as long as a client takes to read.
    #[inline]
    pub(crate) fn is_spare(&self) -> bool {
        self.is_spare
    }

    pub(crate) fn mark_spare(&mut self) {
        self.is_spare = true;
    }

    /// Whether the store allows the lease to be held until the peer has acknowledged its bytes.
    #[inline]
    pub(crate) fn may_outlive_send(&self) -> bool {
        self.may_outlive_send
    }

    pub(crate) fn allow_outliving_send(&mut self) {
        self.may_outlive_send = true;
    }

    /// Counts towards making the slot hot, once the lease is returned.
    pub(crate) fn note_large_copy(&mut self) {
        self.was_copied = true;
    }

    /// An injected bug for testing the simulator: returns the slot while this lease is still
    /// readable. A simulation has one thread, so a read sees old or new bytes, never a partial
    /// write.
    pub(crate) fn free_early(&mut self) {
        if !std::mem::replace(&mut self.is_freed, true) {
            self.give_back();
        }
    }

    fn give_back(&self) {
        let returned = if self.was_copied { Returned::CopiedLease } else { Returned::Lease };
        self.shared.push_returned(returned(self.slot));
    }
}

impl Shared {
    fn push_returned(&self, returned: Returned) {
        self.returned.push(returned).expect("the queue has a place for each that is out");
        // Pairs with the fence in `want_returns`.
        fence(Ordering::SeqCst);
        if self.wanted.load(Ordering::Relaxed) && self.wanted.swap(false, Ordering::Relaxed) {
            self.doorbell.ring();
        }
    }
}

impl Drop for Lease {
    fn drop(&mut self) {
        if crate::mutation::ENABLED && self.is_freed {
            return;
        }
        self.give_back();
    }
}

impl fmt::Debug for Lease {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Lease({} bytes of slot {})", self.bytes, self.slot.0)
    }
}

/// Exclusive access to the unfilled bytes of a slot. It may move to any thread, and may outlive its
/// store.
pub(crate) struct SlotRoom {
    base: NonNull<u8>,
    bytes: usize,
    slot: SlotNumber,
    shared: Arc<Shared>,
}

// SAFETY: the one reference to its bytes, and the mapping lives as long as `shared`, which is itself `Send`.
unsafe impl Send for SlotRoom {}

impl SlotRoom {
    pub(crate) fn slot(&self) -> SlotNumber {
        self.slot
    }

    pub(crate) fn bytes(&self) -> &[u8] {
        // SAFETY: `lend` gave the unfilled bytes of a slot, which are mapped and initialised. While
        // this value exists, `append` and `lend` reject the slot, and leases cover only filled
        // bytes, so nothing else can reach these bytes.
        unsafe { std::slice::from_raw_parts(self.base.as_ptr(), self.bytes) }
    }

    pub(crate) fn bytes_mut(&mut self) -> &mut [u8] {
        // SAFETY: as above, and `&mut self` is the only borrow.
        unsafe { std::slice::from_raw_parts_mut(self.base.as_ptr(), self.bytes) }
    }
}

impl Drop for SlotRoom {
    fn drop(&mut self) {
        self.shared.push_returned(Returned::Room(self.slot));
    }
}

impl fmt::Debug for SlotRoom {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "SlotRoom({} bytes of slot {})", self.bytes, self.slot.0)
    }
}
