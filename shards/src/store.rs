//! The memory store: the blocks that one shard caches in DRAM. It is synchronous and single-threaded, does no I/O and
//! never waits. A caller that has to wait gets a result that says so, and retries later.
//!
//! A block is filled sector by sector, or by pages for an `isolated` range, and evicted whole. What it has of a sector
//! is an `extent`, which occupies one slot of the `arena`. The `index` maps blocks to their extents. A `fill` reserves
//! all its slots before it starts. Short extents then move into a `pack`, a slot that they share.
//!
//! `read` leases bytes to readers, `contents` shows them to the node itself, and `evict` makes room.

use std::cell::RefCell;
use std::hash::{Hash, Hasher};
use std::io;
use std::rc::Rc;

use crate::disk::format::PAGE_BYTES;
use crate::policy::eviction::Eviction;
use crate::policy::protection::Protections;
use crate::store::arena::Arena;
use config::Geometry;
use fill::Fill;
use index::Index;
use pack::Packs;
use policies::Policies;
use repeats::Repeats;
use scratch::Scratch;
use share::Shares;

mod arena;
mod batch;
mod config;
mod contents;
mod evict;
mod extent;
mod fill;
mod index;
mod isolated;
mod pack;
mod policies;
mod protection;
mod read;
mod repeats;
mod scratch;
mod share;
#[cfg(test)]
mod tests;
mod usage;

pub use crate::sys::memory::Lease;
pub use batch::take_send;
pub(crate) use config::reserve_one;
pub use config::{INDEX_BYTES_FIXED, INDEX_BYTES_PER_SECTOR_MAX, StoreConfig};
pub use fill::FillPermit;
pub(crate) use isolated::ISOLATED_EXTENTS_MAX;
pub use isolated::ShortRead;
pub(crate) use pack::{is_packable, packed_bytes};
pub(crate) use read::{LEASES_PER_READ_MAX, ZERO_COPY_READ_BYTES_MAX};
pub use read::{Leases, READ_BYTES_MAX, Read, ReadKind, are_spare, leased_bytes};
pub use usage::Usage;

/// At most one block is protected for every four sectors of the arena, which bounds the memory of their table.
const SECTORS_PER_PROTECTED_BLOCK: u32 = 4;

/// Identifies a block by the version of its object (including the geometry and the origin) and its position there.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct BlockId {
    /// The first 16 bytes of SHA-256 of the full identity.
    pub version: [u8; 16],
    /// The block's number in the object, from 0.
    pub index: u32,
}

impl Hash for BlockId {
    /// The version is already a hash, so half of it is enough.
    #[inline]
    fn hash<H: Hasher>(&self, state: &mut H) {
        let [a, b, c, d, e, f, g, h, ..] = self.version;
        state.write_u64(u64::from_le_bytes([a, b, c, d, e, f, g, h]));
        state.write_u32(self.index);
    }
}

/// There is no memory for a fill. Retry when [`Store::reclaim`] returns true.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("no cache memory is available until other reads finish")]
pub struct NoSpace;

/// The cached blocks of one shard and one class of data.
pub struct Store {
    geometry: Geometry,
    arena: Arena,
    index: Index,
    packs: Packs,
    eviction: Policies,
    protections: Protections,
    repeats: Repeats,
    /// Fills whose permit was dropped, and that are not settled yet.
    abandoned: Rc<RefCell<Vec<Fill>>>,
    /// Slots that eviction keeps free, to stand in for evicted ones that a write still leases.
    spare_slots: u32,
    scratch: Scratch,
    shares: Shares,
    hits: u64,
    evictions: u64,
}

impl Store {
    /// Creates an empty store. Fails if the budget is below two blocks or cannot be mapped. Panics if the sector and
    /// block sizes are invalid.
    pub fn new(config: StoreConfig, eviction: Box<dyn Eviction>) -> io::Result<Store> {
        let geometry = config.geometry();
        let arena = Arena::new(config.arena_shape()?, config.doorbell)?;
        let slots = arena.counts().all();
        let protections = Protections::new(
            u64::from(slots) * config.sector_bytes,
            (slots / SECTORS_PER_PROTECTED_BLOCK) as usize,
        );
        Ok(Store {
            geometry,
            arena,
            index: Index::new(),
            packs: Packs::default(),
            eviction: Policies::new(eviction),
            protections,
            repeats: Repeats::default(),
            abandoned: Rc::default(),
            spare_slots: 0,
            scratch: Scratch::default(),
            shares: Shares::default(),
            hits: 0,
            evictions: 0,
        })
    }

    /// Lets sockets send large reads of hot sectors without a copy. The store must still be empty. If the system
    /// refuses, the store is unchanged.
    pub fn enable_zero_copy(&mut self) -> io::Result<()> {
        self.arena.enable_zero_copy()
    }

    /// Keeps up to `bytes` of spliced sectors on huge pages. At worst, sockets hold as much memory beyond the budget.
    pub fn spare_huge_pages(&mut self, bytes: u64) {
        if crate::memory_page_bytes() == PAGE_BYTES {
            self.arena.spare_huge_pages(usize::try_from(bytes).unwrap_or(usize::MAX));
        }
    }

    /// Processes returned leases. Returns true if memory or leases have become available for any reason since the last
    /// call. Callers that got [`Read::Full`] or [`NoSpace`] should then retry.
    pub fn reclaim(&mut self) -> bool {
        self.settle_abandoned();
        self.arena.take_returns();
        self.arena.take_gain()
    }

    /// Processes returned leases, but leaves the notification to [`Store::reclaim`]. Use it to bring the usage up to
    /// date.
    pub fn take_returns(&mut self) {
        self.settle_abandoned();
        self.arena.take_returns();
    }
}
