//! A fill writes a run of a block into reserved slots, in order. Its bytes are readable as soon as they arrive.
//!
//! A fill reserves all its memory when it begins, so it never waits halfway. All fills together take at most half of
//! the arena, so hits are served under any load of misses.
//!
//! Bytes are either copied in with [`Store::append`], or written in place by a device or a socket, which borrows
//! *rooms*: buffers over the unfilled parts of the fill's slots.

use std::cell::RefCell;
use std::fmt;
use std::rc::Rc;

use nilas_base::ByteRange;

use super::extent::weight_bytes;
use super::index::BlockNumber;
use super::{BlockId, NoSpace, Store};
use crate::disk::format::PAGE_BYTES;
use crate::io::buffer::Buffer;
use crate::policy::share::ShareId;

/// Sectors that one receive fills at most.
const RECEIVE_SECTORS_MAX: usize = 64;
/// Fills take at most half of the arena.
pub(super) const IN_FLIGHT_DIVISOR: u32 = 2;

/// The right to fill one run of one block, from its first byte to its last, in order. Dropping the permit without
/// [`Store::end_fill`] ends the fill at its current position.
pub struct FillPermit {
    id: BlockId,
    fill: Option<Fill>,
    abandoned: Rc<RefCell<Vec<Fill>>>,
}

/// A fill in progress.
#[derive(Clone, Copy)]
pub(super) struct Fill {
    block: BlockNumber,
    run: ByteRange,
    written_bytes: u64,
}

impl FillPermit {
    pub fn id(&self) -> BlockId {
        self.id
    }

    /// The run, as bytes of the block.
    pub fn run(&self) -> ByteRange {
        self.fill().run
    }

    /// The unfilled rest of the run, as bytes of the block.
    pub fn remaining(&self) -> ByteRange {
        let fill = self.fill();
        ByteRange::new(fill.run.start + fill.written_bytes, fill.run.end)
    }

    fn fill(&self) -> &Fill {
        self.fill.as_ref().expect("a permit has its fill until its end")
    }
}

impl Drop for FillPermit {
    fn drop(&mut self) {
        self.abandoned.borrow_mut().extend(self.fill.take());
    }
}

impl fmt::Debug for FillPermit {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let remaining = self.fill.map(|_| self.remaining());
        f.debug_struct("FillPermit").field("id", &self.id).field("remaining", &remaining).finish()
    }
}

impl Store {
    /// As [`Store::begin_fill`], and moves the block to a share.
    pub fn begin_fill_in(
        &mut self,
        id: BlockId,
        run: ByteRange,
        share: ShareId,
    ) -> Result<FillPermit, NoSpace> {
        self.settle_abandoned();
        self.index.find_or_add(id);
        self.set_share(id, share);
        self.begin_fill(id, run)
    }

    /// Reserves memory for `run`, which is [missing](Store::missing), and evicts blocks if necessary.
    pub fn begin_fill(&mut self, id: BlockId, run: ByteRange) -> Result<FillPermit, NoSpace> {
        assert!(!run.is_empty() && run.end <= self.geometry.block_bytes, "a run of the block");
        self.settle_abandoned();
        let slots = self.geometry.sectors(run);
        let block = self.index.find_or_add(id);
        // Count the fill before making room, so that this block is not evicted.
        self.index.get_mut(block).fills += 1;
        self.charge_share(block, slots as usize);
        if let Err(error) = self.make_room(slots).and_then(|()| self.make_room_in_tables(slots)) {
            self.index.get_mut(block).fills -= 1;
            self.weigh_shared(block, 0);
            self.drop_if_unused(block);
            return Err(error);
        }
        let take_slot = || self.arena.take().expect("room was made");
        self.index.get_mut(block).extents.add_run(run, self.geometry.sector_bytes, take_slot);
        let fill = Some(Fill { block, run, written_bytes: 0 });
        Ok(FillPermit { id, fill, abandoned: Rc::clone(&self.abandoned) })
    }

    /// Copies in the next bytes of the run, which are readable at once. Panics if they exceed the run.
    pub fn append(&mut self, permit: &mut FillPermit, bytes: &[u8]) {
        assert!(Rc::ptr_eq(&self.abandoned, &permit.abandoned), "a permit is for its own store");
        assert!(bytes.len() as u64 <= permit.remaining().len(), "a fill stays in its run");
        let start = permit.remaining().start;
        let fill = permit.fill.as_mut().expect("a permit has its fill until its end");
        fill.written_bytes += bytes.len() as u64;
        let block = self.index.get(fill.block);
        // Discard the bytes if the block was removed, since no reader can find them.
        let mut rest = if block.linked { bytes } else { &[] };
        for extent in block.extents.onwards(start) {
            if rest.is_empty() {
                return;
            }
            // An accepted room may still be in the return queue.
            self.arena.take_back(extent.slot);
            let room = (extent.length() - self.arena.filled_bytes(extent.slot)) as usize;
            let (now, later) = rest.split_at(room.min(rest.len()));
            self.arena.append(extent.slot, now);
            rest = later;
        }
    }

    /// Lends rooms for the run's next `bytes`, for a device to read whole pages into: one buffer per extent, in order.
    /// Returns none if the block was removed, the next byte does not start an extent, or too much is lent or leased.
    pub fn lend(&mut self, permit: &FillPermit, bytes: u64) -> Vec<Buffer> {
        assert!(Rc::ptr_eq(&self.abandoned, &permit.abandoned), "a permit is for its own store");
        assert!(bytes <= permit.remaining().len(), "a fill stays in its run");
        let sector_bytes = u64::from(self.geometry.sector_bytes);
        let start = permit.remaining().start;
        let block = self.index.get(permit.fill().block);
        let extents = block.extents.onwards(start);
        let starts_extent = extents.first().is_some_and(|extent| extent.range().start == start);
        if !block.linked || !starts_extent || sector_bytes < PAGE_BYTES as u64 {
            return Vec::new();
        }
        let mut rooms = Vec::new();
        let mut left = bytes;
        for extent in extents {
            if left == 0 {
                break;
            }
            let Some(room) = self.arena.lend(extent.slot) else { break };
            let here = left.min(extent.length().into());
            rooms.push(Buffer::of_slot(room, here.next_multiple_of(PAGE_BYTES as u64) as usize));
            left -= here;
        }
        // All or nothing. Dropping the rooms returns them unused.
        if left > 0 { Vec::new() } else { rooms }
    }

    /// Accepts the run's next `bytes`, which were read into the rooms of [`Store::lend`], and makes them readable.
    pub fn accept(&mut self, permit: &mut FillPermit, rooms: Vec<Buffer>, bytes: u64) {
        assert!(bytes <= permit.remaining().len(), "a fill stays in its run");
        let fill = permit.fill.as_mut().expect("a permit has its fill until its end");
        let start = fill.run.start + fill.written_bytes;
        fill.written_bytes += bytes;
        let block = self.index.get(fill.block);
        // Discard the bytes if the block was removed, since no reader can find them.
        if !block.linked {
            return;
        }
        let mut left = bytes;
        for (buffer, extent) in rooms.into_iter().zip(block.extents.onwards(start)) {
            let here = left.min(extent.length().into());
            let room = buffer.into_room().expect("it was lent");
            self.arena.accept(room, here as u32);
            left -= here;
        }
        assert_eq!(left, 0, "as much was lent");
    }

    /// Lends rooms for about `bytes` more of the run, for a socket to receive into: from the next byte to the end of a
    /// sector or of the run. Returns none if the block was removed, or too much is lent or leased. The rooms must be
    /// passed to [`Store::accept_received`], or dropped, before the fill continues.
    pub fn lend_for_receive(&mut self, permit: &FillPermit, bytes: u64) -> Vec<Buffer> {
        assert!(Rc::ptr_eq(&self.abandoned, &permit.abandoned), "a permit is for its own store");
        let block = self.index.get(permit.fill().block);
        if !block.linked {
            return Vec::new();
        }
        // The returns include the rooms of the last receive.
        self.arena.take_returns();
        let (sector_bytes, rest) = (u64::from(self.geometry.sector_bytes), permit.remaining());
        let end = (rest.start + bytes).next_multiple_of(sector_bytes).min(rest.end);
        let count = ((end - rest.start).div_ceil(sector_bytes) as usize).min(RECEIVE_SECTORS_MAX);
        // Allow one more room for an unaligned start, and one for the receiver's own buffer.
        let mut rooms = Vec::with_capacity(count + 2);
        let mut at = rest.start;
        for extent in block.extents.onwards(at).iter().take(RECEIVE_SECTORS_MAX) {
            if at == end || !self.arena.has_spare_leases() {
                break;
            }
            let Some(room) = self.arena.lend(extent.slot) else { break };
            let here = (sector_bytes - at % sector_bytes).min(end - at);
            rooms.push(Buffer::of_slot(room, here as usize));
            at += here;
        }
        rooms
    }

    /// Accepts the filled part of the rooms of [`Store::lend_for_receive`] as the run's next bytes, and makes it
    /// readable.
    pub fn accept_received(&mut self, permit: &mut FillPermit, rooms: Vec<Buffer>) {
        let bytes: u64 = rooms.iter().map(|room| room.len() as u64).sum();
        assert!(bytes <= permit.remaining().len(), "a fill stays in its run");
        let fill = permit.fill.as_mut().expect("a permit has its fill until its end");
        let mut at = fill.run.start + fill.written_bytes;
        fill.written_bytes += bytes;
        let sector_bytes = u64::from(self.geometry.sector_bytes);
        for (number, buffer) in rooms.into_iter().enumerate().filter(|(_, it)| !it.is_empty()) {
            assert!(number == 0 || at.is_multiple_of(sector_bytes), "rooms are filled in order");
            let here = buffer.len() as u32;
            self.arena.accept(buffer.into_room().expect("it was lent"), here);
            at += u64::from(here);
        }
    }

    /// Ends a fill: keeps the extents that are complete.
    /// The rest of its memory is free, or will be when it is no longer leased.
    pub fn end_fill(&mut self, mut permit: FillPermit) {
        assert!(Rc::ptr_eq(&self.abandoned, &permit.abandoned), "a permit is for its own store");
        let fill = permit.fill.take().expect("a permit has its fill until its end");
        self.settle(fill);
    }

    /// Ends the fills whose permits were dropped.
    pub(super) fn settle_abandoned(&mut self) {
        loop {
            let next = self.abandoned.borrow_mut().pop();
            let Some(fill) = next else { return };
            self.settle(fill);
        }
    }

    fn settle(&mut self, fill: Fill) {
        let block = self.index.get_mut(fill.block);
        let reached = fill.run.start + if block.linked { fill.written_bytes } else { 0 };
        block.fills -= 1;
        let kept = block.extents.settle_run(fill.run, reached, |slot, is_kept| match is_kept {
            true => self.arena.keep(slot),
            false => self.arena.give_back(slot),
        });
        self.pack(fill.block, kept.clone());
        let block = self.index.get_mut(fill.block);
        let weight_bytes = weight_bytes(&block.extents.all()[kept], self.geometry.sector_bytes);
        match block.place {
            _ if weight_bytes == 0 => {}
            Some(place) => self.eviction.of(block).grow(place, weight_bytes),
            None if block.is_protected => {}
            None => block.place = Some(self.eviction.of(block).insert(block.id, weight_bytes)),
        }
        if block.is_protected {
            let id = block.id;
            self.weigh_protected(id);
        }
        self.weigh_shared(fill.block, 0);
        self.drop_if_unused(fill.block);
    }

    /// Frees `slots` slots. Fails if fills would then exceed half of the arena, or if too little can be evicted.
    pub(super) fn make_room(&mut self, slots: u32) -> Result<(), NoSpace> {
        let counts = self.arena.counts();
        if counts.in_flight + slots > counts.all() / IN_FLIGHT_DIVISOR {
            return Err(NoSpace);
        }
        self.free_slots(slots)
    }

    /// Repacks and evicts blocks until `slots` slots are free.
    pub(super) fn free_slots(&mut self, slots: u32) -> Result<(), NoSpace> {
        if !self.has_room(slots) {
            self.arena.take_returns();
        }
        while !self.has_room(slots) {
            if !self.repack() && !self.evict() {
                self.arena.take_returns_and_want_more();
                let free = self.arena.counts().free;
                return if free < slots { Err(NoSpace) } else { Ok(()) };
            }
        }
        Ok(())
    }

    fn has_room(&self, slots: u32) -> bool {
        let counts = self.arena.counts();
        counts.free >= slots + self.spare_slots.saturating_sub(counts.detached)
    }

    fn drop_if_unused(&mut self, number: BlockNumber) {
        let block = self.index.get(number);
        if block.fills > 0 || !block.extents.all().is_empty() {
            return;
        }
        if block.linked {
            self.protections.remove(block.id);
            self.shares.remove(self.index.get_mut(number));
            self.index.unlink(number);
        }
        self.index.vacate(number);
    }
}
