//! The work of the shard that owns a block: filling it from the origin or the cache device, and leasing out its bytes.

pub(crate) mod copy;
pub mod disk;
pub mod fill;
pub(crate) mod protect;

use std::cell::RefCell;

use nilas_base::HashMap;
use nilas_shards::Delivered;
use nilas_shards::store::BlockId;

use crate::call::Call;
use crate::shard::Stores;
use disk::DiskTier;
use fill::wait_queue::WaitQueues;

/// The blocks that a shard owns, and the reads that wait for them.
pub struct OwnerState {
    /// The memory stores, which also hold copies of other shards' hot blocks.
    pub stores: RefCell<Stores>,
    /// The shard's part of the cache devices, if there are any.
    pub disk: Option<DiskTier>,
    /// Reads that wait for bytes of a block.
    pub waiting: RefCell<HashMap<BlockId, Vec<Delivered<Call>>>>,
    /// Reads that wait for memory.
    pub(crate) lines: RefCell<WaitQueues>,
}

impl OwnerState {
    pub(crate) fn new(stores: Stores, disk: Option<DiskTier>) -> OwnerState {
        OwnerState {
            stores: RefCell::new(stores),
            disk,
            waiting: RefCell::default(),
            lines: RefCell::default(),
        }
    }
}
