//! The cache of what searches derive from a table's files: decoded vectors, indexes, graphs, columns and bitmaps.
//! It evicts the least recently used entry, since each commit replaces entries that were popular until then.

use std::any::{Any, TypeId};
use std::hash::{Hash, Hasher};
use std::sync::Arc;
use std::sync::atomic::Ordering;

use futures::future::BoxFuture;
use moka::future::Cache;
use moka::policy::EvictionPolicy;
use sha2::{Digest, Sha256};

use super::Table;
use super::cache::{CacheStatistics, Counters, ENTRY_OVERHEAD_BYTES, Weighed, downcast};
use crate::error::Result;

/// A weight has 32 bits, so entries are weighed in these units.
const UNIT_BYTES: u64 = 256;

/// The SHA-256 of a value, for keys that must not collide.
pub(crate) fn digest(value: impl Hash) -> [u8; 32] {
    struct Writer(Sha256);
    impl Hasher for Writer {
        fn write(&mut self, bytes: &[u8]) {
            self.0.update(bytes);
        }

        /// Only the whole digest is used.
        fn finish(&self) -> u64 {
            0
        }
    }
    let mut writer = Writer(Sha256::new());
    value.hash(&mut writer);
    writer.0.finalize().into()
}

pub(super) struct DerivedCache {
    entries: Cache<[u8; 32], Weighed>,
    counters: Arc<Counters>,
}

impl DerivedCache {
    pub(super) fn new(bytes_max: u64) -> Self {
        let counters = Arc::<Counters>::default();
        let weigh = |_: &[u8; 32], value: &Weighed| {
            let units = ((ENTRY_OVERHEAD_BYTES + value.bytes) as u64).div_ceil(UNIT_BYTES);
            u32::try_from(units).unwrap_or(u32::MAX)
        };
        let entries = Cache::builder()
            .max_capacity(bytes_max / UNIT_BYTES)
            .eviction_policy(EvictionPolicy::lru())
            .weigher(weigh)
            .eviction_listener(counters.listener());
        Self { entries: entries.build(), counters }
    }

    pub(super) fn statistics(&self) -> CacheStatistics {
        self.counters.statistics("search", self.entries.weighted_size() * UNIT_BYTES)
    }

    async fn find(&self, key: &[u8; 32]) -> Option<Weighed> {
        let found = self.entries.get(key).await?;
        self.counters.hits.fetch_add(1, Ordering::Relaxed);
        Some(found)
    }

    /// Waits for another query's load of the same key. If that one fails or is cancelled, `load` runs instead.
    async fn load(&self, key: [u8; 32], load: BoxFuture<'_, Result<Weighed>>) -> Result<Weighed> {
        let mut load = Some(load);
        loop {
            let own = async { load.take().expect("an own load ends the loop").await };
            let result = self.entries.try_get_with(key, own).await;
            if load.is_none() {
                self.counters.misses.fetch_add(1, Ordering::Relaxed);
                self.entries.run_pending_tasks().await;
                return result.map_err(Arc::unwrap_or_clone);
            }
            if let Ok(found) = result {
                self.counters.hits.fetch_add(1, Ordering::Relaxed);
                return Ok(found);
            }
        }
    }
}

impl Table {
    /// The `T` that is cached for this table under `key`, or else the value of `load`, which also returns its heap
    /// size. For every file that the value is derived from, the caller must call [`Table::authorise`], and put
    /// [`Table::version`] into the key.
    pub(crate) async fn cached<T: Any + Send + Sync>(
        &self,
        key: impl Hash,
        load: impl Future<Output = Result<(T, usize)>> + Send,
    ) -> Result<Arc<T>> {
        let (cache, key) = (self.derived_cache(), self.derived_key::<T>(key));
        if let Some(found) = cache.find(&key).await {
            return Ok(downcast(found));
        }
        let weighed = Box::pin(async {
            load.await.map(|(value, bytes)| Weighed { value: Arc::new(value), bytes })
        });
        Ok(downcast(crate::memory::unowned(cache.load(key, weighed)).await?))
    }

    /// [`Table::cached`] without the load.
    pub(crate) async fn find_cached<T: Any + Send + Sync>(&self, key: impl Hash) -> Option<Arc<T>> {
        let key = self.derived_key::<T>(key);
        self.derived_cache().find(&key).await.map(downcast)
    }

    pub(crate) async fn forget_cached<T: Any>(&self, key: impl Hash) {
        let key = self.derived_key::<T>(key);
        self.derived_cache().entries.invalidate(&key).await;
    }

    /// A writer chooses its table's UUID freely, so the name keeps it from reaching the entries of other tables.
    fn derived_key<T: Any>(&self, key: impl Hash) -> [u8; 32] {
        digest((&self.name, self.metadata.uuid(), TypeId::of::<T>(), key))
    }
}
