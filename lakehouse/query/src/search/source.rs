//! One snapshot of a table, as one caller may read it. What is derived from it is cached for all callers, so
//! opening it checks the caller's access to every file of the snapshot.

use std::sync::{Arc, OnceLock};

use datafusion::execution::SessionState;
use datafusion::execution::memory_pool::MemoryReservation;
use futures::{StreamExt, TryStreamExt, stream};
use tokio::sync::SemaphorePermit;

use super::listing::{FileKey, Listing};
use crate::error::{ErrorKind, Result};
use crate::lakehouse::{Access, NameDefaults, Table, TableName, digest};
use crate::scan::{FileRows, FileTask, NAME_MAPPING_PROPERTY, TableScan, Version};
use crate::service::{Query, limit_batches};

/// Rows that are decoded at a time. With 4,096 dimensions, their vectors take 16 MiB.
const BATCH_ROWS_MAX: usize = 1024;
/// Files that one search reads at a time.
pub(super) const FILES_IN_FLIGHT_MAX: usize = 4;

/// A snapshot that the query's caller may read.
pub(crate) struct Source {
    /// The query that reads it.
    pub query: Arc<Query>,
    /// Its table and schema.
    pub scan: TableScan,
    /// Identifies, in cache keys, how columns are read from files.
    pub schema_key: [u8; 32],
    /// The part of the cache that the searched vectors and their index need.
    pub(super) vector_bytes: OnceLock<u64>,
    listing: Arc<Listing>,
    session: OnceLock<SessionState>,
}

/// The table in `namespace.table` or `namespace.table@version`, and the version if there is one.
pub(crate) fn parse_name(
    query: &Query,
    text: &str,
    defaults: &NameDefaults,
) -> Result<(TableName, Option<String>)> {
    let mut name = query.service.lakehouse.parse_table_name(text, defaults)?;
    let Some((table, version)) = name.table.split_once('@') else { return Ok((name, None)) };
    if table.is_empty() {
        return Err(ErrorKind::InvalidInput.error(format!("{text:?} names no table before the @")));
    }
    let version = Some(version.to_owned());
    name.table.truncate(table.len());
    Ok((name, version))
}

impl Source {
    /// Loads the table that `text` names, in the form of [`parse_name`].
    pub(crate) async fn open(query: &Arc<Query>, text: &str) -> Result<Source> {
        query.permit(Access::Read)?;
        let (name, version) = parse_name(query, text, &query.options.defaults)?;
        let table = query.load(&name, Access::Read).await?;
        let version = version.map_or(Version::Current, Version::Reference);
        Source::new(query, TableScan::new(query, table, &version)?).await
    }

    /// Lists the files of the scan's snapshot, and fails unless the caller may read them all.
    pub(crate) async fn new(query: &Arc<Query>, scan: TableScan) -> Result<Source> {
        let table = scan.table();
        let listing = match scan.snapshot() {
            None => Arc::default(),
            Some(snapshot) => Listing::open(table, snapshot).await?,
        };
        let name_mapping = table.metadata.properties().get(NAME_MAPPING_PROPERTY);
        let schema_key = digest((scan.iceberg_schema().schema_id(), name_mapping));
        let (vector_bytes, session) = Default::default();
        Ok(Source { query: Arc::clone(query), scan, schema_key, vector_bytes, listing, session })
    }

    /// The table.
    pub(crate) fn table(&self) -> &Arc<Table> {
        self.scan.table()
    }

    /// The snapshot's data files, sorted by location. Other methods take an index into them.
    pub(crate) fn files(&self) -> &[FileTask] {
        &self.listing.tasks
    }

    /// The number of rows in the data files, including deleted ones.
    pub(crate) fn rows(&self) -> u64 {
        self.listing.rows
    }

    /// Identifies the snapshot, the versions of its files and its schema in cache keys.
    pub(crate) fn key(&self) -> [u8; 32] {
        digest((self.schema_key, self.listing.key))
    }

    /// Waits until `bytes` may be loaded into the cache. Hold the permit until they are no longer in use.
    pub(crate) async fn reserve(&self, bytes: u64) -> SemaphorePermit<'_> {
        self.query.service.searches.reserve(bytes).await
    }

    /// Reads some columns of a file's live rows, past the cache.
    pub(crate) fn read(&self, file: usize, columns: &[usize]) -> Result<FileRows> {
        self.scan.clone().read_file(self.session(), &self.files()[file], columns)
    }

    /// Reads one column of a file including its deleted rows, or only the rows at some ascending positions.
    pub(super) fn read_raw(
        &self,
        file: usize,
        column: usize,
        at: Option<&[u32]>,
    ) -> Result<FileRows> {
        let task = FileTask { data: self.files()[file].data.clone(), deletes: Vec::new() };
        let scan = self.scan.clone();
        let scan = if let Some(at) = at { scan.with_positions(at.into()) } else { scan };
        scan.read_file(self.session(), &task, &[column])
    }

    /// The results of `load` for `0..count`, in that order.
    pub(super) async fn load_each<T, F>(count: usize, load: impl Fn(usize) -> F) -> Result<Vec<T>>
    where
        F: Future<Output = Result<T>>,
    {
        stream::iter(0..count).map(load).buffered(FILES_IN_FLIGHT_MAX).try_collect().await
    }

    pub(crate) fn file_key(&self, file: usize) -> &FileKey {
        &self.listing.keys[file]
    }

    /// The number of rows in a file, including deleted ones.
    pub(crate) fn file_rows(&self, file: usize) -> usize {
        self.files()[file].data.entry.record_count() as usize
    }

    /// Takes `bytes` of the query's memory until the result is dropped.
    pub(crate) fn charge(&self, purpose: &str, bytes: usize) -> Result<MemoryReservation> {
        let reservation = crate::write::reservation(&self.query, purpose);
        reservation.try_grow(bytes)?;
        Ok(reservation)
    }

    /// Between the steps of a computation, ends it if the query was stopped and now and then lets others run.
    pub(super) async fn pause(&self) -> Result<()> {
        tokio::task::consume_budget().await;
        self.query.check()
    }

    /// A warm search needs no session.
    pub(super) fn session(&self) -> &SessionState {
        self.session.get_or_init(|| {
            let mut session = self.query.session();
            limit_batches(session.config_mut(), BATCH_ROWS_MAX);
            session
        })
    }
}
