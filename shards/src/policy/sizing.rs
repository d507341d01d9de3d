//! Estimates what a smaller or larger cache would fetch from the origin, by miniature simulations (Waldspurger et al.,
//! "Cache Modeling and Optimization using Miniature Simulations", ATC 2017).
//!
//! A hash picks one block in `n`. A cache of an `n`th of the size, which sees all accesses to those blocks and no others,
//! fetches about an `n`th of the bytes. There is one such `miniature` for each of [`SIZE_FACTORS`]. They run the real
//! eviction policy, and hold no data. One table of blocks serves them all, so an access costs one lookup.
//! The sample starts with all blocks and shrinks as their number grows, so that a first trial with a few files is
//! exact.
//!
//! Only misses after an eviction are simulated. First reads are counted as the real cache fetches them, so what a device
//! has kept over a restart costs nothing. To tell the two apart, the table remembers blocks that every miniature has
//! evicted. When it is full, it forgets the oldest of those. If small blocks fill it, the sample is halved.

mod excerpts;
mod miniature;
#[cfg(test)]
mod tests;

use nilas_base::{ByteRange, HashMap, Monotonic};

use super::eviction::EvictionKind;
use super::protection::Protection;
use crate::store::BlockId;
use excerpts::Excerpts;
use miniature::{Miniature, Presence};

/// The sizes that are simulated, as multiples of the present one.
pub const SIZE_FACTORS: [f64; SIZES] = [0.25, 0.5, 1.0, 2.0, 4.0];
const SIZES: usize = 5;

/// A cache of up to this many blocks is simulated whole. The sample grows with the square root of a larger one.
const SAMPLED_BLOCKS_MIN: u64 = 192;
/// The most sampled blocks that the present size holds. The error is then about one percentage point.
const SAMPLED_BLOCKS_MAX: u64 = 2048;
/// The size of the table. With the policies' own entries, a block takes up to 500 bytes.
const BLOCKS_MAX: usize = 16 << 10;
/// The blocks that remain after the table is trimmed.
const BLOCKS_KEPT: usize = BLOCKS_MAX / 8 * 7;

/// The cache that is simulated.
#[derive(Clone, Copy, Debug)]
pub struct CacheShape {
    /// The data that it holds when it is full.
    pub capacity_bytes: u64,
    /// A power of two.
    pub block_bytes: u64,
    /// The smallest fetch, except of an isolated range: a power of two. A block has at most 64 of these pieces.
    pub piece_bytes: u64,
    pub eviction: EvictionKind,
    /// Whether it is a device, which packs short sectors, and does not protect what was read ahead.
    pub is_device: bool,
}

impl CacheShape {
    /// A cache in memory.
    pub fn new(
        capacity_bytes: u64,
        block_bytes: u64,
        sector_bytes: u64,
        eviction: EvictionKind,
    ) -> CacheShape {
        let piece_bytes = sector_bytes.max(block_bytes / u64::from(u64::BITS));
        CacheShape { capacity_bytes, block_bytes, piece_bytes, eviction, is_device: false }
    }

    /// The bits of the pieces that overlap a range of a block.
    #[inline]
    pub fn pieces(&self, range: ByteRange) -> u64 {
        let piece = |offset: u64| offset >> self.piece_bytes.trailing_zeros();
        (u64::MAX << piece(range.start)) & (u64::MAX >> (63 - piece(range.end - 1)))
    }

    /// The length of some pieces of a block, whose last one may be short.
    fn bytes(&self, pieces: u64, block_length: u64) -> u64 {
        let end = u64::from(u64::BITS - pieces.leading_zeros()) * self.piece_bytes;
        let whole_bytes = u64::from(pieces.count_ones()) * self.piece_bytes;
        whole_bytes - end.saturating_sub(block_length)
    }
}

/// The hash by which a block is sampled. The version is a digest, and steps of the golden ratio take an even share of
/// every large object.
#[inline]
pub fn sample_hash(block: BlockId) -> u64 {
    let step = u64::from(block.index).wrapping_mul(0x9E37_79B9_7F4A_7C15);
    ((u128::from_le_bytes(block.version) >> 64) as u64).wrapping_add(step)
}

/// The kind of an access to a range of a block.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AccessKind {
    /// A client has read the bytes.
    Read,
    /// The real cache has fetched them for a client, which may read less.
    Fetched,
    /// They are to be loaded for later readers. Uploads cost the origin nothing.
    Loaded(Protection),
    /// The real cache has fetched them for such a load.
    Preloaded,
}

/// One access to a sampled block.
#[derive(Clone, Copy, Debug)]
pub struct Access {
    hash: u64,
    start: u32,
    end: u32,
    block_length: u32,
    kind: AccessKind,
}

impl Access {
    /// `hash` is the block's [`sample_hash`]. `range` is not empty, and lies within the block's length in its object.
    #[inline]
    pub fn new(hash: u64, range: ByteRange, block_length: u64, kind: AccessKind) -> Access {
        let (start, end) = (range.start as u32, range.end as u32);
        Access { hash, start, end, block_length: block_length as u32, kind }
    }

    fn range(&self) -> ByteRange {
        ByteRange::new(self.start.into(), self.end.into())
    }
}

/// The estimated bytes from the origin, for the whole cache.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct OriginBytes {
    /// The bytes that the real cache fetched for the first time, as a cache of any size would have.
    pub first: f64,
    /// The bytes that were fetched again after an eviction, for each of [`SIZE_FACTORS`].
    pub repeated: [f64; SIZES],
}

/// A sampled block.
#[derive(Default)]
struct Block {
    /// The pieces that the real cache has ever fetched, or received in an upload.
    arrived_pieces: u64,
    /// The pieces that every miniature has held at some time.
    cached_pieces: u64,
    /// The pieces of all accesses.
    touched_pieces: u64,
    /// The number of its last access.
    last_access: u64,
    excerpts: Excerpts,
    presences: [Presence; SIZES],
}

/// By [`sample_hash`].
type Blocks = HashMap<u64, Box<Block>>;

/// The simulations of one cache.
pub struct SizeSimulation {
    shape: CacheShape,
    hash_max: u64,
    /// `hash_max` is lowered to this value, in steps, whenever the table has more than `unsettled_blocks_max` blocks.
    settled_hash_max: u64,
    unsettled_blocks_max: usize,
    blocks: Blocks,
    miniatures: [Miniature; SIZES],
    accesses: u64,
    origin_bytes: OriginBytes,
}

impl SizeSimulation {
    /// All sizes start empty.
    pub fn new(shape: CacheShape) -> SizeSimulation {
        let blocks = (shape.capacity_bytes / shape.block_bytes).max(1);
        let sampled = (blocks * SAMPLED_BLOCKS_MIN).isqrt().min(SAMPLED_BLOCKS_MAX).min(blocks);
        let miniature = |size| Miniature::new(shape, size);
        SizeSimulation {
            shape,
            hash_max: u64::MAX,
            settled_hash_max: (u64::MAX as f64 * sampled as f64 / blocks as f64) as u64,
            unsettled_blocks_max: sampled as usize,
            blocks: Blocks::default(),
            miniatures: std::array::from_fn(miniature),
            accesses: 0,
            origin_bytes: OriginBytes::default(),
        }
    }

    /// Blocks with a greater [`sample_hash`] are not in the sample. It never grows.
    pub fn hash_max(&self) -> u64 {
        self.hash_max
    }

    /// The share of all blocks that is in the sample.
    pub fn sampled_share(&self) -> f64 {
        self.hash_max as f64 / u64::MAX as f64
    }

    /// The totals so far.
    pub fn origin_bytes(&self) -> OriginBytes {
        self.origin_bytes
    }

    /// Ends expired protections. New ones are timed from the last call.
    pub fn set_time(&mut self, now: Monotonic) {
        self.miniatures.iter_mut().for_each(|it| it.set_time(now, &mut self.blocks));
    }

    /// Applies an access to every size.
    pub fn access(&mut self, access: Access) {
        if access.hash > self.hash_max {
            return;
        }
        let (pieces, scale) = (self.shape.pieces(access.range()), 1.0 / self.sampled_share());
        let block = &mut **self.blocks.entry(access.hash).or_default();
        let touched = block.touched_pieces;
        if pieces & touched == 0 {
            block.excerpts.add(&self.shape, &access, touched);
        }
        block.touched_pieces |= pieces;
        let (excerpts, length) = (&block.excerpts, access.block_length.into());
        let cost = |pieces| scale * excerpts.bytes(&self.shape, pieces, length) as f64;
        let is_upload = access.kind == AccessKind::Loaded(Protection::Written);
        if matches!(access.kind, AccessKind::Fetched | AccessKind::Preloaded) {
            self.origin_bytes.first += cost(pieces & !block.arrived_pieces);
            block.arrived_pieces |= pieces;
        } else if is_upload {
            block.arrived_pieces |= pieces;
        }
        if access.kind != AccessKind::Preloaded {
            for (size, miniature) in self.miniatures.iter_mut().enumerate() {
                let missing =
                    miniature.access(&mut block.presences[size], &access, pieces, excerpts);
                if missing != 0 && !is_upload {
                    self.origin_bytes.repeated[size] += cost(missing & block.cached_pieces);
                }
            }
        }
        while let Some((piece, length)) = block.excerpts.widen(&self.shape, access.range()) {
            if block.arrived_pieces & piece != 0 && !is_upload {
                self.origin_bytes.first += scale * (self.shape.piece_bytes - length) as f64;
            }
            for (miniature, presence) in self.miniatures.iter_mut().zip(&mut block.presences) {
                miniature.widen(access.hash, presence, piece, length);
            }
        }
        // A miniature may leave a prefetch out.
        if !matches!(access.kind, AccessKind::Preloaded | AccessKind::Loaded(Protection::Ahead)) {
            block.cached_pieces |= pieces;
        }
        self.accesses += 1;
        block.last_access = self.accesses;
        self.miniatures.iter_mut().for_each(|it| it.make_room(&mut self.blocks));
        if self.hash_max > self.settled_hash_max && self.blocks.len() > self.unsettled_blocks_max {
            self.shrink_sample(self.settled_hash_max.max(self.hash_max / 2));
        }
        if self.blocks.len() >= BLOCKS_MAX {
            self.trim();
        }
    }

    #[cold]
    fn trim(&mut self) {
        let is_held = |block: &Block| block.presences.iter().any(Presence::is_held);
        while self.blocks.values().filter(|block| is_held(block)).count() > BLOCKS_KEPT {
            self.shrink_sample(self.hash_max / 2);
        }
        let excess = self.blocks.len().saturating_sub(BLOCKS_KEPT);
        let evicted = self.blocks.iter().filter(|(_, block)| !is_held(block));
        let mut evicted: Vec<_> = evicted.map(|(hash, it)| (it.last_access, *hash)).collect();
        evicted.sort_unstable();
        for (_, hash) in evicted.into_iter().take(excess) {
            self.blocks.remove(&hash);
        }
    }

    #[cold]
    fn shrink_sample(&mut self, hash_max: u64) {
        self.hash_max = hash_max;
        for (hash, mut block) in self.blocks.extract_if(|hash, _| *hash > self.hash_max) {
            for (miniature, presence) in self.miniatures.iter_mut().zip(&mut block.presences) {
                miniature.remove(hash, presence);
            }
        }
        let share = self.sampled_share();
        self.miniatures.iter_mut().for_each(|it| it.shrink(share, &mut self.blocks));
    }
}
