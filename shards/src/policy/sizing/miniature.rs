//! One simulated cache. It treats blocks as `store` does: a miss adds sectors or `excerpts`, only a repeated read counts as a use, a
//! block is evicted whole, and data that was loaded for later readers is protected until it has been read.

use nilas_base::Monotonic;

use super::excerpts::{Excerpts, extent_weight_bytes};
use super::{Access, AccessKind, BLOCKS_MAX, Blocks, CacheShape, SIZE_FACTORS};
use crate::policy::eviction::{Eviction, Place};
use crate::policy::protection::{Protection, Protections};
use crate::store::BlockId;

/// The reads that a warmed block is credited with, once it has been read.
const WARMED_CREDIT: u8 = 2;

/// A block in one miniature. The default is absent.
#[derive(Default)]
pub(super) struct Presence {
    pieces: u64,
    weight_bytes: u32,
    /// `None` while it is protected, unless the policy had it before.
    place: Option<Place>,
    is_protected: bool,
    /// Where the last read ended.
    read_end: u32,
    /// The lowest byte that has been read, and the end of the highest.
    read_span: (u32, u32),
}

impl Presence {
    pub(super) fn is_held(&self) -> bool {
        self.pieces != 0
    }

    /// Returns whether the read repeats an earlier one.
    fn note_read(&mut self, start: u32, end: u32) -> bool {
        let (low, high) = self.read_span;
        let is_repeated = self.read_end != start && (low..high).contains(&start);
        self.read_span = if low == high { (start, end) } else { (low.min(start), high.max(end)) };
        self.read_end = end;
        is_repeated
    }
}

pub(super) struct Miniature {
    shape: CacheShape,
    /// Its index in a block's presences.
    size: usize,
    capacity_bytes: u64,
    used_bytes: u64,
    eviction: Box<dyn Eviction + Send>,
    protections: Protections,
    /// Whether the protections have changed since they were last within their limits.
    may_protect_too_much: bool,
}

/// The ID under which the policies track a sampled block.
fn block_id(hash: u64) -> BlockId {
    BlockId { version: u128::from(hash).to_le_bytes(), index: 0 }
}

fn hash_of(id: BlockId) -> u64 {
    u128::from_le_bytes(id.version) as u64
}

impl Miniature {
    /// Creates a miniature for a sample that includes all blocks.
    pub(super) fn new(shape: CacheShape, size: usize) -> Miniature {
        let capacity_bytes = (shape.capacity_bytes as f64 * SIZE_FACTORS[size]) as u64;
        Miniature {
            shape,
            size,
            capacity_bytes,
            used_bytes: 0,
            eviction: shape.eviction.build_sendable(),
            protections: Protections::new(capacity_bytes, BLOCKS_MAX / 8),
            may_protect_too_much: false,
        }
    }

    /// Returns those of the pieces that were missing. Call [`Miniature::make_room`] afterwards.
    #[inline]
    pub(super) fn access(
        &mut self,
        block: &mut Presence,
        access: &Access,
        pieces: u64,
        excerpts: &Excerpts,
    ) -> u64 {
        let (id, missing) = (block_id(access.hash), pieces & !block.pieces);
        if let AccessKind::Loaded(kind) = access.kind
            && !(kind == Protection::Ahead && self.shape.is_device)
        {
            // The real cache prefetches as far ahead as its own size allows. A smaller one would wait for its readers.
            if kind == Protection::Ahead && !self.protections.has_room_ahead(access.range().len()) {
                return 0;
            }
            let credit = if kind == Protection::Warmed { WARMED_CREDIT } else { 0 };
            self.protections.add(id, (access.range(), self.shape.block_bytes), kind, credit);
            block.is_protected = true;
        }
        if missing != 0 {
            let length = access.block_length.into();
            self.fill(id, block, missing, excerpts.weight_bytes(&self.shape, missing, length));
        }
        if access.kind == AccessKind::Read {
            let starts_with_miss = missing & pieces & pieces.wrapping_neg() != 0;
            let is_repeated = block.note_read(access.start, access.end) && !starts_with_miss;
            if is_repeated && let Some(place) = block.place {
                self.eviction.touch(place);
            }
            let is_uncounted = is_repeated && block.place.is_none();
            if block.is_protected && self.protections.note_read(id, access.range(), is_uncounted) {
                self.release(id, block);
            }
        }
        if block.is_protected {
            self.protections.set_weight(id, block.weight_bytes.into());
            self.may_protect_too_much = true;
        }
        missing
    }

    /// Adds the rest of a piece, if the block has an excerpt of it with this length.
    pub(super) fn widen(&mut self, hash: u64, block: &mut Presence, piece: u64, length: u64) {
        if block.pieces & piece != 0 {
            let rest_bytes = self.shape.piece_bytes - extent_weight_bytes(&self.shape, length);
            self.fill(block_id(hash), block, piece, rest_bytes);
        }
    }

    fn fill(&mut self, id: BlockId, block: &mut Presence, pieces: u64, weight_bytes: u64) {
        block.pieces |= pieces;
        block.weight_bytes += weight_bytes as u32;
        self.used_bytes += weight_bytes;
        match block.place {
            Some(place) => self.eviction.grow(place, weight_bytes),
            None if block.is_protected => {}
            None => block.place = Some(self.eviction.insert(id, weight_bytes)),
        }
    }

    /// Ends a block's protection, and hands the block to the eviction policy.
    fn release(&mut self, id: BlockId, block: &mut Presence) {
        let entry = self.protections.remove(id).expect("a protected block has an entry");
        block.is_protected = false;
        let insert = || self.eviction.insert(id, block.weight_bytes.into());
        let place = *block.place.get_or_insert_with(insert);
        (0..entry.earned_reads()).for_each(|_| self.eviction.touch(place));
    }

    /// Ends the protections that are beyond their limits, and evicts what does not fit.
    #[inline]
    pub(super) fn make_room(&mut self, blocks: &mut Blocks) {
        if std::mem::take(&mut self.may_protect_too_much) {
            while let Some(id) = self.protections.excess() {
                self.release(id, self.presence(blocks, id));
            }
        }
        while self.used_bytes > self.capacity_bytes {
            let Some(id) = self.eviction.evict(&|_| true) else {
                let weakest = self.protections.weakest_first().next();
                let id = weakest.expect("a held block is protected or with the policy");
                self.release(id, self.presence(blocks, id));
                continue;
            };
            let block = self.presence(blocks, id);
            block.place = None;
            if !block.is_protected {
                self.used_bytes -= u64::from(std::mem::take(block).weight_bytes);
            }
        }
    }

    pub(super) fn set_time(&mut self, now: Monotonic, blocks: &mut Blocks) {
        self.protections.set_time(now);
        self.may_protect_too_much = true;
        self.make_room(blocks);
    }

    /// Drops a block that has left the sample.
    pub(super) fn remove(&mut self, hash: u64, block: &mut Presence) {
        self.protections.remove(block_id(hash));
        block.place.into_iter().for_each(|place| self.eviction.remove(place));
        self.used_bytes -= u64::from(std::mem::take(block).weight_bytes);
    }

    /// Adapts to a sample of this share of all blocks.
    pub(super) fn shrink(&mut self, share: f64, blocks: &mut Blocks) {
        let full_bytes = self.shape.capacity_bytes as f64 * SIZE_FACTORS[self.size];
        self.capacity_bytes = (full_bytes * share) as u64;
        self.protections.set_capacity(self.capacity_bytes);
        self.may_protect_too_much = true;
        self.make_room(blocks);
    }

    fn presence<'a>(&self, blocks: &'a mut Blocks, id: BlockId) -> &'a mut Presence {
        let block = blocks.get_mut(&hash_of(id)).expect("a held block stays in the table");
        &mut block.presences[self.size]
    }
}
