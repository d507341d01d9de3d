//! Stores and removes vector indexes, which are blobs in a snapshot's statistics file. A snapshot has one such file
//! and engines read the latest, so a new file carries over the properties and other blobs of the one that it hides.

use std::sync::Arc;

use bytes::Bytes;
use iceberg::TableUpdate;
use iceberg::spec::{Snapshot, StatisticsFile};
use iceberg::util::snapshot::ancestors_of;
use nilas_catalog_client::statistics::{
    INDEX_BLOB_TYPE, blob_entries, holds_index, name_ending, rewrite,
};
use nilas_iceberg::puffin::{self, Blob};
use object_store::ObjectStoreExt;
use object_store::path::Path;

use super::memory::reservation;
use super::retries::Retries;
use super::uncommitted::{Uncommitted, delete_files};
use super::{random_uuid, reload};
use crate::error::{ErrorKind, QueryError, Result};
use crate::lakehouse::{CommitOutcome, Table};
use crate::service::Query;

/// The index files of a table that are kept. The older one serves processes that have not seen the last commit yet.
const INDEX_FILES_MAX: usize = 2;

/// An encoded index.
pub(crate) struct IndexBlob {
    /// The indexed column.
    pub field_id: i32,
    /// The snapshot that it was built from.
    pub snapshot_id: i64,
    /// The blob.
    pub bytes: Vec<u8>,
}

/// Commits updates that add no snapshot and may be applied twice. Returns the table as it is afterwards.
pub(crate) async fn update_metadata(
    query: &Query,
    table: &Table,
    updates: Vec<TableUpdate>,
    is_applied: &(dyn Fn(&Table) -> bool + Sync),
) -> Result<Arc<Table>> {
    let mut retries = Retries::new(table)?;
    loop {
        let commit =
            query.service.lakehouse.commit(&query.caller, table, Vec::new(), updates.clone());
        let outcome = commit.await?;
        let current = reload(query, table).await?;
        match outcome {
            CommitOutcome::Committed => return Ok(current),
            _ if is_applied(&current) => return Ok(current),
            outcome => retries.after(outcome, &table.name).await?,
        }
    }
}

/// Registers an index with its snapshot, unless `check` fails for the current table, and removes old index files.
pub(crate) async fn store_index(
    query: &Query,
    built_for: &Table,
    index: IndexBlob,
    check: &(dyn Fn(&Table) -> Result<()> + Sync),
) -> Result<()> {
    let _turn = query.service.searches.statistics_turn.lock().await;
    let mut retries = Retries::new(built_for)?;
    loop {
        let table = reload(query, built_for).await?;
        check(&table)?;
        let snapshot = table.metadata.snapshot_by_id(index.snapshot_id).ok_or_else(|| {
            let message = format!("the snapshot of {} expired during the index build", table.name);
            ErrorKind::Conflict.error(message)
        })?;
        let hidden = latest_file(&table, index.snapshot_id);
        let columns = table.metadata.current_schema();
        let is_stale =
            |field_id| field_id == index.field_id || columns.field_by_id(field_id).is_none();
        let mut rewrite = Rewrite { query, table: &table, uncommitted: Uncommitted::default() };
        let added = Some(blob(snapshot, &index));
        let mut updates = vec![rewrite.file(index.snapshot_id, hidden, &is_stale, added).await?];
        // A commit cannot assert statistics, so this check only narrows the race with other writers.
        if latest_file(&*reload(query, &table).await?, index.snapshot_id) != hidden {
            retries.after_conflict(&table.name).await?;
            continue;
        }
        let older = index_files(&table).into_iter().map(|file| file.snapshot_id);
        let older = older.filter(|&id| id != index.snapshot_id).skip(INDEX_FILES_MAX - 1);
        updates.extend(older.map(|snapshot_id| TableUpdate::RemoveStatistics { snapshot_id }));
        return rewrite.commit(updates).await;
    }
}

/// Removes the indexes of some fields from every statistics file, and the table properties `removals`.
pub(crate) async fn remove_indexes(
    query: &Query,
    table: &Table,
    fields: &[i32],
    removals: Vec<String>,
) -> Result<()> {
    let _turn = query.service.searches.statistics_turn.lock().await;
    let table = reload(query, table).await?;
    let mut rewrite = Rewrite { query, table: &table, uncommitted: Uncommitted::default() };
    let mut updates = vec![TableUpdate::RemoveProperties { removals }];
    for file in index_files(&table) {
        let is_dropped = |field_id| fields.contains(&field_id);
        updates.push(rewrite.file(file.snapshot_id, Some(file), &is_dropped, None).await?);
    }
    rewrite.commit(updates).await
}

/// The statistics file of a snapshot, or of its nearest ancestor that has one.
fn latest_file(table: &Table, snapshot_id: i64) -> Option<&StatisticsFile> {
    ancestors_of(&table.metadata, snapshot_id)
        .find_map(|snapshot| table.metadata.statistics_for_snapshot(snapshot.snapshot_id()))
}

/// The files that hold an index, newest snapshot first.
fn index_files(table: &Table) -> Vec<&StatisticsFile> {
    let files = table.metadata.statistics_iter().filter(|file| holds_index(&file.statistics_path));
    let mut files: Vec<_> = files.collect();
    files.sort_by_key(|file| {
        let snapshot = table.metadata.snapshot_by_id(file.snapshot_id);
        std::cmp::Reverse(snapshot.map(|it| (it.sequence_number(), it.timestamp_ms())))
    });
    files
}

fn blob<'a>(snapshot: &Snapshot, index: &'a IndexBlob) -> Blob<'a> {
    let snapshot = nilas_iceberg::metadata::Snapshot {
        id: snapshot.snapshot_id(),
        parent_id: snapshot.parent_snapshot_id(),
        sequence_number: snapshot.sequence_number(),
        timestamp_ms: snapshot.timestamp_ms(),
        manifest_list: None,
        manifests: Vec::new(),
        summary: Default::default(),
        encrypted: false,
    };
    Blob::new(INDEX_BLOB_TYPE, vec![index.field_id], &snapshot, &index.bytes)
}

/// One commit that replaces statistics files. Dropping it removes the files that it has written.
struct Rewrite<'a> {
    query: &'a Query,
    table: &'a Table,
    uncommitted: Uncommitted,
}

impl Rewrite<'_> {
    /// Writes a snapshot's file: the blobs of `old` without the indexes of stale fields, and then `added`.
    async fn file(
        &mut self,
        snapshot_id: i64,
        old: Option<&StatisticsFile>,
        is_stale: &(dyn Fn(i32) -> bool + Sync),
        added: Option<Blob<'_>>,
    ) -> Result<TableUpdate> {
        let memory = reservation(self.query, "the statistics file");
        let old_bytes = old.map_or(0, |file| file.file_size_in_bytes.max(0) as usize);
        memory.try_grow(old_bytes.saturating_add(added.as_ref().map_or(0, |it| it.bytes.len())))?;
        let content = match old {
            Some(file) => self.read(file).await?,
            None => None,
        };
        let entries = content.as_deref().and_then(blob_entries).unwrap_or_default();
        let blobs = content.as_deref().and_then(|file| puffin::read(file).ok()).unwrap_or_default();
        let blobs = blobs.into_iter().zip(entries);
        let blobs = blobs.filter(|(_, entry)| !entry.indexed_field().is_some_and(is_stale));
        let blobs: Vec<Blob<'_>> = blobs.map(|(blob, _)| blob).chain(added).collect();
        if blobs.is_empty() {
            return Ok(TableUpdate::RemoveStatistics { snapshot_id });
        }
        memory.try_grow(blobs.iter().map(|blob| blob.bytes.len()).sum())?;
        let ending = name_ending(blobs.iter().map(|blob| blob.kind.as_str()));
        let (file, footer_bytes) = rewrite(content.as_deref(), blobs);
        let folder = self.table.metadata.metadata_location()?;
        // Only the blobs that were listed before: PyIceberg cannot load a table that lists an unknown type.
        let listed = old.filter(|_| content.is_some()).map(|file| file.blob_metadata.clone());
        let statistics = StatisticsFile {
            snapshot_id,
            statistics_path: format!("{folder}/{snapshot_id}-{}{ending}", random_uuid()?),
            file_size_in_bytes: file.len() as i64,
            file_footer_size_in_bytes: footer_bytes as i64,
            key_metadata: None,
            blob_metadata: listed.unwrap_or_default(),
        };
        let path = self.uncommitted.add(self.table, &statistics.statistics_path)?;
        let store = self.table.store();
        let upload = async move { Ok(store.put(&path, file.into()).await.map(drop)?) };
        self.uncommitted.spawn_upload(upload).await.await.map_err(|_| QueryError::panicked())??;
        Ok(TableUpdate::SetStatistics { statistics })
    }

    /// A readable Puffin file. `None` for a damaged or missing index file, since replacing it loses nothing more.
    async fn read(&self, file: &StatisticsFile) -> Result<Option<Bytes>> {
        let location = &file.statistics_path;
        let content =
            self.table.read(location, Some(0..file.file_size_in_bytes.max(0) as u64)).await;
        let cause = match content {
            Ok(content) => match (puffin::read(&content).err(), blob_entries(&content)) {
                (None, Some(_)) => return Ok(Some(content)),
                _ => puffin::NotPuffin.to_string(),
            },
            Err(error) if error.kind == ErrorKind::Internal => error.message,
            Err(error) => return Err(error),
        };
        if holds_index(location) {
            return Ok(None);
        }
        Err(ErrorKind::Unsupported.error(format!(
            "an index would hide the statistics file {location}, whose blobs cannot be carried \
             over: {cause}; compute the table's statistics again"
        )))
    }

    /// Also deletes the index files that the commit has replaced or removed.
    async fn commit(mut self, updates: Vec<TableUpdate>) -> Result<()> {
        let table = self.table;
        let is_applied = |now: &Table| {
            updates.iter().all(|update| match update {
                TableUpdate::SetStatistics { statistics } => is_listed(now, statistics),
                TableUpdate::RemoveProperties { removals } => {
                    !removals.iter().any(|key| now.metadata.properties().contains_key(key))
                }
                _ => true,
            })
        };
        // From here on the commit may have happened, so its files must stay.
        self.uncommitted.protect();
        let now = update_metadata(self.query, table, updates.clone(), &is_applied).await?;
        if let Some(TableUpdate::SetStatistics { statistics }) = updates.first()
            && now.metadata.snapshot_by_id(statistics.snapshot_id).is_some()
            && now.metadata.statistics_for_snapshot(statistics.snapshot_id).is_none()
        {
            let message = format!(
                "the catalog of {} does not store statistics files, which indexes need",
                table.name
            );
            return Err(ErrorKind::Unsupported.error(message));
        }
        let root = table.path(table.metadata.location())?;
        let unused = index_files(table).into_iter().filter(|file| !is_listed(&now, file));
        let unused = unused.filter_map(|file| table.path(&file.statistics_path).ok());
        let unused: Vec<_> = unused.filter(|path| path.prefix_matches(&root)).collect();
        if now.metadata.table_properties().gc_enabled().unwrap_or(false)
            && let Err(error) = delete_indexes(self.query, table, unused).await
        {
            tracing::warn!("an old index file of {} remains in its location: {error}", table.name);
        }
        Ok(())
    }
}

async fn delete_indexes(query: &Query, table: &Table, files: Vec<Path>) -> Result<()> {
    let entries = Vec::from_iter(files.iter().map(|path| (format!("s3://{path}"), None)));
    let (lakehouse, reason) = (&query.service.lakehouse, "an index that was replaced or dropped");
    Box::pin(lakehouse.record_deletion(&query.caller, table, &entries, reason)).await?;
    delete_files(table.store(), files).await
}

fn is_listed(table: &Table, file: &StatisticsFile) -> bool {
    table.metadata.statistics_iter().any(|other| other.statistics_path == file.statistics_path)
}
