//! The `table` cache: each caller's last response of the catalog for a table. An entry is used for `query.table_ttl`
//! and then revalidated as its caller, so a revoked token is noticed within that time.
//!
//! The TTL counts from the moment at which the request was sent. With the default of zero, a lookup therefore shares
//! only a request that was sent after the lookup began, and finds every commit that was acknowledged before it.

use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use moka::future::Cache;
use moka::ops::compute::Op;
use moka::policy::EvictionPolicy;
use nilas_base::{Clock, Monotonic, Secret, UnixMillis};
use nilas_config::QueryConfig;
use nilas_iceberg::catalog::{LoadedTable, StorageCredentials, TableAnswer};
use nilas_iceberg::change::{is_numbered_metadata, table_version};
use tokio::task::JoinSet;

use super::cache::{CacheStatistics, Counters, FileCaches, FileKey, task_failed};
use super::catalog::{Catalog, Identity};
use super::maintenance::Claim;
use super::metadata::ParsedMetadata;
use super::{Freshness, TableName, metadata, ownership};
use crate::error::{ErrorKind, QueryError, Result};

/// How long a response is used, unless the TTL is longer. An ETag covers only the metadata, so a change of what the
/// catalog vends is noticed no sooner.
const RETENTION: Duration = Duration::from_secs(300);
/// moka refuses lifetimes of over 1,000 years.
const RETENTION_MAX: Duration = Duration::from_secs(365 * 24 * 3600);
/// Tables that share an epoch invalidate each other, which only costs a request.
const EPOCHS: usize = 4096;
/// What the built-in catalog adds to the error for a missing table.
const VIEW_HINT: &str = "; it is a view";

/// What a catalog told one caller about a table. Not `Debug`: it holds credentials.
#[derive(Clone)]
pub(super) struct CatalogEntry {
    /// The table's base location.
    pub(super) location: String,
    pub(super) metadata_location: String,
    /// A table that cannot be read can still be listed and dropped.
    pub(super) metadata: Result<Arc<ParsedMetadata>>,
    pub(super) credentials: StorageCredentials,
    /// The response's `config.token`.
    pub(super) token: Option<Secret>,
    /// Where the built-in catalog lists the folders of all tables.
    pub(super) tables_endpoint: Option<String>,
    pub(super) claim: Arc<Claim>,
    /// Names `metadata` in the `manifest` cache.
    metadata_key: FileKey,
    /// Is the same for two responses that describe one version of the table, whatever the order of their JSON.
    version: String,
    etag: Option<String>,
    response_bytes: usize,
    /// At most half of the credentials' lifetime, which leaves the other half for the query.
    usable_until: UnixMillis,
    /// When the request was sent, and the table's epoch before that.
    requested: Moment,
}

#[derive(Clone, Copy)]
struct Moment {
    time: Monotonic,
    epoch: u64,
}

#[derive(Clone)]
pub(super) struct TableCache {
    entries: Cache<(Identity, TableName), Arc<CatalogEntry>>,
    /// Incremented by each change of a table. This also invalidates responses that are still on their way.
    epochs: Arc<[AtomicU64]>,
    counters: Arc<Counters>,
    ttl: Duration,
    clock: Clock,
}

impl TableCache {
    pub(super) fn new(config: &QueryConfig, clock: Clock) -> TableCache {
        let counters = Arc::<Counters>::default();
        let entries = Cache::builder()
            .max_capacity(config.table_cache_entries)
            .eviction_policy(EvictionPolicy::lru())
            .time_to_live(retention(config.table_ttl))
            .eviction_listener(counters.listener())
            .build();
        let epochs = (0..EPOCHS).map(|_| AtomicU64::new(0)).collect();
        TableCache { entries, epochs, counters, ttl: config.table_ttl, clock }
    }

    pub(super) fn statistics(&self) -> CacheStatistics {
        let bytes = self.entries.iter().map(|(_, entry)| entry.response_bytes as u64).sum();
        self.counters.statistics("table", bytes)
    }

    /// Makes every caller's next load of the table go to the catalog.
    pub(super) fn invalidate(&self, name: &TableName) {
        self.epoch(name).fetch_add(1, Ordering::SeqCst);
    }

    pub(super) async fn get(
        &self,
        catalog: Catalog,
        name: &TableName,
        freshness: Freshness,
        files: &Arc<FileCaches>,
    ) -> Result<Arc<CatalogEntry>> {
        let (key, asked) = ((catalog.identity.clone(), name.clone()), self.now(name));
        let cached = self.entries.get(&key).await;
        if let Some(entry) = cached.filter(|entry| self.is_fresh(entry, asked, freshness)) {
            self.counters.hits.fetch_add(1, Ordering::Relaxed);
            return Ok(entry);
        }
        let (cache, files, name) = (self.clone(), Arc::clone(files), name.clone());
        // The task proceeds while the query is not polled, and the set aborts it when the query is dropped.
        let mut task = JoinSet::new();
        task.spawn(async move {
            let mut outcome = None;
            // Runs for one lookup of a key at a time, so those that waited find the new entry.
            let update = cache.entries.entry(key).and_compute_with(|cached| async {
                let cached = cached.map(moka::Entry::into_value);
                if let Some(entry) =
                    cached.as_ref().filter(|it| cache.is_fresh(it, asked, freshness))
                {
                    cache.counters.hits.fetch_add(1, Ordering::Relaxed);
                    outcome = Some(Ok(Arc::clone(entry)));
                    return Op::Nop;
                }
                let fetched = cache.fetch(&catalog, &name, cached, &files).await.map(Arc::new);
                match outcome.insert(fetched) {
                    Ok(entry) => Op::Put(Arc::clone(entry)),
                    Err(error) if error.kind == ErrorKind::Unavailable => Op::Nop,
                    Err(_) => Op::Remove,
                }
            });
            update.await;
            cache.entries.run_pending_tasks().await;
            outcome.expect("the closure has run")
        });
        task.join_next().await.expect("the set has a task").map_err(task_failed)?
    }

    /// The entry of a staged table, which no load returns.
    pub(super) async fn uncached(
        &self,
        name: &TableName,
        table: LoadedTable,
        files: &FileCaches,
    ) -> Result<CatalogEntry> {
        self.entry(name, table, self.now(name), None, files).await
    }

    async fn fetch(
        &self,
        catalog: &Catalog,
        name: &TableName,
        cached: Option<Arc<CatalogEntry>>,
        files: &FileCaches,
    ) -> Result<CatalogEntry> {
        let cached = cached.as_deref();
        let etag = cached.filter(|entry| self.is_usable(entry)).and_then(|it| it.etag.as_deref());
        let routes = catalog.routes().await?;
        let request = routes.table(&name.in_catalog(), etag);
        let (action, requested) = (format!("load the table {name}"), self.now(name));
        let response = catalog.get(&request, &action).await.and_then(|response| {
            let table = TableAnswer::read(&response, etag.is_some());
            table.map_err(|error| catalog.error(&action, error.into()))
        });
        if let (Ok(TableAnswer::Unchanged), Some(cached)) = (&response, cached) {
            self.counters.revalidations.fetch_add(1, Ordering::Relaxed);
            return Ok(CatalogEntry { requested, ..cached.clone() });
        }
        self.counters.misses.fetch_add(1, Ordering::Relaxed);
        match response {
            Ok(TableAnswer::Loaded(table)) => {
                let restriction = routes.restriction(&table);
                let mut entry = self.entry(name, *table, requested, cached, files).await?;
                if let Some(restriction) = restriction {
                    entry.metadata = Err(restricted(name, restriction));
                }
                if cached.is_none_or(|it| it.metadata_key != entry.metadata_key) {
                    self.forget_versions_before(&entry, files).await;
                }
                Ok(entry)
            }
            Ok(TableAnswer::Unchanged) => unreachable!("304 is only accepted for a cached entry"),
            Err(error) if error.kind == ErrorKind::NotFound => {
                let hint = if error.message.contains(VIEW_HINT) { VIEW_HINT } else { "" };
                Err(ErrorKind::NotFound.error(format!("the table {name} does not exist{hint}")))
            }
            Err(error) => Err(error),
        }
    }

    /// Frees the metadata that `newest` supersedes. Each run of a worker is another caller, whose entry would otherwise
    /// keep its own version of the table in memory, outside every limit on bytes.
    async fn forget_versions_before(&self, newest: &CatalogEntry, files: &FileCaches) {
        let is_superseded = |entry: &CatalogEntry| {
            let (old, new) = (&entry.metadata_key, &newest.metadata_key);
            // Some catalogs order the JSON of one version differently each time.
            let is_same =
                if new.location.is_empty() { old == new } else { old.location == new.location };
            old.table == new.table && !is_same && entry.requested.time <= newest.requested.time
        };
        let superseded: Vec<_> =
            self.entries.iter().filter(|(_, entry)| is_superseded(entry)).collect();
        for (key, entry) in superseded {
            self.entries.invalidate(&*key).await;
            files.manifests.remove(&entry.metadata_key).await;
        }
    }

    /// The metadata that some caller has of a table.
    fn any_version(&self, name: &TableName) -> Option<Arc<ParsedMetadata>> {
        let (_, entry) = self.entries.iter().find(|(key, _)| key.1 == *name)?;
        entry.metadata.clone().ok()
    }

    /// Takes the parsed metadata from the caller's `previous` entry if the table has not changed. A catalog without
    /// ETags sends the whole document for every query.
    async fn entry(
        &self,
        name: &TableName,
        table: LoadedTable,
        requested: Moment,
        previous: Option<&CatalogEntry>,
        files: &FileCaches,
    ) -> Result<CatalogEntry> {
        let LoadedTable { etag, metadata_location, metadata: json, credentials, config, .. } =
            table;
        let token = config.get("token").filter(|token| !token.is_empty()).map(Secret::new);
        let metadata_location = metadata_location.unwrap_or_default();
        // An ETag is often derived from the location, which a table that is created again repeats if it is numbered.
        // A 304 would also never replace a token, or credentials whose end is unknown.
        let can_revalidate = !is_numbered_metadata(&metadata_location)
            && !credentials.has_unknown_end()
            && token.is_none();
        let now = self.clock.wall().0;
        let kept_until = now + retention(self.ttl).as_millis() as u64;
        let valid_until = credentials.expires_at().map_or(u64::MAX, |end| now.midpoint(end.0));
        let usable_until = UnixMillis(kept_until.min(valid_until));
        let version = table_version(&metadata_location, &json);
        let unchanged = previous.filter(|it| {
            // Without a location, too little tells the versions apart.
            !metadata_location.is_empty()
                && it.version == version
                && it.response_bytes == json.len()
                && it.metadata.is_ok()
        });
        let (metadata_key, metadata) = match unchanged {
            Some(it) => (it.metadata_key.clone(), it.metadata.clone()),
            None => {
                let key = metadata::key(name, &metadata_location, &json);
                let earlier = self.any_version(name);
                (key.clone(), metadata::parse(key, &json, earlier, &files.manifests).await)
            }
        };
        let location = match &metadata {
            Ok(parsed) => parsed.metadata.location().to_owned(),
            Err(error) => metadata::location(&json).ok_or_else(|| error.clone())?,
        };
        Ok(CatalogEntry {
            location,
            metadata_location,
            metadata,
            credentials,
            token,
            tables_endpoint: config.get(ownership::ENDPOINT_PROPERTY).cloned(),
            claim: Arc::new(Claim::from_config(|name| config.get(name).map(String::as_str))),
            metadata_key,
            version,
            etag: etag.filter(|_| can_revalidate),
            response_bytes: json.len(),
            usable_until,
            requested,
        })
    }

    /// Whether an entry will do for a lookup that began at `asked`.
    fn is_fresh(&self, entry: &CatalogEntry, asked: Moment, freshness: Freshness) -> bool {
        let ttl = if freshness == Freshness::Cached { self.ttl } else { Duration::ZERO };
        let is_recent = asked.time < entry.requested.time.after(ttl);
        is_recent && entry.requested.epoch >= asked.epoch && self.is_usable(entry)
    }

    fn is_usable(&self, entry: &CatalogEntry) -> bool {
        self.clock.wall().0 < entry.usable_until.0
    }

    fn now(&self, name: &TableName) -> Moment {
        Moment { time: self.clock.now(), epoch: self.epoch(name).load(Ordering::SeqCst) }
    }

    /// Some catalogs ignore letter case, so all spellings of a name share an epoch.
    fn epoch(&self, name: &TableName) -> &AtomicU64 {
        let hash = BuildHasherDefault::<DefaultHasher>::default()
            .hash_one(name.to_string().to_lowercase());
        &self.epochs[hash as usize % EPOCHS]
    }
}

/// Even the metadata is withheld, because its bounds and counts tell of the hidden rows.
fn restricted(name: &TableName, restriction: &str) -> QueryError {
    ErrorKind::Unsupported.error(format!(
        "the catalog restricts reads of the table {name} ({restriction}), and Nilas cannot apply \
         its restrictions; use an engine that does, or an identity that may read the whole table"
    ))
}

fn retention(ttl: Duration) -> Duration {
    ttl.clamp(RETENTION, RETENTION_MAX)
}
