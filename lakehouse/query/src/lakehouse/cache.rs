//! The caches of files: parsed metadata, Parquet footers and raw bytes. Entries are weighed by heap size
//! and shared among the callers who have loaded the same table. Concurrent misses share one load.

use std::any::Any;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use moka::future::Cache;
use moka::notification::RemovalCause;
use nilas_config::Config;
use tokio::task::JoinError;

use super::column_cache::ColumnCache;
use super::derived::DerivedCache;
use super::{FileVersion, TableName};
use crate::error::{ErrorKind, QueryError, Result};

/// How long the `file` cache keeps an entry.
const FILE_TTL: Duration = Duration::from_secs(3600);
/// They take about 30 MB. An entry that is forgotten costs one more origin request.
const REVALIDATED_ENTRIES_MAX: u64 = 100_000;
/// The size of an entry beside its value and path.
pub(super) const ENTRY_OVERHEAD_BYTES: usize = 256;

/// A cache's counters since the start, and its present size.
#[derive(Clone, Copy, Debug)]
pub(crate) struct CacheStatistics {
    /// `table`, `manifest`, `footer`, `file`, `search` or `column`.
    pub name: &'static str,
    /// Lookups that made no request.
    pub hits: u64,
    /// Lookups that loaded the value.
    pub misses: u64,
    /// Entries that were removed for lack of space or because they expired.
    pub evictions: u64,
    /// Lookups that the catalog confirmed with 304.
    pub revalidations: u64,
    /// The estimated size of the entries.
    pub size_bytes: u64,
}

#[derive(Default)]
pub(super) struct Counters {
    pub(super) hits: AtomicU64,
    pub(super) misses: AtomicU64,
    pub(super) revalidations: AtomicU64,
    pub(super) evictions: AtomicU64,
}

impl Counters {
    /// A cache's eviction listener.
    pub(super) fn listener<K, V>(
        self: &Arc<Self>,
    ) -> impl Fn(Arc<K>, V, RemovalCause) + Send + Sync + use<K, V> {
        let counters = Arc::clone(self);
        move |_, _, cause| {
            counters.evictions.fetch_add(u64::from(cause.was_evicted()), Ordering::Relaxed);
        }
    }

    pub(super) fn statistics(&self, name: &'static str, size_bytes: u64) -> CacheStatistics {
        CacheStatistics {
            name,
            hits: self.hits.load(Ordering::Relaxed),
            misses: self.misses.load(Ordering::Relaxed),
            evictions: self.evictions.load(Ordering::Relaxed),
            revalidations: self.revalidations.load(Ordering::Relaxed),
            size_bytes,
        }
    }
}

/// Names a cached value. A writer chooses its table's UUID and paths freely, so the table's name keeps it from
/// reaching the entries of other tables.
#[derive(Clone, PartialEq, Eq, Hash)]
pub(super) struct FileKey {
    pub(super) table: Arc<TableName>,
    /// The table's; nil for its metadata.
    pub(super) uuid: uuid::Uuid,
    pub(super) location: String,
    pub(super) version: FileVersion,
    pub(super) content: Content,
}

/// The snapshot ID and sequence number in a file's manifest entry. A later file of the same path has others.
pub(super) type AddedBy = (Option<i64>, Option<i64>);

/// What is cached of a file. With the UUID, the fields tell files apart whose path was used again.
#[derive(Clone, PartialEq, Eq, Hash)]
pub(super) enum Content {
    Metadata {
        digest: u64,
    },
    ManifestList {
        snapshot_id: i64,
        timestamp_ms: i64,
    },
    Manifest {
        length: i64,
        snapshot_id: i64,
        sequence_number: i64,
        first_row_id: Option<u64>,
        schema_id: i32,
    },
    Footer {
        length: u64,
        added_by: AddedBy,
    },
    Raw {
        range: Option<Range<u64>>,
        /// Known only for a delete file.
        added_by: AddedBy,
    },
    Comparison {
        digest: [u8; 32],
    },
}

impl Content {
    pub(super) fn added_by(&self) -> AddedBy {
        match *self {
            Content::ManifestList { snapshot_id, .. } => (Some(snapshot_id), None),
            Content::Manifest { snapshot_id, sequence_number, .. } => {
                (Some(snapshot_id), Some(sequence_number))
            }
            Content::Footer { added_by, .. } | Content::Raw { added_by, .. } => added_by,
            Content::Metadata { .. } | Content::Comparison { .. } => (None, None),
        }
    }
}

/// A value with its heap size. One cache holds several types; `Content` determines which.
#[derive(Clone)]
pub(super) struct Weighed {
    pub(super) value: Arc<dyn Any + Send + Sync>,
    pub(super) bytes: usize,
}

/// One of the three caches.
#[derive(Clone)]
pub(super) struct FileCache {
    name: &'static str,
    entries: Cache<FileKey, Weighed>,
    counters: Arc<Counters>,
}

pub(super) struct FileCaches {
    pub(super) manifests: FileCache,
    pub(super) footers: FileCache,
    pub(super) files: FileCache,
    pub(super) derived: DerivedCache,
    pub(super) columns: Arc<ColumnCache>,
    /// Digests of the entries for which the node has revalidated a file without a generated ID.
    pub(super) revalidated: Cache<[u8; 32], ()>,
}

impl FileCaches {
    pub(super) fn new(config: &Config) -> FileCaches {
        let columns = Arc::new(ColumnCache::new(
            config.query.column_cache_bytes,
            config.tables.heat.half_life,
        ));
        let (derived, config) = (DerivedCache::new(config.search.cache_bytes), &config.query);
        FileCaches {
            derived,
            columns,
            manifests: FileCache::new("manifest", config.manifest_cache_bytes, None),
            footers: FileCache::new("footer", config.footer_cache_bytes, None),
            files: FileCache::new("file", config.file_cache_bytes, Some(FILE_TTL)),
            revalidated: Cache::new(REVALIDATED_ENTRIES_MAX),
        }
    }
}

impl FileCache {
    fn new(name: &'static str, bytes_max: u64, ttl: Option<Duration>) -> FileCache {
        let counters = Arc::<Counters>::default();
        let weigh = |key: &FileKey, value: &Weighed| {
            let bytes = ENTRY_OVERHEAD_BYTES + key.location.len() + value.bytes;
            u32::try_from(bytes).unwrap_or(u32::MAX)
        };
        let mut builder = Cache::builder()
            .max_capacity(bytes_max)
            .weigher(weigh)
            .eviction_listener(counters.listener());
        if let Some(ttl) = ttl {
            builder = builder.time_to_live(ttl);
        }
        FileCache { name, entries: builder.build(), counters }
    }

    pub(super) fn is_enabled(&self) -> bool {
        self.entries.policy().max_capacity() != Some(0)
    }

    pub(super) fn statistics(&self) -> CacheStatistics {
        self.counters.statistics(self.name, self.entries.weighted_size())
    }

    pub(super) async fn remove(&self, key: &FileKey) {
        self.entries.invalidate(key).await;
        self.entries.run_pending_tasks().await;
    }

    pub(super) async fn find<T: Send + Sync + 'static>(&self, key: &FileKey) -> Option<Arc<T>> {
        let found = self.entries.get(key).await?;
        self.counters.hits.fetch_add(1, Ordering::Relaxed);
        Some(downcast(found))
    }

    /// Stores a value that a query has computed after a miss.
    pub(super) async fn insert(
        &self,
        key: FileKey,
        value: Arc<dyn Any + Send + Sync>,
        bytes: usize,
    ) {
        self.counters.misses.fetch_add(1, Ordering::Relaxed);
        self.entries.insert(key, Weighed { value, bytes }).await;
        self.entries.run_pending_tasks().await;
    }

    /// The cached value, or that of `load`, which also returns its heap size.
    pub(super) async fn get<T, F>(&self, key: FileKey, load: impl Fn() -> F) -> Result<Arc<T>>
    where
        T: Send + Sync + 'static,
        F: Future<Output = Result<(T, usize)>> + Send + 'static,
    {
        if let Some(found) = self.find(&key).await {
            return Ok(found);
        }
        let is_own = Arc::new(AtomicBool::new(false));
        let (started, loading) = (Arc::clone(&is_own), load());
        let weighed = Box::pin(async move {
            started.store(true, Ordering::Relaxed);
            loading.await.map(|(value, bytes)| Weighed { value: Arc::new(value), bytes })
        });
        let result = self.share(key, weighed).await;
        let is_own = is_own.load(Ordering::Relaxed);
        let counter =
            if result.is_ok() && !is_own { &self.counters.hits } else { &self.counters.misses };
        counter.fetch_add(1, Ordering::Relaxed);
        match result {
            Ok(found) => Ok(downcast(found)),
            Err(error) if is_own => Err(error),
            // The load that failed used another caller's credentials.
            Err(_) => Ok(Arc::new(load().await?.0)),
        }
    }

    /// Loads in a task of its own: a query that its client has stalled is not polled, and must not hold up the
    /// queries that wait for the same file.
    async fn share(
        &self,
        key: FileKey,
        load: futures::future::BoxFuture<'static, Result<Weighed>>,
    ) -> Result<Weighed> {
        let entries = self.entries.clone();
        detached(async move {
            let result = entries.try_get_with(key, load).await;
            entries.run_pending_tasks().await;
            result.map_err(Arc::unwrap_or_clone)
        })
        .await
    }
}

/// Runs `work` to its end, even if the caller stops polling.
pub(super) async fn detached<T: Send + 'static>(
    work: impl Future<Output = Result<T>> + Send + 'static,
) -> Result<T> {
    tokio::spawn(work).await.map_err(task_failed)?
}

pub(super) fn task_failed(error: JoinError) -> QueryError {
    ErrorKind::Internal.error(format!("a background task failed: {error}"))
}

pub(super) fn downcast<T: Send + Sync + 'static>(found: Weighed) -> Arc<T> {
    found.value.downcast().expect("a key's content determines the value's type")
}

#[cfg(test)]
mod tests {
    use tokio::sync::Notify;

    use super::*;

    fn key(location: &str) -> FileKey {
        let table = TableName { catalog: "c".into(), namespace: vec![], table: "t".into() };
        let content = Content::Metadata { digest: 0 };
        FileKey {
            table: Arc::new(table),
            uuid: uuid::Uuid::nil(),
            location: location.into(),
            version: FileVersion::WriteOnce,
            content,
        }
    }

    /// Two lookups of one key. The first load ends with `first` once the second lookup waits for it.
    async fn race(cache: &FileCache, first: Result<u32>) -> (Result<Arc<u32>>, Result<Arc<u32>>) {
        let release = Arc::new(Notify::new());
        let slow = cache.get(key("a"), || {
            let (release, first) = (Arc::clone(&release), first.clone());
            async move {
                release.notified().await;
                Ok((first?, 4))
            }
        });
        let releasing = async {
            for _ in 0..100 {
                tokio::task::yield_now().await;
            }
            release.notify_one();
        };
        let (slow, other, ()) =
            tokio::join!(biased; slow, cache.get(key("a"), || async { Ok((2, 4)) }), releasing);
        (slow, other)
    }

    #[tokio::test]
    async fn concurrent_misses_share_one_load() {
        let cache = FileCache::new("test", 1 << 20, None);
        let (first, second) = race(&cache, Ok(1)).await;
        assert_eq!((*first.unwrap(), *second.unwrap()), (1, 1));
        assert_eq!((cache.statistics().misses, cache.statistics().hits), (1, 1));
    }

    #[tokio::test]
    async fn a_failed_load_does_not_fail_those_who_waited_for_it() {
        let cache = FileCache::new("test", 1 << 20, None);
        let (first, second) = race(&cache, Err(ErrorKind::Forbidden.error("refused"))).await;
        assert_eq!((first.unwrap_err().kind, *second.unwrap()), (ErrorKind::Forbidden, 2));
    }

    #[tokio::test]
    async fn the_size_stays_within_the_limit() {
        let cache = FileCache::new("test", 10_000, None);
        for number in 0..50_u32 {
            let load = || async move { Ok((number, 1000)) };
            assert_eq!(*cache.get(key(&number.to_string()), load).await.unwrap(), number);
            assert!((1..=10_000).contains(&cache.statistics().size_bytes));
        }
        assert!(cache.statistics().evictions >= 40);
    }
}
