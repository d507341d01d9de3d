//! Tables as one caller may see them: the catalogs, authorisation, files through the node, and the caches.
//! `load` yields a [`Table`], which holds that caller's storage credentials; `change` sends commits and DDL.

mod branch;
mod bucket;
mod cache;
mod catalog;
mod change;
mod column_cache;
mod create_only;
mod creation;
mod derived;
mod footer;
mod grant;
mod journal;
mod listing;
mod maintenance;
mod manifest;
mod metadata;
mod name;
mod new_file;
mod ownership;
mod permits;
mod rename;
mod schema_history;
mod store;
mod table;
mod table_cache;
mod transaction;
mod undrop;
mod versions;
mod view;
mod view_changes;

use std::sync::Arc;

use nilas_base::Clock;
use nilas_config::Config;
use nilas_http::{Hints, Transport};
use nilas_service::settings::Prefetch;

pub(crate) use bucket::Bucket;
pub(crate) use cache::CacheStatistics;
pub(crate) use change::{CommitOutcome, NamespaceChange};
pub(crate) use column_cache::{ChunkKey, ColumnCache, FileIdentity, Fill};
pub(crate) use creation::LAST_ADDED;
pub(crate) use derived::digest;
pub(crate) use journal::JournalEntry;
pub(crate) use listing::{RelationKind, unless_hidden, unless_unreadable};
pub(crate) use name::{NameDefaults, TableName};
pub(crate) use new_file::NewFile;
pub(crate) use schema_history::{avro_name, may_have_false_nulls, promote, schemas_newest_first};
pub(crate) use store::{CHECKS_IN_FLIGHT_MAX, is_missing_file, is_stale_read};
pub(crate) use table::Table;
pub(crate) use transaction::TableChange;
pub(crate) use versions::FileVersion;
pub(crate) use view::{DIALECT, SourceFields, ViewDefinition};

use crate::caller::{Caller, Keys};
use crate::error::{ErrorKind, Result};
use cache::FileCaches;
use catalog::Catalogs;
use grant::Authoriser;
use ownership::Ownership;
use table_cache::{CatalogEntry, TableCache};

/// What a request does with a table.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Access {
    /// Reads rows or metadata.
    Read,
    /// Changes rows.
    Write,
    /// Creates or drops tables and namespaces.
    Admin,
}

/// Whether a cached response of the catalog may be used.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Freshness {
    /// For `query.table_ttl`.
    #[default]
    Cached,
    /// Only after the catalog has confirmed it.
    Revalidate,
}

/// The configured catalogs and the node that serves their files.
pub(crate) struct Lakehouse {
    catalogs: Catalogs,
    authoriser: Authoriser,
    tables: TableCache,
    files: Arc<FileCaches>,
    /// The beginnings of the paths at which only Nilas itself writes.
    reserved_paths: Vec<String>,
    /// Tells the node of commits.
    pub hints: Hints,
    /// How often a column must have been read to be loaded before a compaction commits; none if no column is.
    pub(crate) hot_passes_min: Option<f64>,
}

impl Lakehouse {
    /// Connects to nothing yet. The error names a setting that cannot be used.
    pub(crate) fn new(config: &Config, keys: Arc<Keys>) -> Result<Lakehouse> {
        let clock = Clock::system();
        let transport = Transport::new().map_err(|cause| ErrorKind::Internal.error(cause))?;
        let heat = &config.tables.heat;
        Ok(Lakehouse {
            catalogs: Catalogs::new(config, &clock)?,
            authoriser: Authoriser::new(config, keys, transport.clone(), clock.clone()),
            tables: TableCache::new(&config.query, clock.clone()),
            files: Arc::new(FileCaches::new(config)),
            reserved_paths: new_file::reserved_paths(config),
            hints: Hints::new(config, transport, clock),
            hot_passes_min: (heat.prefetch != Prefetch::Off).then_some(heat.passes_min),
        })
    }

    /// The names of the catalogs, in the order of the configuration.
    pub(crate) fn catalogs(&self) -> Vec<String> {
        self.catalogs.names()
    }

    /// Checks that a catalog has accepted a caller's bearer token within `query.table_ttl`. Without this, any text
    /// would pass for a token in a request that loads no table. Node credentials always pass.
    pub(crate) async fn verify(&self, caller: &Caller) -> Result<()> {
        self.catalogs.verify(caller).await
    }

    /// Loads a table, if the caller has that access to it.
    pub(crate) async fn load(
        &self,
        caller: &Caller,
        name: &TableName,
        access: Access,
        freshness: Freshness,
    ) -> Result<Arc<Table>> {
        grant::check_mode(caller, access)?;
        let entry = self.entry(caller, name, freshness).await?;
        if access == Access::Read {
            return self.open(caller, name, &entry).map(Arc::new);
        }
        let table = self.open_for_copying(caller, name, &entry).await?;
        self.check_writable(caller, &table)?;
        Ok(table)
    }

    /// Loads the current version of a table that a write reads.
    pub(crate) async fn load_source(
        &self,
        caller: &Caller,
        name: &TableName,
    ) -> Result<Arc<Table>> {
        let entry = self.entry(caller, name, Freshness::Revalidate).await?;
        self.open_for_copying(caller, name, &entry).await
    }

    async fn open_for_copying(
        &self,
        caller: &Caller,
        name: &TableName,
        entry: &CatalogEntry,
    ) -> Result<Arc<Table>> {
        let mut table = self.open(caller, name, entry)?;
        if let Some(endpoint) = entry.tables_endpoint.clone() {
            let catalog = self.catalogs.open(caller, &name.catalog).await?;
            table.ownership = Some(Arc::new(Ownership::new(catalog, endpoint, &table.metadata)));
            table.claim = Arc::clone(&entry.claim);
        }
        Ok(Arc::new(table))
    }

    /// Checks that a node credential may change this table. A catalog's bearer token always passes.
    pub(crate) fn check_writable(&self, caller: &Caller, table: &Table) -> Result<()> {
        self.authoriser.check_writable(caller, table)
    }

    /// Makes every caller's next load of a table go to the catalog.
    pub(crate) fn invalidate(&self, name: &TableName) {
        self.tables.invalidate(name);
    }

    fn open(&self, caller: &Caller, name: &TableName, entry: &CatalogEntry) -> Result<Table> {
        self.authoriser.check_location(caller, name, &entry.location)?;
        let metadata = entry.metadata.clone()?;
        let store = self.authoriser.store(caller, name, entry)?;
        let location = entry.metadata_location.clone();
        let mut table =
            Table::new(name.clone(), &metadata, location, store, Arc::clone(&self.files));
        table.token.clone_from(&entry.token);
        Ok(table)
    }

    /// Checks that a caller may direct the files of the table at `table_location`, or of a new one, into a folder.
    pub(crate) fn check_folder(
        &self,
        caller: &Caller,
        table_location: Option<&str>,
        folder: &str,
    ) -> Result<()> {
        self.authoriser.check_folder(caller, table_location, folder)
    }

    /// The node's report on the `rows_max` hottest partitions and columns of a table, if it watches the table.
    pub(crate) async fn heat(
        &self,
        caller: &Caller,
        name: &TableName,
        rows_max: usize,
    ) -> Option<serde_json::Value> {
        let catalog = self.catalogs.open(caller, &name.catalog).await.ok()?;
        if !catalog.session.settings().wants(&name.in_catalog()) {
            return None;
        }
        let mut parameters = format!("matrix=true&limit={rows_max}&table=").into_bytes();
        nilas_net::percent::encode_query(name.to_string().as_bytes(), &mut parameters);
        self.hints.heat(&String::from_utf8(parameters).ok()?).await
    }

    /// Frees the cached columns that have expired, or whose memory the queries need.
    pub(crate) fn trim_column_cache(&self) {
        self.files.columns.trim(crate::memory::cache_room_bytes());
    }

    /// The counters of the caches `table`, `manifest`, `footer`, `file`, `search` and `column`.
    pub(crate) fn cache_statistics(&self) -> Vec<CacheStatistics> {
        let FileCaches { manifests, footers, files, derived, columns, .. } = &*self.files;
        vec![
            self.tables.statistics(),
            manifests.statistics(),
            footers.statistics(),
            files.statistics(),
            derived.statistics(),
            columns.statistics(),
        ]
    }

    async fn entry(
        &self,
        caller: &Caller,
        name: &TableName,
        freshness: Freshness,
    ) -> Result<Arc<CatalogEntry>> {
        let catalog = self.catalogs.open(caller, &name.catalog).await?;
        self.tables.get(catalog, name, freshness, &self.files).await
    }
}
