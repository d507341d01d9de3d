//! `VACUUM`: expires snapshots, then deletes the files that only they used.
//! What is still in use is read from the table as the catalog returns it after the commit, so the
//! deletion does not depend on what the catalog was asked to do or on what it responded.

use std::sync::Arc;

use datafusion::execution::memory_pool::MemoryReservation;
use futures::TryStreamExt;
use iceberg::spec::{MAIN_BRANCH, Snapshot};
use iceberg::{TableRequirement, TableUpdate};
use nilas_base::{Clock, HashSet};
use object_store::path::Path;

use super::memory::reservation;
use super::retention::{Expired, expired};
use super::retries::Retries;
use super::uncommitted::delete_files;
use super::{Target, WriteResult, load, manifests, reload};
use crate::error::{ErrorKind, Result};
use crate::lakehouse::{CommitOutcome, Table, TableName};
use crate::service::Query;

/// An estimate of the memory for a member of a set, apart from its text.
const MEMBER_BYTES: usize = 64;

/// Expires snapshots by the table's retention. The result's `rows` counts the deleted files.
pub(crate) async fn vacuum(target: &Target<'_>) -> Result<WriteResult> {
    match expire(target.query, target.name, Clock::system().wall().0 as i64).await? {
        Some(cleanup) => Box::pin(cleanup.delete_unused(target.query)).await,
        None => Ok(WriteResult::default()),
    }
}

/// The second half of `VACUUM`, which does not conflict with other writers.
pub struct Cleanup {
    /// The table after the expiry.
    table: Arc<Table>,
    candidates: (HashSet<Path>, MemoryReservation),
}

impl Cleanup {
    /// Deletes the files that only the expired snapshots used.
    pub async fn delete_unused(self, query: &Query) -> Result<WriteResult> {
        delete_unused(query, &self.table, self.candidates).await
    }
}

/// The first half: removes the snapshots that had expired at `now_ms`, if there are any.
pub(crate) async fn expire(
    query: &Query,
    name: &TableName,
    now_ms: i64,
) -> Result<Option<Cleanup>> {
    let mut table = load(query, name).await?;
    let mut retries = Retries::new(&table)?;
    loop {
        require_gc(&table)?;
        let expired = expired(&table.metadata, &table.refs, now_ms)?;
        if expired.snapshot_ids.is_empty() && expired.references.is_empty() {
            return Ok(None);
        }
        let candidates = candidates(query, &table, &expired).await?;
        let (requirements, updates) = request(&table, &expired);
        let outcome =
            query.service.lakehouse.commit(&query.caller, &table, requirements, updates).await?;
        table = reload(query, &table).await?;
        let is_gone = |id: &i64| table.metadata.snapshot_by_id(*id).is_none();
        let applied = expired.snapshot_ids.iter().all(is_gone)
            && !expired.references.iter().any(|name| table.refs.contains_key(name));
        if applied || matches!(outcome, CommitOutcome::Committed) {
            return Ok(Some(Cleanup { table, candidates }));
        }
        retries.after(outcome, name).await?;
    }
}

/// A table that shares its files with another has `gc.enabled` set to false.
fn require_gc(table: &Table) -> Result<()> {
    match table.metadata.properties().get("gc.enabled") {
        Some(value) if !value.eq_ignore_ascii_case("true") => Err(ErrorKind::Forbidden.error(format!(
            "{} has gc.enabled set to {value}, so VACUUM may not expire its snapshots or delete its files",
            table.name
        ))),
        _ => Ok(()),
    }
}

fn request(table: &Table, expired: &Expired) -> (Vec<TableRequirement>, Vec<TableUpdate>) {
    let metadata = &table.metadata;
    let others = table.refs.iter().filter(|(name, _)| *name != MAIN_BRANCH);
    let heads = others.map(|(name, reference)| (name.clone(), Some(reference.snapshot_id)));
    let requirements = heads.chain([(MAIN_BRANCH.to_owned(), metadata.current_snapshot_id())]).map(
        |(name, snapshot_id)| TableRequirement::RefSnapshotIdMatch { r#ref: name, snapshot_id },
    );
    let references = expired.references.iter().cloned();
    let mut updates: Vec<_> =
        references.map(|ref_name| TableUpdate::RemoveSnapshotRef { ref_name }).collect();
    for &snapshot_id in &expired.snapshot_ids {
        if metadata.statistics_for_snapshot(snapshot_id).is_some() {
            updates.push(TableUpdate::RemoveStatistics { snapshot_id });
        }
        if metadata.partition_statistics_for_snapshot(snapshot_id).is_some() {
            updates.push(TableUpdate::RemovePartitionStatistics { snapshot_id });
        }
    }
    if !expired.snapshot_ids.is_empty() {
        updates.push(TableUpdate::RemoveSnapshots { snapshot_ids: expired.snapshot_ids.clone() });
    }
    (requirements.collect(), updates)
}

/// The files of the expired snapshots that lie within the table's location.
async fn candidates(
    query: &Query,
    table: &Table,
    expired: &Expired,
) -> Result<(HashSet<Path>, MemoryReservation)> {
    let root = table.path(table.metadata.location())?;
    let (mut paths, memory) = (HashSet::default(), reservation(query, "files to delete"));
    let mut walk = Walk::new(query, table);
    for snapshot in expired.snapshot_ids.iter().filter_map(|&id| table.metadata.snapshot_by_id(id))
    {
        let mut add = |path: Path| -> Result<()> {
            if path != root && path.prefix_matches(&root) && !paths.contains(&path) {
                memory.try_grow(MEMBER_BYTES + path.as_ref().len())?;
                paths.insert(path);
            }
            Ok(())
        };
        match walk.visit(snapshot, &mut add).await {
            // A damaged old snapshot must not block expiry for good. Its files merely stay.
            Err(error) if matches!(error.kind, ErrorKind::NotFound | ErrorKind::Internal) => {
                tracing::warn!(
                    "VACUUM of {} leaves the files of an unreadable snapshot: {error}",
                    table.name
                );
            }
            result => result?,
        }
    }
    Ok((paths, memory))
}

/// Deletes nothing unless every snapshot that remains could be read.
async fn delete_unused(
    query: &Query,
    table: &Arc<Table>,
    (mut paths, _memory): (HashSet<Path>, MemoryReservation),
) -> Result<WriteResult> {
    require_gc(table)?;
    let dangling = table
        .refs
        .iter()
        .find(|(_, head)| table.metadata.snapshot_by_id(head.snapshot_id).is_none());
    if let Some((name, _)) = dangling {
        return Err(ErrorKind::Conflict.error(format!(
            "the branch or tag \"{name}\" of {} refers to an expired snapshot, so VACUUM deleted no file",
            table.name
        )));
    }
    let mut walk = Walk::new(query, table);
    let mut keep = |path: Path| -> Result<()> {
        paths.remove(&path);
        Ok(())
    };
    for snapshot in table.metadata.snapshots().cloned().collect::<Vec<_>>() {
        walk.visit(&snapshot, &mut keep).await?;
    }
    let rows = paths.len() as u64;
    delete_files(table.store(), paths.into_iter().collect()).await?;
    Ok(WriteResult { rows, ..WriteResult::default() })
}

/// Lists the files that snapshots use, and reads a manifest only once.
struct Walk<'a> {
    table: &'a Table,
    seen: HashSet<String>,
    memory: MemoryReservation,
}

impl<'a> Walk<'a> {
    fn new(query: &Query, table: &'a Table) -> Self {
        Self {
            table,
            seen: HashSet::default(),
            memory: reservation(query, "manifests of snapshots"),
        }
    }

    /// Reports paths in the table's store, so that `s3://` and `s3a://` name the same file.
    /// A location without such a path cannot be deleted either.
    async fn visit(
        &mut self,
        snapshot: &Snapshot,
        found: &mut (dyn FnMut(Path) -> Result<()> + Send),
    ) -> Result<()> {
        let (table, id) = (self.table, snapshot.snapshot_id());
        let mut report = |location: &str| table.path(location).map_or(Ok(()), &mut *found);
        report(snapshot.manifest_list())?;
        if let Some(file) = table.metadata.statistics_for_snapshot(id) {
            report(&file.statistics_path)?;
        }
        if let Some(file) = table.metadata.partition_statistics_for_snapshot(id) {
            report(&file.statistics_path)?;
        }
        let mut unseen = Vec::new();
        for file in table.manifest_list(snapshot).await?.entries() {
            if !self.seen.contains(&file.manifest_path) {
                self.memory.try_grow(MEMBER_BYTES + file.manifest_path.len())?;
                self.seen.insert(file.manifest_path.clone());
                report(&file.manifest_path)?;
                unseen.push(file.clone());
            }
        }
        let mut loaded = manifests::load_all(table, unseen);
        while let Some((_, manifest)) = loaded.try_next().await? {
            for entry in manifest.entries().iter().filter(|entry| entry.is_alive()) {
                report(entry.file_path())?;
            }
        }
        Ok(())
    }
}
