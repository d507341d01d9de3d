//! Dropping tables, bringing them back, and deleting their files.
//!
//! A purge lists the files first, and then marks the record, which succeeds only if no table has taken the folders
//! meanwhile. From then on the table cannot come back. The record ends after the last file, so any process can resume.

use std::sync::Arc;
use std::time::Duration;

use nilas_base::UnixMillis;
use nilas_config::Mode;
use nilas_http::caller::NodeKey;
use nilas_iceberg::catalog::TableName;
use nilas_service::access::ScopedSession;
use uuid::Uuid;

use crate::Catalog;
use crate::access::{check_admin, check_new_name, check_table, covers};
use crate::error::{Kind, Result, bad_request};
use crate::other_users::OtherUser;
use crate::purge::Purge;
use crate::state::{DropStatus, Dropped, State, no_dropped_table};
use crate::storage::Storage;

/// A purge that takes longer fails, and the next one resumes it.
const CREDENTIALS_LIFETIME_MS: u64 = 3_600_000;

impl Catalog {
    /// With [`DropStatus::Purging`], it also deletes the table's files.
    pub(crate) async fn drop_table(
        &self,
        key: &NodeKey,
        name: TableName,
        status: DropStatus,
    ) -> Result<()> {
        check_admin(key)?;
        let entry = Arc::clone(self.state.current().await?.table(&name)?);
        check_table(key, &name, &entry, Mode::Admin)?;
        let root = &self.storage.root;
        let (status, purge) = match status {
            DropStatus::Purging => match self.files.of(&entry).await {
                // Some engines cannot drop without a purge, so a refusal would leave them no way out.
                Err(error) if error.kind == Kind::DamagedTable => {
                    tracing::warn!(
                        "a purge leaves all files in {}, because {}",
                        entry.location,
                        error.message
                    );
                    (DropStatus::Kept, None)
                }
                file => {
                    self.check_purgeable(&entry).await?;
                    (status, Some(Purge::plan(&self.storage, &entry, Some(&file?.metadata)).await?))
                }
            },
            _ if entry.is_registered(root) => (DropStatus::Kept, None),
            _ => (status, None),
        };
        let id = hex::encode(&Uuid::new_v4().as_bytes()[10..]);
        let record = Dropped {
            id: id.clone(),
            namespace: name.namespace.0.clone(),
            name: name.name.clone(),
            dropped_at_ms: self.clock.wall().0,
            status,
            lake: root.clone(),
            entry: (*entry).clone(),
        };
        let names = vec![name.clone()];
        let remove = move |state: &mut State| {
            // It has the commits that have arrived since.
            let entry = (**state.table(&name)?).clone();
            if entry.location != record.entry.location
                || entry.is_registered(&record.lake) != record.entry.is_registered(&record.lake)
            {
                let message =
                    format!("the table {name} was moved or replaced meanwhile; try again");
                return Err(Kind::CommitFailed.error(message));
            }
            state.drop_table(&name);
            state.record_drop(Dropped { entry, ..record.clone() });
            Ok(())
        };
        self.change_tables(names, remove).await?;
        self.files.forget(&entry).await;
        if let Some(purge) = purge
            && let Err(error) = self.finish_purge(id.clone(), purge).await
        {
            tracing::warn!(
                "a purge has left files in {}; run `nilas catalog purge {id}`: {}",
                entry.location,
                error.message
            );
        }
        Ok(())
    }

    /// The dropped tables that a key could have dropped, oldest first.
    pub(crate) async fn dropped(&self, key: &NodeKey) -> Result<Vec<Arc<Dropped>>> {
        check_admin(key)?;
        let mut records = self.state.current().await?.dropped(&self.storage.root);
        records.retain(|it| covers(key, &it.entry.location, Mode::Admin));
        Ok(records)
    }

    async fn find_dropped(&self, key: &NodeKey, id: &str) -> Result<Arc<Dropped>> {
        self.dropped(key)
            .await?
            .into_iter()
            .find(|it| it.id == id)
            .ok_or_else(|| no_dropped_table(id))
    }

    pub(crate) async fn undrop(&self, key: &NodeKey, id: String) -> Result<()> {
        let record = self.find_dropped(key, &id).await?;
        let name = record.table_name();
        check_new_name(key, &self.storage.root, &name)?;
        // Spark deletes the files itself, after a drop without a purge.
        self.files.forget(&record.entry).await;
        self.files.of(&record.entry).await.map_err(|error| match error.kind {
            Kind::DamagedTable => bad_request(error.message),
            _ => error,
        })?;
        self.change_tables(vec![name], move |state: &mut State| state.undrop(&id)).await
    }

    /// Deletes a dropped table's files because its owner asks. Returns their number.
    pub(crate) async fn purge_now(&self, key: &NodeKey, id: String) -> Result<usize> {
        let record = self.find_dropped(key, &id).await?;
        self.check_purgeable(&record.entry).await?;
        let purge = self.plan_purge(&self.storage, &record).await?;
        self.set_drop_status(id.clone(), DropStatus::Purging).await?;
        self.finish_purge(id, purge).await
    }

    /// Deletes the files of the tables that `DROP TABLE` removed at least `kept_for` ago, and resumes interrupted
    /// purges. Returns the number of tables, or the last error after it has tried them all.
    /// It sends no request if none is due and the state was confirmed within `age_max`.
    pub async fn purge_dropped(
        &self,
        kept_for: Duration,
        age_max: Duration,
    ) -> Result<usize, String> {
        let state = self.state.recent(age_max).await.map_err(|error| error.message)?;
        let mut outcome = Ok(0);
        for record in state.dropped(&self.storage.root) {
            let age =
                Duration::from_millis(self.clock.wall().0.saturating_sub(record.dropped_at_ms));
            match record.status {
                DropStatus::Purging => {}
                DropStatus::Recoverable if age >= kept_for => {}
                DropStatus::Recoverable | DropStatus::Kept => continue,
            }
            match Box::pin(self.purge_unasked(&record)).await {
                Ok(is_purged) => outcome = outcome.map(|count| count + usize::from(is_purged)),
                // It was brought back, or another process has purged it.
                Err(error) if error.kind == Kind::NoSuchTable => {}
                Err(error) => {
                    outcome = Err(format!(
                        "the dropped table {} keeps its files: {}",
                        record.table_name(),
                        error.message
                    ));
                }
            }
        }
        outcome
    }

    /// Returns false if it leaves the decision to the owner.
    async fn purge_unasked(&self, record: &Dropped) -> Result<bool> {
        let storage = self.scoped_storage(record)?;
        let planned = self.plan_purge(&storage, record).await;
        let other_user = if planned.is_ok() && record.status != DropStatus::Purging {
            match self.find_other_user(&record.entry).await? {
                // The purge is tried again, since that table may be repaired or dropped.
                Some(user @ OtherUser::Damaged { .. }) => {
                    return Err(Kind::Unavailable.error(user.describe()));
                }
                user => user.as_ref().map(OtherUser::describe),
            }
        } else {
            None
        };
        let doubt = match &planned {
            _ if record.status == DropStatus::Purging => None,
            Ok(purge) => other_user.as_deref().or(purge.doubt),
            Err(error) => (error.kind == Kind::BadRequest).then_some(error.message.as_str()),
        };
        if let Some(doubt) = doubt {
            self.set_drop_status(record.id.clone(), DropStatus::Kept).await?;
            tracing::warn!("the dropped table {} keeps its files: {doubt}", record.table_name());
            return Ok(false);
        }
        let purge = planned?;
        self.set_drop_status(record.id.clone(), DropStatus::Purging).await?;
        let files = self.finish_purge(record.id.clone(), purge).await?;
        tracing::info!("deleted {files} files of the dropped table {}", record.table_name());
        Ok(true)
    }

    fn scoped_storage(&self, record: &Dropped) -> Result<Storage> {
        let vendor = self.vendor.as_ref().ok_or_else(|| bad_request("set auth.session_secret"))?;
        let expires_at = UnixMillis(self.clock.wall().0 + CREDENTIALS_LIFETIME_MS);
        let session = ScopedSession::new("maintenance", expires_at, record.entry.grants());
        let key = vendor.issuer.issue_scoped(&session).map_err(|it| bad_request(it.to_string()))?;
        Ok(self.storage.with_key(key))
    }

    async fn plan_purge<'a>(&self, storage: &'a Storage, record: &'a Dropped) -> Result<Purge<'a>> {
        let file = match self.files.of(&record.entry).await {
            Err(error) if error.kind == Kind::DamagedTable => None,
            file => Some(file?),
        };
        self.files.forget(&record.entry).await;
        Purge::plan(storage, &record.entry, file.as_ref().map(|it| &it.metadata)).await
    }

    async fn set_drop_status(&self, id: String, status: DropStatus) -> Result<()> {
        self.state.change(move |state: &mut State| state.set_drop_status(&id, status)).await
    }

    async fn finish_purge(&self, id: String, purge: Purge<'_>) -> Result<usize> {
        let files = purge.delete().await?;
        let forget = move |state: &mut State| {
            state.forget_dropped(&id);
            Ok(())
        };
        self.state.change(forget).await?;
        Ok(files)
    }
}
