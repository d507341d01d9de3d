//! Protection for blocks that were cached before any client read them. To an eviction or admission policy they look
//! unwanted, so both tiers keep them regardless of their policy, within limits of time and space. When a kind of
//! protection exceeds its part of a tier, its oldest blocks lose the protection.
//!
//! Protection is one rule above all policies. Crediting unread data with reads instead would fail under LRU, FIFO and
//! on the device, and elsewhere would let that data displace the working set without limit.
//!
//! This file has the table of protected blocks. It does no I/O, and its caller supplies the time.

use std::collections::BTreeMap;
use std::time::Duration;

use nilas_base::{ByteRange, HashMap, Monotonic};

use crate::policy::share::ShareLimits;
use crate::store::BlockId;

/// Warmed blocks lose their protection while warmed, written and pinned blocks together exceed half of a tier.
const LOADED_DIVISOR: u64 = 2;
/// Written blocks alone get a smaller part, because many are never read.
const WRITTEN_DIVISOR: u64 = 4;
/// Blocks that were read ahead have a share of their own, so that a scan cannot displace the others.
const AHEAD_DIVISOR: u64 = 4;
/// Protected and guaranteed blocks together leave a seventh of a tier, so that a device can reclaim segments.
const EVICTABLE_DIVISOR: u64 = 7;
/// Pins leave a quarter of the entries to the other kinds.
const UNPINNED_ENTRIES_DIVISOR: usize = 4;
/// The most memory that an entry uses, in a hash table that has just grown and in its queue.
pub(crate) const ENTRY_BYTES_MAX: u64 = 256;
/// The memory of an entry in a queue whose B-tree nodes are half full.
const QUEUED_BYTES: usize = 2 * size_of::<(u64, BlockId)>();

/// Why a block is protected. A later variant takes precedence over an earlier one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Protection {
    /// It was fetched ahead of a stream or a scan.
    Ahead,
    /// A client has uploaded it.
    Written,
    /// It was warmed, or prefetched after a commit.
    Warmed,
    /// A rule has warmed it, and renews the protection. Reads do not end it.
    Pinned,
}

impl Protection {
    const ALL: [Protection; 4] =
        [Protection::Ahead, Protection::Written, Protection::Warmed, Protection::Pinned];

    /// The longest time that the protection lasts.
    pub const fn duration(self) -> Duration {
        match self {
            Protection::Ahead => Duration::from_mins(5),
            Protection::Written => Duration::from_hours(1),
            // The queries that follow a nightly compaction may come at any time of the next day.
            Protection::Warmed | Protection::Pinned => Duration::from_hours(24),
        }
    }
}

/// A protected block.
#[derive(Clone, Copy)]
pub(crate) struct Entry {
    kind: Protection,
    /// Its key in the queue of its kind.
    serial: u64,
    since: Monotonic,
    /// The protected pieces, each a 64th of the block.
    pieces: u64,
    piece_shift: u8,
    weight_bytes: u32,
    /// The reads to report to the eviction policy when the protection ends, provided that the block `was_read`.
    credit: u8,
    was_read: bool,
}

impl Entry {
    /// The reads to credit. An unread block gets none, or unread data would displace the hot set.
    pub(crate) fn earned_reads(&self) -> u8 {
        if self.was_read { self.credit } else { 0 }
    }

    /// The pieces that overlap `range`.
    fn pieces_of(&self, range: ByteRange) -> u64 {
        if range.is_empty() {
            return 0;
        }
        let piece = |offset: u64| (offset >> self.piece_shift).min(63);
        (u64::MAX << piece(range.start)) & (u64::MAX >> (63 - piece(range.end - 1)))
    }
}

/// The protected blocks of one tier of one shard.
pub(crate) struct Protections {
    capacity_bytes: u64,
    pinned_bytes_max: u64,
    /// The bytes that shares hold under their guarantees. Only a device sets it; in memory, protected blocks are
    /// evicted before guaranteed ones.
    guaranteed_bytes: u64,
    entries_max: usize,
    entries: HashMap<BlockId, Entry>,
    /// One queue for each kind, oldest first.
    queues: [BTreeMap<u64, BlockId>; 4],
    weights_bytes: [u64; 4],
    last_serial: u64,
    now: Monotonic,
}

impl Protections {
    /// An empty table for a tier of this size.
    pub(crate) fn new(capacity_bytes: u64, entries_max: usize) -> Protections {
        Protections {
            capacity_bytes,
            pinned_bytes_max: ShareLimits::default().pinned_bytes_max(capacity_bytes),
            guaranteed_bytes: 0,
            entries_max,
            entries: HashMap::default(),
            queues: Default::default(),
            weights_bytes: [0; 4],
            last_serial: 0,
            now: Monotonic(0),
        }
    }

    /// The caller must then release the blocks that [`Self::excess`] returns.
    pub(crate) fn set_capacity(&mut self, capacity_bytes: u64) {
        self.capacity_bytes = capacity_bytes;
        self.pinned_bytes_max = ShareLimits::default().pinned_bytes_max(capacity_bytes);
    }

    /// The caller must then release the blocks that [`Self::excess`] returns.
    pub(crate) fn set_pinned_bytes_max(&mut self, bytes: u64) {
        self.pinned_bytes_max = bytes;
    }

    /// The caller must then release the blocks that [`Self::excess`] returns.
    pub(crate) fn set_guaranteed_bytes(&mut self, bytes: u64) {
        self.guaranteed_bytes = bytes;
    }

    /// The bytes available to warmed, written and pinned blocks after the guarantees.
    fn room_bytes(&self) -> u64 {
        (self.capacity_bytes - self.capacity_bytes / EVICTABLE_DIVISOR)
            .saturating_sub(self.guaranteed_bytes)
    }

    pub(crate) fn pinned_bytes(&self) -> u64 {
        self.weights_bytes[Protection::Pinned as usize]
    }

    pub(crate) fn is_pinned(&self, id: BlockId) -> bool {
        self.entries.get(&id).is_some_and(|entry| entry.kind == Protection::Pinned)
    }

    pub(crate) fn set_time(&mut self, now: Monotonic) {
        self.now = now;
    }

    /// Protects a range of a block, or renews its protection. Returns about how many of the bytes were not protected as
    /// `kind` before. The caller must then set the weight, and release the excess.
    pub(crate) fn add(
        &mut self,
        id: BlockId,
        (range, block_bytes): (ByteRange, u64),
        kind: Protection,
        credit: u8,
    ) -> u64 {
        if self.entries.get(&id).is_some_and(|entry| entry.kind > kind) {
            return 0;
        }
        let old = self.remove(id);
        self.last_serial += 1;
        let mut entry = Entry {
            kind,
            serial: self.last_serial,
            since: self.now,
            pieces: old.filter(|old| old.kind == kind).map_or(0, |old| old.pieces),
            piece_shift: block_bytes.ilog2().saturating_sub(u64::BITS.ilog2()) as u8,
            weight_bytes: old.map_or(0, |old| old.weight_bytes),
            credit: old.map_or(credit, |old| old.credit.max(credit)),
            was_read: old.is_some_and(|old| old.was_read),
        };
        let added = entry.pieces_of(range) & !entry.pieces;
        entry.pieces |= added;
        self.queues[kind as usize].insert(entry.serial, id);
        self.weights_bytes[kind as usize] += u64::from(entry.weight_bytes);
        self.entries.insert(id, entry);
        range.len().min(u64::from(added.count_ones()) << entry.piece_shift)
    }

    /// The block's weight if it is protected as `kind`, and zero otherwise.
    pub(crate) fn weight_as(&self, id: BlockId, kind: Protection) -> u64 {
        let entry = self.entries.get(&id).filter(|entry| entry.kind == kind);
        entry.map_or(0, |entry| entry.weight_bytes.into())
    }

    pub(crate) fn set_weight(&mut self, id: BlockId, weight_bytes: u64) {
        let Some(entry) = self.entries.get_mut(&id) else { return };
        let total = &mut self.weights_bytes[entry.kind as usize];
        *total = *total - u64::from(entry.weight_bytes) + weight_bytes;
        entry.weight_bytes = u32::try_from(weight_bytes).expect("a block is below 4 GiB");
    }

    /// Whether any byte of `range` is protected.
    pub(crate) fn covers(&self, id: BlockId, range: ByteRange) -> bool {
        self.entries.get(&id).is_some_and(|entry| entry.pieces & entry.pieces_of(range) != 0)
    }

    /// Notes a client's read, and returns whether all protected pieces of the block have now been read.
    pub(crate) fn note_read(&mut self, id: BlockId, range: ByteRange, is_repeated: bool) -> bool {
        let Some(entry) = self.entries.get_mut(&id) else { return true };
        entry.was_read = true;
        if entry.kind == Protection::Pinned {
            return false;
        }
        entry.pieces &= !entry.pieces_of(range);
        entry.credit = entry.credit.saturating_add(is_repeated.into());
        entry.pieces == 0
    }

    pub(crate) fn remove(&mut self, id: BlockId) -> Option<Entry> {
        let entry = self.entries.remove(&id)?;
        self.queues[entry.kind as usize].remove(&entry.serial);
        self.weights_bytes[entry.kind as usize] -= u64::from(entry.weight_bytes);
        Some(entry)
    }

    /// Where guarantees leave little room, warmed blocks take precedence over written ones, which are less likely to be
    /// read.
    fn written_bytes_max(&self) -> u64 {
        let [.., warmed_bytes, pinned_bytes] = self.weights_bytes;
        let part_bytes = self.capacity_bytes.saturating_sub(pinned_bytes) / WRITTEN_DIVISOR;
        part_bytes.min(self.room_bytes().saturating_sub(warmed_bytes + pinned_bytes))
    }

    /// Whether `bytes` more of read-ahead fit without ending the protection of other read-ahead.
    pub(crate) fn has_room_ahead(&self, bytes: u64) -> bool {
        self.weights_bytes[Protection::Ahead as usize] + bytes
            <= self.capacity_bytes / AHEAD_DIVISOR
    }

    /// Returns a block whose protection must end: the oldest of a kind that is over its limit, or one that has expired.
    pub(crate) fn excess(&self) -> Option<BlockId> {
        let [ahead_bytes, written_bytes, warmed_bytes, pinned_bytes] = self.weights_bytes;
        let oldest = |kind: Protection| self.queues[kind as usize].values().next().copied();
        if ahead_bytes > self.capacity_bytes / AHEAD_DIVISOR {
            return oldest(Protection::Ahead);
        }
        if written_bytes > self.written_bytes_max() {
            return oldest(Protection::Written);
        }
        let [unpinned @ .., pinned] = &self.queues;
        let pins_max = self.entries_max - self.entries_max / UNPINNED_ENTRIES_DIVISOR;
        if pinned_bytes > self.pinned_bytes_max || pinned.len() > pins_max {
            return oldest(Protection::Pinned);
        }
        let loaded_bytes = written_bytes + warmed_bytes + pinned_bytes;
        if warmed_bytes > 0
            && loaded_bytes > self.room_bytes().min(self.capacity_bytes / LOADED_DIVISOR)
        {
            return oldest(Protection::Warmed);
        }
        if self.entries.len() > self.entries_max {
            let longest = unpinned.iter().max_by_key(|queue| queue.len())?;
            return longest.values().next().copied();
        }
        Protection::ALL.into_iter().find_map(|kind| {
            oldest(kind).filter(|id| self.now.since(self.entries[id].since) >= kind.duration())
        })
    }

    /// All blocks, in the order in which they lose their protection if nothing else can be evicted.
    pub(crate) fn weakest_first(&self) -> impl Iterator<Item = BlockId> {
        self.queues.iter().flat_map(|queue| queue.values().copied())
    }

    /// As [`Self::weakest_first`], without the pinned blocks.
    pub(crate) fn unpinned(&self) -> impl Iterator<Item = BlockId> {
        self.weakest_first().take_while(|id| !self.is_pinned(*id))
    }

    /// The estimated memory of the table.
    pub(crate) fn memory_bytes(&self) -> u64 {
        (self.entries.allocation_size() + self.entries.len() * QUEUED_BYTES) as u64
    }
}
