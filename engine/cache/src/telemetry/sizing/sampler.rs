//! A shard's side of the size estimate. A read of a block outside the sample costs an addition, a multiplication and a
//! comparison. One within it is pushed to the queue, unless it is so hot that no simulated size would notice.
//!
//! In a cluster each key is simulated by its owner, which also sees the other members' misses. So the members'
//! estimates add up to the cluster's.

use std::cell::{Cell, OnceCell};
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use nilas_base::ByteRange;
use nilas_shards::area::AreaSet;
use nilas_shards::eviction::EvictionKind;
use nilas_shards::protection::Protection;
use nilas_shards::sizing::{Access, AccessKind, CacheShape, SIZE_FACTORS, sample_hash};

use super::SizeEstimator;
use crate::call::BlockWant;
use crate::object::mapping::{Mapping, StoreClass};
use crate::shard::Shard;

/// Blocks whose latest reads a shard remembers.
const RECENT_BLOCKS: usize = 1024;
/// Repeated reads of a block that are pushed in a row. More would hardly change what a policy evicts.
const REPEATS_MAX: u8 = 3;
/// Reads count as recent until 1/N of the smallest simulated size has been pushed. No policy evicts a block so soon.
const RECENT_DIVISOR: u64 = 4;

/// One shard's sampling state, which is empty while the estimate is off.
#[derive(Default)]
pub(crate) struct BlockSampler(OnceCell<Sampling>);

struct Sampling {
    estimator: Arc<SizeEstimator>,
    /// By hash. A block overwrites whichever other one has its place.
    recent: Box<[Cell<RecentReads>; RECENT_BLOCKS]>,
    /// Entries of `recent` from earlier periods are void.
    period: Cell<u32>,
    pieces_left_in_period: Cell<u64>,
}

#[derive(Clone, Copy, Default)]
struct RecentReads {
    hash: u64,
    pieces: u64,
    period: u32,
    repeats: u8,
}

impl Shard {
    /// Makes this shard contribute to the estimate of other cache sizes. `data_bytes` is the node's `cache.data_bytes`.
    /// Memory and devices are simulated as one cache with the policy `eviction`.
    pub fn estimate_sizes(&self, data_bytes: u64, eviction: EvictionKind) {
        let shards = self.geometry.shards;
        let new_estimator = || {
            let memory_bytes = self.owner.stores.borrow().data.usage().budget_bytes;
            let device = self.owner.disk.as_ref().map(|disk| &disk.data);
            let size_bytes = device.map_or(data_bytes, |it| it.bytes() * u64::from(shards));
            let mut shape = CacheShape::new(
                (memory_bytes + device.map_or(0, AreaSet::usable_bytes)) * u64::from(shards),
                self.geometry.block_bytes,
                self.settings.data_sector_bytes,
                eviction,
            );
            shape.is_device = self.owner.disk.is_some();
            Arc::new(SizeEstimator::new(shape, size_bytes, shards, self.reactor.clock().now()))
        };
        let estimator = self.s3.sampler.telemetry().0.sizing.get_or_init(new_estimator);
        self.s3.sampler.blocks.0.get_or_init(|| Sampling::new(Arc::clone(estimator)));
    }
}

impl BlockSampler {
    /// Called once a second, because other shards' reads also age this shard's recent reads.
    pub(crate) fn tick(&self) {
        self.0.get().into_iter().for_each(Sampling::begin_period);
    }
}

/// Notes the bytes of an object that a client has taken.
#[inline]
pub(crate) fn note_read(shard: &Shard, mapping: &Mapping, range: ByteRange) {
    let Some((sampling, range)) = data_part(shard, mapping, range) else { return };
    let served_bytes = &sampling.estimator.served_bytes[shard.id.index()].0;
    served_bytes.store(served_bytes.load(Relaxed) + range.len(), Relaxed);
    sampling.note(shard, mapping, range, AccessKind::Read);
}

/// Notes the bytes of an object that another member has read for its client.
pub(crate) fn note_peer_read(shard: &Shard, mapping: &Mapping, range: ByteRange) {
    if let Some((sampling, range)) = data_part(shard, mapping, range) {
        sampling.note(shard, mapping, range, AccessKind::Read);
    }
}

/// Notes bytes that are loaded for later readers.
pub(crate) fn note_load(shard: &Shard, want: &BlockWant, kind: Protection) {
    note_block(shard, want, want.range, AccessKind::Loaded(kind));
}

/// Notes a run of the wanted block that came from the origin. Clients may read less than that.
pub(crate) fn note_fetch(shard: &Shard, want: &BlockWant, run: ByteRange) {
    let kind = if want.is_own { AccessKind::Preloaded } else { AccessKind::Fetched };
    note_block(shard, want, run, kind);
}

fn note_block(shard: &Shard, want: &BlockWant, range: ByteRange, kind: AccessKind) {
    let block = shard.geometry.block_range(want.index, want.mapping.length);
    let range = ByteRange::new(block.start + range.start, block.start + range.end);
    if want.class == StoreClass::Data
        && let Some(range) = range.intersection(block)
        && let Some((sampling, range)) = data_part(shard, &want.mapping, range)
    {
        sampling.note(shard, &want.mapping, range, kind);
    }
}

/// The part of a range that belongs in the data store, if the estimate is on. Metadata has budgets of its own.
#[inline]
fn data_part<'a>(
    shard: &'a Shard,
    mapping: &Mapping,
    range: ByteRange,
) -> Option<(&'a Sampling, ByteRange)> {
    let sampling = shard.s3.sampler.blocks.0.get()?;
    let end = range.end.min(mapping.tail_start);
    let is_data = mapping.class == StoreClass::Data && range.start < end;
    is_data.then_some((sampling, ByteRange { start: range.start, end }))
}

impl Sampling {
    fn new(estimator: Arc<SizeEstimator>) -> Sampling {
        let sampling = Sampling {
            estimator,
            recent: Box::new(std::array::from_fn(|_| Cell::default())),
            period: Cell::new(0),
            pieces_left_in_period: Cell::new(0),
        };
        sampling.begin_period();
        sampling
    }

    #[cold]
    fn begin_period(&self) {
        let SizeEstimator { shape, hash_max, served_bytes, .. } = &*self.estimator;
        let hash_max = hash_max.load(Relaxed);
        let share = SIZE_FACTORS[0] * (hash_max as f64 / u64::MAX as f64);
        let pieces = (share * (shape.capacity_bytes / shape.piece_bytes) as f64) as u64;
        self.period.update(|period| period.wrapping_add(1));
        self.pieces_left_in_period.set(pieces / RECENT_DIVISOR / served_bytes.len() as u64);
    }

    #[inline]
    fn note(&self, shard: &Shard, mapping: &Mapping, range: ByteRange, kind: AccessKind) {
        let shift = shard.geometry.block_bytes.trailing_zeros();
        let (mut index, last) = ((range.start >> shift) as u32, ((range.end - 1) >> shift) as u32);
        while index <= last {
            if sample_hash(mapping.block(index)) <= self.estimator.hash_max.load(Relaxed) {
                self.note_sampled(shard, mapping, (index, range), kind);
            }
            index += 1;
        }
    }

    #[inline(never)]
    fn note_sampled(
        &self,
        shard: &Shard,
        mapping: &Mapping,
        (index, range): (u32, ByteRange),
        kind: AccessKind,
    ) {
        let block = shard.geometry.block_range(index, mapping.length);
        let start = range.start.saturating_sub(block.start);
        let range = ByteRange { start, end: range.end.min(block.end) - block.start };
        let hash = sample_hash(mapping.block(index));
        if kind == AccessKind::Read && self.is_redundant(hash, self.estimator.shape.pieces(range)) {
            return;
        }
        let name = mapping.name.as_ref().as_ref();
        if shard.cluster.as_deref().is_none_or(|local| local.remote_owner(name).is_none()) {
            self.estimator.push(Access::new(hash, range, block.len(), kind));
        }
    }

    /// Records a read. Returns true if it hits at every size, and does not change the policy's state.
    #[inline]
    fn is_redundant(&self, hash: u64, pieces: u64) -> bool {
        let (slot, period) = (&self.recent[hash as usize % RECENT_BLOCKS], self.period.get());
        let mut recent = slot.get();
        if recent.hash != hash || recent.period != period {
            recent = RecentReads { hash, pieces: 0, period, repeats: 0 };
        }
        let new_pieces = pieces & !recent.pieces;
        if new_pieces == 0 && recent.repeats == REPEATS_MAX {
            return true;
        }
        let repeats = if new_pieces == 0 { recent.repeats + 1 } else { recent.repeats };
        slot.set(RecentReads { pieces: recent.pieces | pieces, repeats, ..recent });
        match self.pieces_left_in_period.get().checked_sub(new_pieces.count_ones().into()) {
            Some(left) => self.pieces_left_in_period.set(left),
            None => self.begin_period(),
        }
        false
    }
}
