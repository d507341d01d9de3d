//! Compacts and vacuums an index's table, with the credential of its latest writer.
//! The commits run between those of the writes, so that they do not lose every race against them.
//! Files of similar size are merged, so a row is rewritten a logarithmic number of times.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt;
use iceberg::spec::{ManifestContentType, TableMetadata};
use nilas_base::Monotonic;
use roaring::RoaringTreemap;
use tokio::task::JoinSet;

use super::index::Index;
use crate::caller::Caller;
use crate::error::{ErrorKind, Result};
use crate::lakehouse::{Access, Table, TableName};
use crate::scan::Version;
use crate::service::{Query, QueryOptions, Service};
use crate::write::{self, Compaction, Target};

/// Each commit adds one or two manifests, and a compaction merges them all.
const MANIFESTS_MAX: usize = 32;
/// Delete files beyond one for each data file. A commit adds one for each file that it deletes from.
const EXTRA_DELETE_FILES_MAX: i64 = 32;
/// A file of any size is rewritten once this share of its rows is deleted.
const DELETED_PERCENT_MAX: u64 = 25;
/// Snapshots are expired this often in each period of retention: by default, once a minute.
const EXPIRIES_PER_RETENTION: u32 = 15;
const EXPIRY_INTERVAL_MIN: Duration = Duration::from_secs(1);
/// The wait after a failure. A compaction that keeps failing would otherwise delay every write.
const FAILURE_PAUSE: Duration = Duration::from_secs(60);

/// The maintenance of one table.
pub(crate) struct Maintenance {
    service: Arc<Service>,
    name: TableName,
    writer: Option<Caller>,
    next_compaction: Monotonic,
    /// None while no snapshot is waiting to expire.
    next_expiry: Option<Monotonic>,
    /// The deletion of expired files, which writes do not wait for.
    cleanup: JoinSet<()>,
}

impl Maintenance {
    pub(crate) fn new(service: Arc<Service>, name: TableName) -> Self {
        let (next_compaction, cleanup) = (service.clock.now(), JoinSet::new());
        Self { service, name, writer: None, next_compaction, next_expiry: None, cleanup }
    }

    /// How long until [`Self::expire_if_due`] has work, if it will.
    pub(crate) fn pause(&self) -> Option<Duration> {
        self.next_expiry.map(|due| due.since(self.service.clock.now()))
    }

    /// Compacts the table if it has too many files.
    pub(crate) async fn after_commit(&mut self, caller: &Caller) {
        let now = self.service.clock.now();
        self.writer = Some(caller.clone());
        self.next_expiry.get_or_insert(now);
        if now >= self.next_compaction
            && let Err(error) = self.compact().boxed().await
        {
            tracing::warn!("cannot compact {}; a later write will retry: {error}", self.name);
            self.next_compaction = self.service.clock.now().after(FAILURE_PAUSE);
        }
    }

    pub(crate) async fn expire_if_due(&mut self) {
        if self.pause() != Some(Duration::ZERO) {
            return;
        }
        let interval = self.expire().boxed().await.unwrap_or_else(|error| {
            if error.kind != ErrorKind::NotFound {
                tracing::warn!("cannot expire the snapshots of {}: {error}", self.name);
            }
            // After any other error, only a write shows that the table and the credential still exist.
            matches!(
                error.kind,
                ErrorKind::Unavailable | ErrorKind::QueueFull | ErrorKind::Conflict
            )
            .then_some(FAILURE_PAUSE)
        });
        self.next_expiry = interval.map(|interval| self.service.clock.now().after(interval));
    }

    /// The credential is looked up again, because it may have been changed or removed since the write.
    async fn begin(&self, action: &str) -> Result<Arc<Query>> {
        let writer = self.writer.as_ref().and_then(|writer| self.service.keys.revalidate(writer));
        let writer = writer.ok_or_else(|| {
            ErrorKind::Forbidden
                .error("the access key of its last writer has been removed, or has expired")
        })?;
        let description = format!("{action} {}", self.name);
        self.service.begin(Arc::new(writer), description, QueryOptions::default()).await
    }

    async fn compact(&self) -> Result<()> {
        let query = &self.begin("compact").await?;
        let work = async {
            let table = query.load(&self.name, Access::Write).await?;
            if !table.claim.is_registered && needs_compaction(&table).await? {
                let target = Target { query, name: &self.name, branch: None, digest: [0; 32] };
                write::compact(&target, &|table| choose(query, table).boxed()).await?;
            }
            Ok(())
        };
        query.run(work.boxed()).await
    }

    /// Returns the time until the next expiry, unless this was the last.
    async fn expire(&mut self) -> Result<Option<Duration>> {
        while self.cleanup.try_join_next().is_some() {}
        if !self.cleanup.is_empty() {
            return Ok(Some(EXPIRY_INTERVAL_MIN));
        }
        let query = self.begin("vacuum").await?;
        let table = query.run(query.load(&self.name, Access::Write)).await?;
        if table.claim.is_registered {
            return Ok(None);
        }
        let retention_ms = table.metadata.table_properties().max_snapshot_age_ms()?;
        let retention = Duration::from_millis(retention_ms.max(0) as u64);
        let interval = Some(EXPIRY_INTERVAL_MIN.max(retention / EXPIRIES_PER_RETENTION));
        let now_ms = self.service.clock.wall().0 as i64;
        // This snapshot's predecessors have been out of use for longer than the retention.
        let cutoff_ms = now_ms.saturating_sub(retention_ms).saturating_sub(1);
        let Some(kept_ms) = newest_commit_ms(&table.metadata, cutoff_ms) else {
            return Ok(interval.filter(|_| table.metadata.snapshots().len() > 0));
        };
        let expiry = write::expire(&query, &self.name, now_ms);
        let Some(cleanup) = query.run(expiry.boxed()).await? else {
            return Ok(
                interval.filter(|_| newest_commit_ms(&table.metadata, i64::MAX) > Some(kept_ms))
            );
        };
        self.cleanup.spawn(async move {
            if let Err(error) = query.run(cleanup.delete_unused(&query).boxed()).await {
                tracing::warn!("files of expired snapshots of {} remain: {error}", table.name);
            }
        });
        Ok(interval)
    }
}

/// The time of the last snapshot that was made by `time_ms`.
fn newest_commit_ms(metadata: &TableMetadata, time_ms: i64) -> Option<i64> {
    metadata.snapshots().map(|it| it.timestamp_ms()).filter(|&made| made <= time_ms).max()
}

async fn needs_compaction(table: &Table) -> Result<bool> {
    let Some(snapshot) = table.metadata.current_snapshot() else { return Ok(false) };
    let list = table.manifest_list(snapshot).await?;
    let surplus = list.entries().iter().map(|manifest| {
        let counts = [manifest.added_files_count, manifest.existing_files_count];
        let files: i64 = counts.into_iter().flatten().map(i64::from).sum();
        if manifest.content == ManifestContentType::Deletes { files } else { -files }
    });
    Ok(list.entries().len() >= MANIFESTS_MAX || surplus.sum::<i64>() > EXTRA_DELETE_FILES_MAX)
}

async fn choose(query: &Arc<Query>, table: Arc<Table>) -> Result<Option<Compaction>> {
    // Another process may have been first.
    if !needs_compaction(&table).await? {
        return Ok(None);
    }
    let source = Index::new(table.clone())?.source(query, &Version::Current).await?;
    let mut files: Vec<_> = source.files().iter().enumerate().collect();
    files.sort_by_key(|(_, task)| task.data.entry.file_size_in_bytes());
    // A file is merged with all smaller ones if they are together as large. The rest at least double in size.
    let (mut merged, mut smaller_bytes) = (0, 0);
    for (rank, (_, task)) in files.iter().enumerate() {
        let bytes = task.data.entry.file_size_in_bytes();
        if bytes <= smaller_bytes && write::is_small(&table, task)? {
            merged = rank + 1;
        }
        smaller_bytes += bytes;
    }
    let mut compaction = Compaction { rewritten: Vec::new(), deleted: BTreeMap::new() };
    for (rank, (file, task)) in files.into_iter().enumerate() {
        let (rows, mut deleted) = (task.data.entry.record_count(), RoaringTreemap::new());
        if rank >= merged
            && let Some(live) = source.selection(file, None).await?
        {
            deleted.extend((0..rows).filter(|&row| !live.contains(row as u32)));
        }
        if rank < merged || deleted.len() * 100 >= rows * DELETED_PERCENT_MAX {
            compaction.rewritten.push(task.clone());
        } else if !deleted.is_empty() {
            compaction.deleted.insert(task.data.entry.file_path().to_owned(), deleted);
        }
    }
    Ok(Some(compaction))
}
