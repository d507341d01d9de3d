//! The records of dropped views, and of the dropped tables that the state has no room for, as one object each.
//! Commits do not read them, so a table can take such a record's folder. A purge finds that out, and only ends the record.

use std::sync::Arc;

use futures::future::try_join_all;
use futures::{StreamExt, TryStreamExt};
use nilas_http::caller::NodeKey;
use nilas_service::access::Mode;
use object_store::path::Path;
use object_store::{ObjectStore, ObjectStoreExt};

use super::Found;
use crate::Catalog;
use crate::access::covers;
use crate::error::{Result, storage_failure};
use crate::state::{DropStatus, Dropped, State};

const FOLDER: &str = "_nilas/journal/dropped";
/// A listing shows the others once these are purged.
const LISTED_RECORDS_MAX: usize = 10_000;
const READS_IN_FLIGHT_MAX: usize = 16;
/// Each drop adds one record, so this is enough to catch up.
const RECORDS_PER_DROP_MAX: usize = 4;

impl Catalog {
    pub(super) async fn archive(&self, record: &Dropped) -> Result<()> {
        let json = serde_json::to_vec(record).expect("all keys are strings");
        let path = self.storage.path(FOLDER).join(format!("{}.json", record.id));
        let written = self.storage.store().put(&path, json.into()).await;
        written.map(drop).map_err(|error| storage_failure(&format!("write {path}"), &error))
    }

    /// A record that stays behind does no harm.
    pub(super) async fn remove_from_archive(&self, id: &str) {
        let path = self.storage.path(FOLDER).join(format!("{id}.json"));
        if let Err(error) = self.storage.store().delete(&path).await {
            tracing::debug!("{path} was not deleted: {error}");
        }
    }

    /// A record stays in the state until this succeeds.
    pub(super) async fn archive_excess(&self) {
        let work = async {
            let now = self.lake_clock.read().await?;
            let now_ms = now.system_ms.min(now.trusted_ms).max(0).cast_unsigned();
            let state = self.state.recent(self.lake_clock.tick).await?;
            let mut excess = state.excess_dropped(&self.storage.root, now_ms);
            excess.truncate(RECORDS_PER_DROP_MAX);
            for record in excess {
                if self.has_files(&record).await? {
                    self.archive(&Dropped { status: DropStatus::Kept, ..(*record).clone() })
                        .await?;
                }
                let forget = move |state: &mut State| {
                    state.forget_archived(&record.id);
                    Ok(())
                };
                self.state.change(forget).await?;
            }
            Result::<()>::Ok(())
        };
        if let Err(error) = work.await {
            tracing::warn!("old dropped tables stay in the catalog's state: {}", error.message);
        }
    }

    /// As [`Self::dropped`], with the archived records.
    pub(crate) async fn all_dropped(&self, key: &NodeKey) -> Result<Vec<Found>> {
        let current = self.dropped(key).await?;
        let listing = self.storage.store().list(Some(&self.storage.path(FOLDER)));
        let paths: Result<Vec<Path>, _> =
            listing.take(LISTED_RECORDS_MAX).map_ok(|it| it.location).try_collect().await;
        let paths = paths.map_err(|error| storage_failure("list the dropped tables", &error))?;
        let mut all = Vec::new();
        for paths in paths.chunks(READS_IN_FLIGHT_MAX) {
            let reads = Vec::from_iter(paths.iter().map(|path| self.read_record(key, path)));
            let records = try_join_all(reads).await?.into_iter().flatten();
            let records = records.filter(|record| current.iter().all(|it| it.id != record.id));
            all.extend(records.map(|record| Found { record, is_archived: true }));
        }
        all.extend(current.into_iter().map(|record| Found { record, is_archived: false }));
        all.sort_by_key(|it| it.record.dropped_at_ms);
        Ok(all)
    }

    pub(super) async fn read_archived(
        &self,
        key: &NodeKey,
        id: &str,
    ) -> Result<Option<Arc<Dropped>>> {
        if id.len() > 32 || !id.bytes().all(|it| it.is_ascii_hexdigit()) {
            return Ok(None);
        }
        self.read_record(key, &self.storage.path(FOLDER).join(format!("{id}.json"))).await
    }

    async fn read_record(&self, key: &NodeKey, path: &Path) -> Result<Option<Arc<Dropped>>> {
        let failure = |error| storage_failure(&format!("read {path}"), &error);
        let json = match self.storage.uncached().get(path).await {
            Err(object_store::Error::NotFound { .. }) => return Ok(None),
            response => response.map_err(failure)?.bytes().await.map_err(failure)?,
        };
        let record = serde_json::from_slice::<Dropped>(&json)
            .inspect_err(|error| tracing::warn!("{path} is damaged, and is skipped: {error}"));
        let is_visible = |it: &Dropped| {
            it.lake == self.storage.root && covers(key, &it.entry.location, Mode::Admin)
        };
        Ok(record.ok().filter(is_visible).map(Arc::new))
    }

    pub(super) async fn has_files(&self, record: &Dropped) -> Result<bool> {
        for folder in record.entry.folders() {
            let first = self.storage.client(folder).list(Some(folder.path())).try_next().await;
            if first.map_err(|it| storage_failure(&format!("list {folder}"), &it))?.is_some() {
                return Ok(true);
            }
        }
        Ok(false)
    }
}
