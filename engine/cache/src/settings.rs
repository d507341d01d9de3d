//! The part of the configuration that request handlers need. It is the same on every shard.

use std::time::Duration;

use nilas_base::Glob;
use nilas_net::target::Addressing;
use nilas_origin::Routes;
use nilas_service::settings::{ProxyTrust, WriteAllocate};
use nilas_shards::disk::PAGE_BYTES;

use crate::object::freshness::FreshnessRules;
use crate::object::mapping::StoreClass;

/// A node's settings.
#[derive(Clone, Debug)]
pub struct NodeSettings {
    /// The host names under which buckets are addressed.
    pub addressing: Addressing,
    /// Which origin holds a bucket.
    pub routes: Routes,
    /// The host and port by which each origin names itself.
    pub origin_authorities: Vec<Option<String>>,
    /// Patterns of the buckets that clients may access.
    pub bucket_globs: Vec<Glob>,
    /// Patterns of the buckets that no client may write to.
    pub read_only_globs: Vec<Glob>,
    /// Patterns of the buckets that may be read without a signature.
    pub public_globs: Vec<Glob>,
    /// Whether TCP connections begin with a PROXY header, and which senders are trusted.
    pub proxy: Option<ProxyTrust>,
    /// How long mappings stay fresh.
    pub freshness: FreshnessRules,
    /// How long an identity's authorisation to read an immutable object is cached.
    pub authorisation_ttl: Duration,
    /// How long a key's mapping is not trusted after a write with an unknown outcome.
    pub ambiguous_write_hold: Duration,
    /// Whether the operator states that the cache devices are encrypted. Only then do they get objects under SSE-KMS.
    pub is_disk_encrypted: bool,
    /// Which uploads populate the cache.
    pub write_allocate: WriteAllocate,
    /// How many shards list `metadata/` folders, each one at a time. Listings get at most half of the origin's
    /// requests in flight, so this can be zero.
    pub listing_shards: u16,
    /// How long a full lane of calls may go without a reply before the shard counts as stalled.
    pub blocked_time_max: Duration,
    /// The sector size of the data store.
    pub data_sector_bytes: u64,
    /// The sector size of the metadata store.
    pub metadata_sector_bytes: u64,
}

impl NodeSettings {
    /// The sector size of a class's store.
    pub fn sector_bytes(&self, class: StoreClass) -> u64 {
        match class {
            StoreClass::Metadata => self.metadata_sector_bytes,
            StoreClass::Data => self.data_sector_bytes,
        }
    }

    /// The unit in which a class's store can hold a part of a sector.
    pub(crate) fn page_bytes(&self, class: StoreClass) -> u64 {
        self.sector_bytes(class).min(PAGE_BYTES as u64)
    }

    /// The host and port by which a bucket's origin names itself.
    pub fn origin_authority(&self, bucket: &str) -> Option<&str> {
        self.origin_authorities[self.routes.origin_of(bucket)].as_deref()
    }

    /// Whether clients may access every bucket.
    pub(crate) fn allows_every_bucket(&self) -> bool {
        self.bucket_globs.iter().any(|glob| glob.to_string() == "*")
    }

    /// Whether clients may access a bucket.
    pub fn allows_bucket(&self, bucket: &str) -> bool {
        self.bucket_globs.iter().any(|glob| glob.matches(bucket))
    }
}

/// The sector size of the data store, which is the least that a miss fetches unless it is isolated.
pub const DATA_SECTOR_BYTES: u64 = 64 << 10;

/// The sector size of the metadata store, whose files are small.
pub const METADATA_SECTOR_BYTES: u64 = 4 << 10;
