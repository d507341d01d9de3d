//! Deletes the files of dropped tables and views: because the owner asks, or because their grace is over.
//! `purge` finds the files of one table.

use std::sync::Arc;
use std::time::Duration;

use nilas_base::UnixMillis;
use nilas_http::caller::NodeKey;
use nilas_service::access::ScopedSession;

use super::Found;
use crate::Catalog;
use crate::error::{Kind, Result, bad_request};
use crate::journal::{Action, Actor};
use crate::other_users::OtherUser;
use crate::purge::Purge;
use crate::state::{DropStatus, Dropped, State};
use crate::storage::Storage;

/// A purge that takes longer fails, and the next one resumes it.
const CREDENTIALS_LIFETIME_MS: u64 = 3_600_000;
/// How far the clock of another process may be ahead.
const CLOCK_LEAD_MAX_MS: u64 = 3_600_000;

impl Catalog {
    /// Deletes a dropped table's files because its owner asks. Returns their number.
    /// With `is_cautious`, it refuses a table that shows signs of being another catalog's.
    pub(crate) async fn purge_now(
        &self,
        key: &NodeKey,
        actor: &Actor,
        id: String,
        is_cautious: bool,
    ) -> Result<usize> {
        let found = self.find_dropped(key, &id).await?;
        let record = &*found.record;
        if found.is_archived && self.state.current().await?.has_taken_folder(record) {
            self.remove_from_archive(&id).await;
            return Ok(0);
        }
        if !record.is_view {
            self.check_purgeable(&record.entry).await?;
        }
        let purge = self.plan_purge(&self.storage, record).await?;
        let doubt = match record.entry.is_registered(&self.storage.root) {
            true => Some("it was registered"),
            false => purge.doubt.filter(|_| !record.is_view),
        };
        if let Some(doubt) = doubt.filter(|_| is_cautious && record.status != DropStatus::Purging)
            && self.has_files(record).await?
        {
            return Err(bad_request(format!(
                "{doubt}; if no other catalog uses it, run `nilas catalog purge {id}`"
            )));
        }
        self.begin_purge(&found, actor, "a request").await?;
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
        let UnixMillis(now_ms) = self.lake_clock.earliest().await?;
        self.correct_drop_times(&state).await.map_err(|error| error.message)?;
        let mut outcome = Ok(0);
        for record in state.dropped(&self.storage.root) {
            let age = Duration::from_millis(now_ms.saturating_sub(record.dropped_at_ms));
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

    /// A drop under a clock that was ahead would keep its files until then. Its grace starts now instead.
    async fn correct_drop_times(&self, state: &State) -> Result<()> {
        let now_ms = self.lake_clock.latest_ms().cast_unsigned();
        let records = state.dropped(&self.storage.root);
        if records.iter().all(|it| it.dropped_at_ms <= now_ms + CLOCK_LEAD_MAX_MS) {
            return Ok(());
        }
        let correct = move |state: &mut State| {
            state.move_drops_back(now_ms);
            Ok(())
        };
        self.state.change(correct).await
    }

    /// Returns false if it leaves the decision to the owner.
    async fn purge_unasked(&self, record: &Arc<Dropped>) -> Result<bool> {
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
        let found = Found { record: Arc::clone(record), is_archived: false };
        self.begin_purge(&found, &Actor::maintenance(), "past its grace since the drop").await?;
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

    async fn begin_purge(&self, found: &Found, actor: &Actor, reason: &str) -> Result<()> {
        let (record, is_archived) = (Arc::clone(&found.record), found.is_archived);
        let action = if record.is_view { Action::PurgeView } else { Action::PurgeTable };
        let is_new = record.status != DropStatus::Purging;
        let events = Vec::from_iter(is_new.then(|| self.event_of(action, actor, &record, reason)));
        let mark = move |state: &mut State| match is_archived {
            true => state.begin_archived_purge(&record),
            false => state.set_drop_status(&record.id, DropStatus::Purging),
        };
        self.journal.record(events, self.state.change(mark)).await?;
        if is_archived {
            self.remove_from_archive(&found.record.id).await;
        }
        Ok(())
    }

    pub(super) async fn finish_purge(&self, id: String, purge: Purge<'_>) -> Result<usize> {
        let files = purge.delete().await?;
        let forget = move |state: &mut State| {
            state.forget_dropped(&id);
            Ok(())
        };
        self.state.change(forget).await?;
        Ok(files)
    }
}
