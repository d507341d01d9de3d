//! What a proxy shares with the watcher and the admin port: invalidation epochs and counters.
//! Invalidation increments a number, so it costs the same however many callers have a table cached.

use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};

use nilas_iceberg::catalog::{Resource, TableName};
use xxhash_rust::xxh3::xxh3_64;

use super::versions::Versions;
use crate::catalog::client::Root;

/// Tables share this many epochs; a collision costs a revalidation.
const TABLE_EPOCHS: usize = 1024;

/// How a request was handled.
#[derive(Clone, Copy, Debug)]
pub enum ProxyOutcome {
    /// Served from the cache, without a catalog request.
    Hit,
    /// Served from the cache, after the catalog returned 304.
    Revalidated,
    /// A cacheable read that the catalog served.
    Miss,
    /// A mutation or other uncacheable request that the catalog served.
    Forwarded,
    /// Rejected without being forwarded.
    Rejected,
    /// The catalog gave no usable response.
    Failed,
}

impl ProxyOutcome {
    /// Metric labels, in the order of the variants.
    pub const LABELS: [&str; 6] = ["hit", "revalidated", "miss", "forwarded", "rejected", "failed"];
}

/// A proxy's counters at one moment.
#[derive(Clone, Debug, Default)]
pub struct ProxyStats {
    /// Requests by [`ProxyOutcome`].
    pub requests: [u64; ProxyOutcome::LABELS.len()],
    /// Size of the cached responses.
    pub cache_bytes: usize,
}

pub(in crate::catalog) struct ProxyStatus {
    is_enabled: AtomicBool,
    requests: [AtomicU64; ProxyOutcome::LABELS.len()],
    cache_bytes: AtomicUsize,
    catalog_epoch: AtomicU64,
    listing_epoch: AtomicU64,
    table_epochs: [AtomicU64; TABLE_EPOCHS],
    /// The base URL of the routes other than `/v1/config`. Engines request the configuration only once, so after a
    /// restart the proxy learns this URL from the watcher.
    pub(in crate::catalog) routes_root: Mutex<Option<Root>>,
    pub(in crate::catalog) versions: Versions,
}

impl ProxyStatus {
    pub(in crate::catalog) fn new() -> ProxyStatus {
        ProxyStatus {
            is_enabled: AtomicBool::new(false),
            requests: Default::default(),
            cache_bytes: AtomicUsize::new(0),
            catalog_epoch: AtomicU64::new(0),
            listing_epoch: AtomicU64::new(0),
            routes_root: Mutex::default(),
            versions: Versions::default(),
            table_epochs: [const { AtomicU64::new(0) }; TABLE_EPOCHS],
        }
    }

    /// Marks every caller's copy of a table as stale, and the listings, which it may have entered or left.
    pub(in crate::catalog) fn invalidate(&self, table: &TableName) {
        self.table_epoch(table).fetch_add(1, Ordering::SeqCst);
        self.listing_epoch.fetch_add(1, Ordering::SeqCst);
    }

    pub(super) fn invalidate_all(&self) {
        self.catalog_epoch.fetch_add(1, Ordering::SeqCst);
    }

    /// A number that grows whenever the resource is invalidated.
    pub(super) fn epoch(&self, resource: &Resource) -> u64 {
        let own = match resource {
            Resource::Table(table) => self.table_epoch(table),
            _ => &self.listing_epoch,
        };
        own.load(Ordering::SeqCst) + self.catalog_epoch.load(Ordering::SeqCst)
    }

    /// Hashes only the letters and digits of the table's name, because clients differ in prefix, namespace separator,
    /// case and the encoding of a space.
    fn table_epoch(&self, table: &TableName) -> &AtomicU64 {
        let mut name = table.name.to_lowercase();
        name.retain(char::is_alphanumeric);
        &self.table_epochs[xxh3_64(name.as_bytes()) as usize % TABLE_EPOCHS]
    }

    pub(super) fn enable(&self) {
        self.is_enabled.store(true, Ordering::Relaxed);
    }

    pub(super) fn count(&self, outcome: ProxyOutcome, cache_bytes: usize) {
        self.requests[outcome as usize].fetch_add(1, Ordering::Relaxed);
        self.cache_bytes.store(cache_bytes, Ordering::Relaxed);
    }

    pub(in crate::catalog) fn stats(&self) -> Option<ProxyStats> {
        self.is_enabled.load(Ordering::Relaxed).then(|| ProxyStats {
            requests: self.requests.each_ref().map(|count| count.load(Ordering::Relaxed)),
            cache_bytes: self.cache_bytes.load(Ordering::Relaxed),
        })
    }
}
