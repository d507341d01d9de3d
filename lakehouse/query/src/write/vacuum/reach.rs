//! The files that a table's metadata reaches. Ancestry plays no part, and each manifest is read only once.
//! Files are remembered by a hash of `bucket/key`, so a million take 32 MB. A collision can only keep a file.

use std::hash::BuildHasher;
use std::sync::Arc;

use datafusion::execution::memory_pool::MemoryReservation;
use futures::{StreamExt, stream};
use iceberg::spec::{ManifestFile, SnapshotRef};
use nilas_base::HashSet;
use object_store::path::Path;

use super::lists::{File, registered};
use crate::error::{ErrorKind, QueryError, Result};
use crate::lakehouse::Table;
use crate::service::Query;
use crate::write::idempotency::archive;
use crate::write::memory::reservation;
use crate::write::{manifests, reload};

/// An estimate for a member of a set, apart from its text.
pub(crate) const MEMBER_BYTES: usize = 32;
const LISTS_IN_FLIGHT_MAX: usize = 16;
/// How often a walk starts again because another process has expired its snapshots.
pub(crate) const RESTARTS_MAX: usize = 8;

/// Called once for each reachable file.
pub(crate) type Found<'a> = &'a mut (dyn FnMut(File) -> Result<()> + Send);

pub(crate) fn fingerprint(path: &Path) -> u64 {
    foldhash::quality::FixedState::default().hash_one(path)
}

/// The files that have been reached so far.
pub(crate) struct Reach {
    files: HashSet<u64>,
    /// The manifest lists and manifests that have been read.
    opened: HashSet<String>,
    /// A location that has no path, such as one with two slashes in a row. A listing may spell it otherwise.
    pub unresolved: Option<String>,
    /// Whether to go on after a missing or damaged manifest. Only a search for files to delete may.
    pub skips_damage: bool,
    memory: MemoryReservation,
}

impl Reach {
    pub(crate) fn new(query: &Query) -> Self {
        Self {
            files: HashSet::default(),
            opened: HashSet::default(),
            unresolved: None,
            skips_damage: false,
            memory: reservation(query, "the files of snapshots"),
        }
    }

    /// All that `table` uses; `found` is called for its snapshots' files. The table is replaced by a later version if
    /// another process deletes some of them meanwhile.
    pub(crate) async fn of(
        query: &Query,
        table: &mut Arc<Table>,
        found: Found<'_>,
    ) -> Result<Self> {
        let mut restarts = 0;
        loop {
            let mut reach = Self::new(query);
            let snapshots = table.metadata.snapshots().cloned().collect();
            match reach.add_snapshots(table, snapshots, found).await {
                Ok(()) => {
                    reach.add_named(table, &mut |_| Ok(()))?;
                    return Ok(reach);
                }
                Err(error) if restarts == RESTARTS_MAX => return Err(error),
                Err(error) => *table = after_other_expiry(query, table, error).await?,
            }
            restarts += 1;
        }
    }

    pub(crate) fn contains(&self, path: &Path) -> bool {
        self.files.contains(&fingerprint(path))
    }

    /// Returns whether the file is new.
    pub(crate) fn insert(&mut self, path: &Path) -> Result<bool> {
        let is_new = self.files.insert(fingerprint(path));
        if is_new {
            self.memory.try_grow(MEMBER_BYTES)?;
        }
        Ok(is_new)
    }

    pub(crate) fn add(
        &mut self,
        table: &Table,
        location: &str,
        bytes: u64,
        found: Found<'_>,
    ) -> Result<()> {
        let Ok(path) = table.path(location) else {
            self.unresolved = Some(location.to_owned());
            let within = location.split_once("://").map_or(location, |(_, within)| within);
            // Hadoop and some origins ignore empty segments.
            let segments: Vec<&str> = within.split('/').filter(|it| !it.is_empty()).collect();
            return Path::parse(segments.join("/")).map_or(Ok(()), |it| self.insert(&it).map(drop));
        };
        if self.insert(&path)? { found(File { path, bytes }) } else { Ok(()) }
    }

    /// Adds the files that the metadata names outside its snapshots.
    pub(crate) fn add_named(&mut self, table: &Table, found: Found<'_>) -> Result<()> {
        let metadata = &table.metadata;
        let mut named = vec![table.metadata_location.clone()];
        named.extend(metadata.metadata_log().iter().map(|it| it.metadata_file.clone()));
        named.extend(archive::segments(metadata)?.into_iter().filter_map(|it| it.file));
        named.extend(registered(table).into_iter().map(|it| it.location));
        for location in named {
            self.add(table, &location, 0, found)?;
        }
        self.add_statistics(table, &|_| true, found)
    }

    /// Adds the statistics files of the snapshots with the chosen IDs.
    pub(crate) fn add_statistics(
        &mut self,
        table: &Table,
        is_chosen: &dyn Fn(i64) -> bool,
        found: Found<'_>,
    ) -> Result<()> {
        let metadata = &table.metadata;
        for file in metadata.statistics_iter().filter(|it| is_chosen(it.snapshot_id)) {
            self.add(table, &file.statistics_path, file.file_size_in_bytes.max(0) as u64, found)?;
        }
        for file in metadata.partition_statistics_iter().filter(|it| is_chosen(it.snapshot_id)) {
            self.add(table, &file.statistics_path, file.file_size_in_bytes.max(0) as u64, found)?;
        }
        Ok(())
    }

    /// Adds the manifest lists, manifests, data files and delete files of snapshots.
    pub(crate) async fn add_snapshots(
        &mut self,
        table: &Table,
        mut snapshots: Vec<SnapshotRef>,
        found: Found<'_>,
    ) -> Result<()> {
        snapshots.retain(|it| self.opened.insert(it.manifest_list().to_owned()));
        // The oldest are the first that another process could delete.
        snapshots.sort_by_key(|it| it.timestamp_ms());
        let load = move |it: SnapshotRef| async move { (table.manifest_list(&it).await, it) };
        let mut lists = stream::iter(snapshots).map(load).buffered(LISTS_IN_FLIGHT_MAX).boxed();
        let mut unread = Vec::new();
        while let Some((list, snapshot)) = lists.next().await {
            self.add(table, snapshot.manifest_list(), 0, found)?;
            let Some(list) = self.unless_damaged(table, list)? else { continue };
            for file in list.entries() {
                let location = &file.manifest_path;
                if !self.opened.contains(location) {
                    self.memory.try_grow(size_of::<ManifestFile>() + 2 * location.len())?;
                    self.opened.insert(location.clone());
                    self.add(table, location, file.manifest_length.max(0) as u64, found)?;
                    unread.push(file.clone());
                }
            }
        }
        let mut loaded = manifests::load_all(table, unread);
        while let Some(manifest) = loaded.next().await {
            let Some((_, manifest)) = self.unless_damaged(table, manifest)? else { continue };
            for entry in manifest.entries().iter().filter(|entry| entry.is_alive()) {
                self.add(table, entry.file_path(), entry.file_size_in_bytes(), found)?;
            }
        }
        Ok(())
    }

    fn unless_damaged<T>(&self, table: &Table, read: Result<T>) -> Result<Option<T>> {
        match read {
            Err(error) if self.skips_damage && is_damage(&error) => {
                tracing::warn!("files of an unreadable snapshot of {} stay: {error}", table.name);
                Ok(None)
            }
            read => read.map(Some),
        }
    }
}

pub(crate) fn is_damage(error: &QueryError) -> bool {
    matches!(error.kind, ErrorKind::NotFound | ErrorKind::Internal)
}

/// The current table, if it has lost snapshots, which can explain the `error` of a walk.
pub(crate) async fn after_other_expiry(
    query: &Query,
    old: &Table,
    error: QueryError,
) -> Result<Arc<Table>> {
    if !is_damage(&error) {
        return Err(error);
    }
    let table = reload(query, old).await?;
    if old.metadata.snapshots().any(|it| table.metadata.snapshot_by_id(it.snapshot_id()).is_none())
    {
        return Ok(table);
    }
    Err(error.kind.error(format!(
        "no file of {} is deleted while one of its snapshots cannot be read: {error}",
        old.name
    )))
}
