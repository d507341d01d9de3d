//! What the stories need to know of the configuration, the same on every shard.

use std::time::Duration;

use nilas_base::Glob;
use nilas_net::target::Addressing;
use nilas_origin::Routes;
use nilas_service::settings::{ProxyTrust, WriteAllocate};

use crate::object::freshness::FreshnessRules;
use crate::object::mapping::StoreClass;

/// A node's settings.
#[derive(Clone, Debug)]
pub struct NodeSettings {
    /// Under which hosts buckets are named.
    pub addressing: Addressing,
    /// Which origin holds a bucket.
    pub routes: Routes,
    /// The host and port by which each origin names itself.
    pub origin_authorities: Vec<Option<String>>,
    /// Which buckets may be asked for: patterns on their names.
    pub bucket_globs: Vec<Glob>,
    /// Which of them no client may write to.
    pub read_only_globs: Vec<Glob>,
    /// Which of them may be read without a signature.
    pub public_globs: Vec<Glob>,
    /// Whether TCP connections begin with a PROXY header, and whose are believed.
    pub proxy: Option<ProxyTrust>,
    /// How long mappings are believed.
    pub freshness: FreshnessRules,
    /// How long an identity is believed to be allowed what never changes.
    pub authorisation_ttl: Duration,
    /// How long a key is not believed after a write of unknown outcome.
    pub ambiguous_write_hold: Duration,
    /// Which uploads populate the cache.
    pub write_allocate: WriteAllocate,
    /// How many shards list `metadata/` folders, each one at a time. Listings get at most half of the origin's
    /// requests in flight, so this can be zero.
    pub listing_shards: u16,
    /// How long a full lane of calls may go without a reply before the shard counts as stalled.
    pub blocked_time_max: Duration,
    /// Sectors of the data store, in bytes.
    pub data_sector_bytes: u64,
    /// Sectors of the metadata store, in bytes.
    pub metadata_sector_bytes: u64,
}

impl NodeSettings {
    /// The sectors of a class's store, in bytes.
    pub fn sector_bytes(&self, class: StoreClass) -> u64 {
        match class {
            StoreClass::Metadata => self.metadata_sector_bytes,
            StoreClass::Data => self.data_sector_bytes,
        }
    }

    /// The host and port by which a bucket's origin names itself.
    pub fn origin_authority(&self, bucket: &str) -> Option<&str> {
        self.origin_authorities[self.routes.origin_of(bucket)].as_deref()
    }

    /// Whether every bucket may be asked for.
    pub fn allows_every_bucket(&self) -> bool {
        self.bucket_globs.iter().any(|glob| glob.to_string() == "*")
    }

    /// Whether a bucket may be asked for.
    pub fn allows_bucket(&self, bucket: &str) -> bool {
        self.bucket_globs.iter().any(|glob| glob.matches(bucket))
    }
}

/// A sector of the data store: what a miss fetches at least.
pub const DATA_SECTOR_BYTES: u64 = 64 << 10;

/// A sector of the metadata store, whose files are small.
pub const METADATA_SECTOR_BYTES: u64 = 4 << 10;
