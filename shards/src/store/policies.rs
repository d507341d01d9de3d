//! The two eviction policies of a store: the configured one, and one for *replicas*, the blocks that another node also
//! has. A replica that is missing costs a read from a peer, and any other block a read from the origin. So replicas may
//! use all free memory, but keep only a fifth of a full store.

use super::index::Block;
use super::{BlockId, Store};
use crate::policy::eviction::{Eviction, S3Fifo};

const REPLICA_DIVISOR: u64 = 5;

pub(super) struct Policies {
    own: Box<dyn Eviction>,
    replicas: S3Fifo,
}

impl Policies {
    pub(super) fn new(own: Box<dyn Eviction>) -> Policies {
        Policies { own, replicas: S3Fifo::new() }
    }

    #[inline]
    pub(super) fn of(&mut self, block: &Block) -> &mut dyn Eviction {
        if block.is_replica { &mut self.replicas } else { &mut *self.own }
    }

    pub(super) fn evict(
        &mut self,
        may_leave: &dyn Fn(BlockId) -> bool,
        is_unread: &dyn Fn(BlockId) -> bool,
    ) -> Option<BlockId> {
        let Policies { own, replicas } = self;
        let evict = |policy: &mut dyn Eviction| policy.evict_sparing(may_leave, is_unread);
        let replica_bytes = replicas.weight_bytes();
        if replica_bytes * REPLICA_DIVISOR > replica_bytes + own.weight_bytes() {
            evict(replicas).or_else(|| evict(own))
        } else {
            evict(own).or_else(|| evict(replicas))
        }
    }

    pub(super) fn memory_bytes(&self) -> u64 {
        self.own.memory_bytes() + self.replicas.memory_bytes()
    }
}

impl Store {
    /// Makes a block a replica, if its first fill is in progress. It stays one for as long as it is held.
    pub fn mark_replica(&mut self, id: BlockId) {
        let Some(number) = self.index.find(id) else { return };
        let block = self.index.get_mut(number);
        block.is_replica |= block.place.is_none();
    }
}
