//! Eviction policies choose the block to evict when the memory store needs room. A policy sees only IDs and weights.
//! The store tells it when a block is inserted, grows, is read again or is removed, and asks it for victims. Policies
//! are deterministic: they use no randomness and no clock, so the same calls give the same victims.
//!
//! The default is S3-FIFO with a third of the memory for new blocks, because a lakehouse's newest data is its hottest.
//! W-TinyLFU and SIEVE miss slightly less while popularity is stable. But W-TinyLFU rejects a new block on a tie, and
//! SIEVE's hand moves closer to the newest block with each partition that it keeps, until the next partition is evicted
//! before its second read. The other policies remain because they are documented values of `cache.eviction`.
//!
//! A policy sizes its queues as fractions of the resident bytes, not of the budget, half of which fills can occupy.

use crate::policy::kind::named_kinds;
use crate::store::BlockId;

mod ghost;
mod one_queue;
mod queue;
mod s3_fifo;
mod sieve;
#[cfg(test)]
mod tests;
mod w_tiny_lfu;

pub(crate) use one_queue::{Fifo, Lru};
pub use s3_fifo::S3Fifo;
pub(crate) use sieve::Sieve;
pub(crate) use w_tiny_lfu::WTinyLfu;

/// A handle to a block in a policy. `insert` returns it, and it is valid until the block is evicted or removed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Place(u32);

/// An eviction policy. Each call takes amortised constant time, provided that most blocks are evictable. Its memory use
/// is bounded by the largest number of blocks that it has held at once.
pub trait Eviction {
    /// Adds a block, which must not be in the policy already.
    fn insert(&mut self, id: BlockId, weight_bytes: u64) -> Place;

    /// Records a read of the block.
    fn touch(&mut self, place: Place);

    /// Adds `weight_bytes` to the block's weight. This does not count as a use.
    fn grow(&mut self, place: Place, weight_bytes: u64);

    /// Removes a block for a reason other than eviction, such as an invalidation.
    fn remove(&mut self, place: Place);

    /// Removes and returns a victim among the blocks that `may_leave` accepts, or `None` if it accepts none. The victim
    /// can be the newest block.
    fn evict(&mut self, may_leave: &dyn Fn(BlockId) -> bool) -> Option<BlockId>;

    /// As [`Eviction::evict`], for a caller that knows which blocks were loaded for a reader who has yet to reach them.
    /// Only a policy that evicts some blocks right after their insertion needs to know.
    fn evict_sparing(
        &mut self,
        may_leave: &dyn Fn(BlockId) -> bool,
        _is_unread: &dyn Fn(BlockId) -> bool,
    ) -> Option<BlockId> {
        self.evict(may_leave)
    }

    /// The total weight of the blocks in the policy.
    fn weight_bytes(&self) -> u64;

    /// The estimated memory of the policy itself, including its history of evicted blocks.
    fn memory_bytes(&self) -> u64;
}

named_kinds! {
    /// The available eviction policies.
    pub enum EvictionKind {
        /// [`Fifo`].
        Fifo = "fifo",
        /// [`Lru`].
        Lru = "lru",
        /// [`Sieve`].
        Sieve = "sieve",
        /// [`S3Fifo`].
        S3Fifo = "s3-fifo",
        /// [`WTinyLfu`].
        WTinyLfu = "w-tinylfu",
    }
}

impl EvictionKind {
    /// The only policy that both admits new data to any full cache and keeps data that was read twice through a scan.
    pub const DEFAULT: EvictionKind = EvictionKind::S3Fifo;

    /// Creates an empty policy.
    pub fn build(self) -> Box<dyn Eviction> {
        self.build_sendable()
    }

    /// As [`EvictionKind::build`], for an owner that moves between threads.
    pub(crate) fn build_sendable(self) -> Box<dyn Eviction + Send> {
        match self {
            EvictionKind::Fifo => Box::new(Fifo::new()),
            EvictionKind::Lru => Box::new(Lru::new()),
            EvictionKind::Sieve => Box::new(Sieve::new()),
            EvictionKind::S3Fifo => Box::new(S3Fifo::new()),
            EvictionKind::WTinyLfu => Box::new(WTinyLfu::new()),
        }
    }
}

impl<P: Eviction + ?Sized> Eviction for Box<P> {
    fn insert(&mut self, id: BlockId, weight_bytes: u64) -> Place {
        (**self).insert(id, weight_bytes)
    }

    fn touch(&mut self, place: Place) {
        (**self).touch(place);
    }

    fn grow(&mut self, place: Place, weight_bytes: u64) {
        (**self).grow(place, weight_bytes);
    }

    fn remove(&mut self, place: Place) {
        (**self).remove(place);
    }

    fn evict(&mut self, may_leave: &dyn Fn(BlockId) -> bool) -> Option<BlockId> {
        (**self).evict(may_leave)
    }

    fn evict_sparing(
        &mut self,
        may_leave: &dyn Fn(BlockId) -> bool,
        is_unread: &dyn Fn(BlockId) -> bool,
    ) -> Option<BlockId> {
        (**self).evict_sparing(may_leave, is_unread)
    }

    fn weight_bytes(&self) -> u64 {
        (**self).weight_bytes()
    }

    fn memory_bytes(&self) -> u64 {
        (**self).memory_bytes()
    }
}
