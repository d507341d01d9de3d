//! What a node reports about other cache sizes, in `/admin/stats`. The estimates of several nodes add up.

use serde::{Deserialize, Serialize};

/// The bytes that the origin would have sent for the node's recent traffic, at several sizes of the cache.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct SizeEstimate {
    /// The tier whose data budget `size_bytes` is: `memory`, or `disk` if the node has a cache device. Its memory then
    /// changes in proportion.
    pub tier: String,
    /// The period that it covers, which ends now.
    pub seconds: u64,
    /// The share of all blocks that is simulated.
    pub sampled_share: f64,
    /// Accesses that were lost because the simulation fell behind.
    pub dropped_samples: u64,
    /// The data that clients took. Table metadata and footers are left out, here and below.
    pub served_bytes: u64,
    /// The part of every size's `origin_bytes` that was fetched for the first time.
    pub first_read_bytes: u64,
    /// The smallest first.
    pub sizes: Vec<SizePoint>,
}

/// One size of the cache.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub struct SizePoint {
    /// Its ratio to the present size.
    pub factor: f64,
    /// The data budget.
    pub size_bytes: u64,
    /// What the origin would have sent.
    pub origin_bytes: u64,
}

impl SizePoint {
    /// From its fields.
    pub fn new(factor: f64, size_bytes: u64, origin_bytes: u64) -> SizePoint {
        SizePoint { factor, size_bytes, origin_bytes }
    }
}

impl SizeEstimate {
    /// Adds another node's estimate, so that each size is that of both nodes together.
    pub fn add(&mut self, other: &SizeEstimate) {
        if self.tier != other.tier {
            "memory and disk".clone_into(&mut self.tier);
        }
        self.seconds = self.seconds.max(other.seconds);
        self.sampled_share = self.sampled_share.min(other.sampled_share);
        self.dropped_samples += other.dropped_samples;
        self.served_bytes += other.served_bytes;
        self.first_read_bytes += other.first_read_bytes;
        for (point, other) in self.sizes.iter_mut().zip(&other.sizes) {
            point.size_bytes += other.size_bytes;
            point.origin_bytes += other.origin_bytes;
        }
    }
}
