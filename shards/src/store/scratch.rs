//! Scratch slots, for bytes of the cache device that are sent once and not kept. They belong to no block, and are free
//! again when their last lease returns. The same few slots are reused, so a steady load of such reads evicts nothing.
//! Where the ring has registered some slots, reads that fit into one take those first.

use std::ops::Range;

use nilas_base::ByteRange;

use super::fill::IN_FLIGHT_DIVISOR;
use super::{BlockId, Leases, ReadKind, Store};
use crate::disk::format::PAGE_BYTES;
use crate::io::buffer::Buffer;
use crate::sys::memory::ArenaRange;

/// The most registered slots: one for each read that a shard has in flight at a device.
const REGISTERED_SLOTS_MAX: u32 = 64;
/// Registered slots take at most a 64th of the arena.
const REGISTERED_DIVISOR: u32 = 64;

/// The history of a store's scratch reads.
#[derive(Default)]
pub(super) struct Scratch {
    /// Tags of the pages at which recent reads began and ended, one for each slot of the arena. A new tag overwrites
    /// an old one, so the table forgets at about the pace at which the store would evict.
    recent: Vec<u16>,
    /// The most slots that were detached at one time.
    slots_peak: u32,
}

impl Scratch {
    pub(super) fn memory_bytes(&self) -> u64 {
        (self.recent.capacity() * size_of::<u16>()) as u64
    }

    /// Records the page that holds `offset`; returns whether it was there already.
    fn record(&mut self, id: BlockId, offset: u64) -> bool {
        let [a, b, c, d, e, f, g, h, ..] = id.version;
        // A tag depends only on the low half, so the block's number must lie there too.
        let page = (u64::from(id.index) << 16) + offset / PAGE_BYTES as u64;
        let hash = (u64::from_le_bytes([a, b, c, d, e, f, g, h]) ^ page)
            .wrapping_mul(0x9E37_79B9_7F4A_7C15);
        let index = ((hash >> 32) * self.recent.len() as u64) >> 32;
        let tag = ((hash >> 16) as u16).max(1);
        std::mem::replace(&mut self.recent[index as usize], tag) == tag
    }
}

impl Store {
    pub(crate) fn sector_bytes(&self) -> u64 {
        self.geometry.sector_bytes.into()
    }

    /// Offers up to `bytes_max` of an unused store's slots to `register`, unless it is too small to spare any. If that
    /// returns true, they leave the budget.
    pub(crate) fn register_scratch(
        &mut self,
        bytes_max: u64,
        register: impl FnOnce(ArenaRange) -> bool,
    ) {
        let slots = self.arena.counts().all();
        let count = REGISTERED_SLOTS_MAX.min(slots / REGISTERED_DIVISOR);
        let count = u64::from(count).min(bytes_max / self.sector_bytes()) as u32;
        let block_slots = self.geometry.block_bytes / self.sector_bytes();
        if count > 0 && u64::from((slots - count) / IN_FLIGHT_DIVISOR) >= block_slots {
            self.arena.register(count as usize, register);
        }
    }

    /// Whether bytes that are about to be read from the device should be kept in memory: if that evicts nothing, or if
    /// the read repeats or continues a recent one. Call it once for each read.
    pub fn should_promote(&mut self, id: BlockId, wanted: ByteRange) -> bool {
        self.arena.take_returns();
        let counts = self.arena.counts();
        let sectors = self.geometry.sectors(wanted);
        if counts.free + counts.detached >= sectors + self.spare_slots + self.scratch.slots_peak {
            return true;
        }
        self.scratch.recent.resize(counts.all() as usize, 0);
        let is_recent = self.scratch.record(id, wanted.start);
        self.scratch.record(id, wanted.end);
        is_recent
    }

    /// Empty buffers for `bytes`, a multiple of the page size, in scratch slots; `None` if memory is short.
    pub fn take_scratch(&mut self, bytes: u64) -> Option<Vec<Buffer>> {
        let sector_bytes = u64::from(self.geometry.sector_bytes);
        let slots = bytes.div_ceil(sector_bytes) as u32;
        self.take_returns();
        if slots == 1
            && let Some(room) = self.arena.lend_registered()
        {
            return Some(vec![Buffer::of_slot(room, bytes as usize)]);
        }
        let counts = self.arena.counts();
        if counts.in_flight + counts.detached + slots > counts.all() / IN_FLIGHT_DIVISOR {
            return None;
        }
        self.make_room(slots).ok()?;
        self.scratch.slots_peak = self.scratch.slots_peak.max(counts.detached + slots);
        let buffers = (0..bytes).step_by(sector_bytes as usize).map(|start| {
            let slot = self.arena.take().expect("room was made");
            let room = self.arena.lend(slot);
            self.arena.give_back(slot);
            Some(Buffer::of_slot(room?, (bytes - start).min(sector_bytes) as usize))
        });
        buffers.collect()
    }

    /// Appends leases on the range `wanted` of the data in `buffers`, which came from [`Store::take_scratch`]. If a
    /// lease limit is reached, it leases only a prefix and returns false.
    pub fn lease_scratch(
        &mut self,
        buffers: Vec<Buffer>,
        wanted: Range<usize>,
        kind: ReadKind,
        leases: &mut Leases,
    ) -> bool {
        self.arena.take_returns();
        let mut offset = 0;
        for buffer in buffers {
            let filled = buffer.len();
            let room = buffer.into_room().expect("scratch buffers are slots");
            let slot = room.slot();
            self.arena.accept(room, filled as u32);
            let start = wanted.start.saturating_sub(offset);
            let end = (wanted.end - offset).min(filled);
            let lease = self.arena.lease(slot, start as u32..end as u32, kind);
            if lease.is_none_or(|lease| leases.try_push(lease).is_err()) {
                return false;
            }
            offset += filled;
        }
        true
    }
}
