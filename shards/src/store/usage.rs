//! Reports what a store does with its memory.

use super::{ReadKind, Store};

/// The store's memory usage. Held, in-flight, detached and free bytes always add up to the budget. A slot counts in
/// full, however few bytes it holds.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Usage {
    /// The size of the arena, without the ceded slots.
    pub budget_bytes: u64,
    /// Slots that have left the arena to pay for the tables of small objects.
    pub ceded_bytes: u64,
    /// Sectors that can be read.
    pub held_bytes: u64,
    /// Reserved by fills that have not ended.
    pub in_flight_bytes: u64,
    /// Slots that are still leased after an eviction, a removal or an incomplete fill, and scratch slots.
    pub detached_bytes: u64,
    pub free_bytes: u64,
    /// Leased, whether held, in flight or detached; a sector leased twice counts once.
    pub leased_bytes: u64,
    /// The limit on leased memory.
    pub leased_bytes_max: u64,
    /// The lower limit that applies to large reads.
    pub leased_bytes_large_max: u64,
    /// Blocks with a sector held or in flight.
    pub blocks: u64,
    /// The estimated size of the tables outside the arena.
    pub index_bytes: u64,
    /// Reads that returned bytes.
    pub hits: u64,
    /// Blocks that were evicted.
    pub evictions: u64,
}

impl Store {
    /// The number of evicted blocks.
    pub fn evictions(&self) -> u64 {
        self.evictions
    }

    /// The memory usage, as of the last call that changed it.
    pub fn usage(&self) -> Usage {
        let slots = self.arena.counts();
        let bytes = |slots: u32| u64::from(slots) * u64::from(self.geometry.sector_bytes);
        Usage {
            budget_bytes: bytes(slots.all()),
            ceded_bytes: bytes(slots.ceded),
            held_bytes: bytes(slots.held),
            in_flight_bytes: bytes(slots.in_flight),
            detached_bytes: bytes(slots.detached),
            free_bytes: bytes(slots.free),
            leased_bytes: bytes(slots.leased),
            leased_bytes_max: bytes(self.arena.slots_leased_max(ReadKind::Small)),
            leased_bytes_large_max: bytes(self.arena.slots_leased_max(ReadKind::Large)),
            blocks: self.index.blocks() as u64,
            index_bytes: self
                .index
                .memory_bytes(slots.held + slots.in_flight + self.packs.extents())
                + self.packs.memory_bytes()
                + self.arena.table_bytes()
                + self.scratch.memory_bytes()
                + self.protections.memory_bytes()
                + self.shares.memory_bytes()
                + self.eviction.memory_bytes(),
            hits: self.hits,
            evictions: self.evictions,
        }
    }
}
