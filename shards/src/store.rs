//! The memory store: the blocks that one shard caches in DRAM. It is synchronous and single-threaded, does no I/O and
//! never waits. A caller that has to wait gets a result that says so, and retries later.
//!
//! **Blocks and sectors.** A block is filled sector by sector and evicted whole. Each sector occupies one slot of the
//! `arena`, and the `index` maps blocks to slots. A `fill` reserves all its slots before it starts. Small objects then
//! move into a `pack`, a slot that they share.
//!
//! **Leases.** A read copies nothing: it returns [`Lease`]s, which are references to slots that any thread may hold. A
//! slot is reused only after its last lease has returned, even if its block is evicted earlier. Leased memory is
//! limited, so that stalled clients cannot hold the whole arena. The limit counts sectors, because a lease on one byte
//! keeps its whole sector in memory. Large reads cannot use the last quarter of the limit, so they cannot starve small
//! ones. At the limit a read returns [`Read::Full`], and [`Store::reclaim`] says when to retry.
//!
//! **Eviction.** Only a repeated read counts as a use of a block. The read that filled it does not, nor do reads of its
//! further bytes, or scans would promote themselves. A block that is being filled is never evicted. Victims are taken
//! in this order:
//!
//! 1. Blocks that were passed to [`Store::demote`].
//! 2. Blocks that were set aside for a `share` that has since outgrown its guarantee.
//! 3. The victims of the `policies`, except those that are protected or within a guarantee.
//! 4. Unpinned blocks under `protection`, so that a read never waits for their memory.
//! 5. Guaranteed blocks and then pinned ones, while at most an eighth of the arena is in flight.

use std::cell::RefCell;
use std::hash::{Hash, Hasher};
use std::io;
use std::rc::Rc;

use arrayvec::ArrayVec;
use nilas_base::ByteRange;

use crate::disk::format::PAGE_BYTES;
use crate::io::zero_copy;
use crate::policy::eviction::Eviction;
use crate::policy::protection::Protections;
use crate::store::arena::Arena;
use config::Geometry;
use fill::Fill;
use index::{BlockNumber, Index};
use pack::Packs;
use policies::Policies;
use repeats::Repeats;
use scratch::Scratch;
use share::Shares;

mod arena;
mod batch;
mod config;
mod fill;
mod index;
mod pack;
mod policies;
mod protection;
mod repeats;
mod scratch;
mod sector;
mod share;
#[cfg(test)]
mod tests;

pub use crate::sys::memory::Lease;
pub use batch::take_send;
pub(crate) use config::reserve_one;
pub use config::{INDEX_BYTES_FIXED, INDEX_BYTES_PER_SECTOR_MAX, StoreConfig};
pub use fill::FillPermit;
pub(crate) use pack::packed_bytes;

/// The most leases that one read returns.
pub(crate) const LEASES_PER_READ_MAX: usize = 16;

/// The most bytes that one read returns, unless they are hot enough to be sent without a copy.
pub const READ_BYTES_MAX: u64 = 256 << 10;

/// The limit for hot bytes. A zero-copy send has mostly fixed costs, so fewer and larger sends are cheaper.
pub(crate) const ZERO_COPY_READ_BYTES_MAX: u64 = 512 << 10;

/// Device writes lease sectors only while less than an eighth of the lease limit is in use, which is 3 % of the arena.
/// A device that hangs therefore starves no reader.
const WRITE_LEASES_DIVISOR: u32 = 8;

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

/// The size of the response, which decides how much of the lease limits a read may use.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReadKind {
    /// Part of a small response. It may use the full limits.
    Small,
    /// Part of a large response, whose client may stall for a long time. It leaves a reserve for small reads.
    Large,
}

/// The parts of one read, in order and without gaps.
pub type Leases = ArrayVec<Lease, LEASES_PER_READ_MAX>;

/// The total length of the leases.
#[inline]
pub fn leased_bytes(leases: &[Lease]) -> u64 {
    leases.iter().map(|lease| lease.len() as u64).sum()
}

/// The result of a read.
#[expect(clippy::large_enum_variant, reason = "a hit is the usual case and allocates nothing")]
#[derive(Debug)]
pub enum Read {
    /// A prefix of the requested range: at least one byte, and at most [`READ_BYTES_MAX`], or twice that if it is hot.
    /// [`Store::read_batch`] may return more.
    Hit(Leases),
    /// The first requested byte is in flight. Retry when its fill has progressed.
    Filling,
    /// The first requested byte is neither held nor in flight.
    Miss,
    /// The lease limit for this kind of read is reached. Retry when [`Store::reclaim`] returns true.
    Full,
}

/// There is no memory for a fill. Retry when [`Store::reclaim`] returns true.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("no cache memory is available until other reads finish")]
pub struct NoSpace;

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

    /// Enables [`Store::lease_for_write`] for writes of at most `in_flight_bytes_max` together, and keeps as much
    /// memory free as they may lease. Otherwise evicting a block that is being written would free nothing, and a hot
    /// block would be evicted next.
    pub fn enable_write_leases(&mut self, in_flight_bytes_max: u64) {
        let sector_bytes = u64::from(self.geometry.sector_bytes);
        assert!(sector_bytes >= PAGE_BYTES as u64, "a device writes whole pages");
        let slots = (in_flight_bytes_max / sector_bytes).min(self.write_leases_max().into());
        self.spare_slots = slots as u32;
    }

    fn write_leases_max(&self) -> u32 {
        self.arena.slots_leased_max(ReadKind::Small) / WRITE_LEASES_DIVISOR
    }

    /// Leases a prefix of `want`, which lies within the block and within the object.
    pub fn read(&mut self, id: BlockId, want: ByteRange, kind: ReadKind) -> Read {
        self.read_up_to(id, want, kind, READ_BYTES_MAX)
    }

    /// As [`Store::read`], but does not count as a use of the block, and ends no protection.
    pub fn peek(&mut self, id: BlockId, want: ByteRange, kind: ReadKind) -> Read {
        let mut leases = Leases::new();
        match self.lease(id, (want, kind), READ_BYTES_MAX, &mut leases) {
            Some((_, stop)) if leases.is_empty() => stop.without_bytes(),
            Some(_) => Read::Hit(leases),
            None => Read::Miss,
        }
    }

    #[inline]
    fn read_up_to(&mut self, id: BlockId, want: ByteRange, kind: ReadKind, bytes_max: u64) -> Read {
        let mut leases = Leases::new();
        let Some((number, stop)) = self.lease(id, (want, kind), bytes_max, &mut leases) else {
            return Read::Miss;
        };
        let block = self.index.get_mut(number);
        if leases.is_empty() {
            block.expect_read(want.start);
            return stop.without_bytes();
        }
        self.hits += 1;
        let read = ByteRange { start: want.start, end: want.start + leased_bytes(&leases) };
        let is_repeated = block.note_read(read);
        if is_repeated && let Some(place) = block.place {
            self.eviction.of(block).touch(place);
        }
        if block.is_rereading {
            self.repeats.note(block, read);
        }
        if block.is_protected
            && self.protections.note_read(id, read, is_repeated && block.place.is_none())
        {
            self.release(id);
        }
        Read::Hit(leases)
    }

    /// Leases a prefix of `want`. Returns `None` if the block is not in the index.
    #[inline]
    fn lease(
        &mut self,
        id: BlockId,
        (want, kind): (ByteRange, ReadKind),
        bytes_max: u64,
        leases: &mut Leases,
    ) -> Option<(BlockNumber, Stop)> {
        assert!(!want.is_empty(), "a read wants a byte");
        assert!(want.end <= self.geometry.block_bytes, "a read ends in its block");
        self.settle_abandoned();
        // How a large read is sent depends on the outstanding leases, and on how the returned ones were sent.
        if want.len() >= zero_copy::BYTES_MIN as u64 {
            self.arena.take_returns();
        }
        let number = self.index.find(id)?;
        let mut stop = self.lease_prefix(number, (want, kind), bytes_max, leases);
        if leases.is_empty() && stop == Stop::LeaseLimit {
            self.arena.take_returns_and_want_more();
            stop = self.lease_prefix(number, (want, kind), bytes_max, leases);
        }
        Some((number, stop))
    }

    /// The first run of sectors in `want` that is neither held nor in flight, as bytes of the
    /// block; clipped to `block_len`, the block's length in this object.
    pub fn missing(&self, id: BlockId, want: ByteRange, block_len: u64) -> Option<ByteRange> {
        let present = ByteRange::new(0, block_len);
        let sectors = self.geometry.sectors(want.intersection(present)?);
        let gap = match self.index.find(id) {
            Some(number) => self.index.get(number).sectors.first_gap(sectors)?,
            None => sectors,
        };
        self.geometry.bytes(gap).intersection(present)
    }

    /// Borrows the contiguous cached prefix of `wanted`, as one slice per sector. This takes no lease, and does not
    /// count as a use of the block.
    pub fn pieces(&self, id: BlockId, wanted: ByteRange) -> Vec<&[u8]> {
        let Some(number) = self.index.find(id) else { return Vec::new() };
        let sector_bytes = u64::from(self.geometry.sector_bytes);
        let sectors = &self.index.get(number).sectors;
        let mut pieces = Vec::new();
        let mut at = wanted.start;
        for sector in sectors.contiguous_from(self.geometry.sector_at(at)) {
            let start = (at % sector_bytes) as usize;
            let filled = self.arena.filled(sector.slot);
            let place = sectors.place_of(sector, filled.len() as u32);
            let filled = &filled[place.start as usize..place.end as usize];
            let end = filled.len().min(start + (wanted.end - at) as usize);
            if start >= end {
                break;
            }
            pieces.push(&filled[start..end]);
            at += (end - start) as u64;
            if at == wanted.end || end < self.geometry.sector_bytes as usize {
                break;
            }
        }
        pieces
    }

    /// Leases the whole sectors at the start of `wanted` for a write to the device, up to the lease limit for writes.
    /// This does not count as a use of the block.
    pub fn lease_for_write(&mut self, id: BlockId, wanted: ByteRange) -> Vec<Lease> {
        let sector_bytes = self.geometry.sector_bytes;
        let may_lease = self.spare_slots > 0 && wanted.start.is_multiple_of(sector_bytes.into());
        let Some(number) = self.index.find(id).filter(|_| may_lease) else { return Vec::new() };
        self.arena.take_returns();
        let left = self.write_leases_max().saturating_sub(self.arena.counts().leased);
        let count = (wanted.len() / u64::from(sector_bytes)).min(left.into());
        let first = self.geometry.sector_at(wanted.start);
        let sectors = self.index.get(number).sectors.contiguous_from(first).take(count as usize);
        let leases = sectors.map_while(|sector| {
            let is_whole =
                !sector.is_packed && self.arena.filled_bytes(sector.slot) == sector_bytes;
            is_whole.then(|| self.arena.lease(sector.slot, 0..sector_bytes, ReadKind::Large))?
        });
        leases.collect()
    }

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

    /// Marks a block for eviction ahead of the policy's victims, unless it is read before room is needed. Ends its pin.
    pub fn demote(&mut self, id: BlockId) {
        self.unpin(id);
        if let Some(number) = self.index.find(id) {
            self.index.demote(number);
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
                .memory_bytes(slots.held + slots.in_flight + self.packs.blocks())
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

    /// Leases the readable prefix of `want`, and returns why it stopped.
    fn lease_prefix(
        &mut self,
        number: BlockNumber,
        (want, kind): (ByteRange, ReadKind),
        bytes_max: u64,
        leases: &mut Leases,
    ) -> Stop {
        let sector_bytes = self.geometry.sector_bytes;
        let (mut at, mut end) = (want.start, want.end.min(want.start + bytes_max));
        let sectors = &self.index.get(number).sectors;
        for sector in sectors.contiguous_from(self.geometry.sector_at(at)) {
            if leases.is_empty() && self.arena.is_hot(sector.slot) {
                end = want.end.min(want.start + bytes_max.max(ZERO_COPY_READ_BYTES_MAX));
            }
            let start = (at % u64::from(sector_bytes)) as u32;
            let place = sectors.place_of(sector, self.arena.filled_bytes(sector.slot));
            let stop = (place.end - place.start).min(start.saturating_add((end - at) as u32));
            if start >= stop {
                return if sector.in_flight { Stop::InFlight } else { Stop::End };
            }
            let in_slot = place.start + start..place.start + stop;
            let Some(lease) = self.arena.lease(sector.slot, in_slot, kind) else {
                return Stop::LeaseLimit;
            };
            leases.push(lease);
            at += u64::from(stop - start);
            if at == end || stop < sector_bytes || leases.is_full() {
                return Stop::End;
            }
        }
        Stop::End
    }

    /// Evicts one block, in the order that the module's documentation lists. Returns false if no block is evictable.
    fn evict(&mut self) -> bool {
        if let Some(id) = self.index.take_demoted() {
            self.evictions += 1;
            self.remove(id);
            return true;
        }
        if self.evict_unguaranteed() {
            return true;
        }
        loop {
            let (index, sector_bytes) = (&self.index, self.geometry.sector_bytes);
            let is_unread = |id| {
                index.find(id).is_some_and(|it| !index.get(it).is_read_to_last_sector(sector_bytes))
            };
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
        let block = self.index.get_mut(number);
        let sector_bytes = self.geometry.sector_bytes;
        let bytes = block.sectors.packed_bytes(sector_bytes);
        block.sectors.take_held(|sector| {
            if !sector.is_packed || self.packs.remove(sector.slot, number, bytes, sector_bytes) {
                self.arena.give_back(sector.slot);
            }
        });
        if block.fills == 0 {
            self.index.vacate(number);
        }
    }
}

/// Why `lease_prefix` stopped.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Stop {
    /// It reached the end of the range or of the cached bytes, or the size limit of a read.
    End,
    /// A sector that is still to be filled.
    InFlight,
    /// A lease limit was reached.
    LeaseLimit,
}

impl Stop {
    /// The result of a read that stopped here before its first byte.
    fn without_bytes(self) -> Read {
        match self {
            Stop::InFlight => Read::Filling,
            Stop::LeaseLimit => Read::Full,
            Stop::End => Read::Miss,
        }
    }
}
