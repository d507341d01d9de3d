//! Dropping tables and views, bringing them back, and deleting their files.
//!
//! A purge lists the files first, and then marks the record, which succeeds only if no table has taken the folders
//! meanwhile. From then on the table cannot come back. The record ends after the last file, so any process can resume.
//! No record ends while its files exist: those that the state has no room for are in the `archive`.

mod archive;
mod purging;

use std::sync::Arc;

use nilas_http::caller::NodeKey;
use nilas_iceberg::catalog::TableName;
use nilas_service::access::Mode;

use crate::Catalog;
use crate::access::{check_admin, check_new_name, check_table, covers};
use crate::error::{Error, Kind, Result, bad_request};
use crate::journal::{Action, Actor, Event, random_id};
use crate::purge::Purge;
use crate::state::{DropStatus, Dropped, Entry, State, no_dropped_table};
use crate::views::view_entry;

/// A dropped table or view, and where its record is.
pub(crate) struct Found {
    pub(crate) record: Arc<Dropped>,
    pub(crate) is_archived: bool,
}

impl Catalog {
    /// With [`DropStatus::Purging`], it also deletes the table's files.
    pub(crate) async fn drop_table(
        &self,
        key: &NodeKey,
        actor: &Actor,
        name: TableName,
        status: DropStatus,
    ) -> Result<()> {
        check_admin(key)?;
        let entry = Arc::clone(self.state.current().await?.table(&name)?);
        check_table(key, &name, &entry, Mode::Admin)?;
        let reason = match status {
            DropStatus::Recoverable => "DROP TABLE",
            DropStatus::Kept => "a drop without a purge",
            DropStatus::Purging => "a drop with a purge",
        };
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
            _ if entry.is_registered(&self.storage.root) => (DropStatus::Kept, None),
            _ => (status, None),
        };
        let record = Dropped { status, ..self.new_record(actor, &name, &entry) };
        let mut events = vec![self.event_of(Action::DropTable, actor, &record, reason)];
        if purge.is_some() {
            events.push(self.event_of(Action::PurgeTable, actor, &record, reason));
        }
        let id = record.id.clone();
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
        self.journal.record(events, self.change_tables(names, remove)).await?;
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
        Box::pin(self.archive_excess()).await;
        Ok(())
    }

    /// A view's record goes straight to the archive, since tools replace views by dropping them.
    pub(crate) async fn drop_view(
        &self,
        key: &NodeKey,
        actor: &Actor,
        name: TableName,
    ) -> Result<()> {
        check_admin(key)?;
        let entry = view_entry(key, &*self.state.current().await?, &name, Mode::Admin)?;
        let record = Dropped { is_view: true, ..self.new_record(actor, &name, &entry) };
        self.archive(&record).await?;
        let remove = move |state: &mut State| {
            if *state.view(&name)? != entry {
                let message = format!("the view {name} was replaced meanwhile; try again");
                return Err(Kind::CommitFailed.error(message));
            }
            state.drop_view(&name);
            Ok(())
        };
        let event = self.event_of(Action::DropView, actor, &record, "a drop");
        let outcome = self.journal.record(vec![event], self.state.change(remove)).await;
        if outcome.as_ref().is_err_and(|error| !error.may_have_applied()) {
            self.remove_from_archive(&record.id).await;
        }
        outcome
    }

    /// The dropped tables in the state that a key could have dropped, oldest first.
    pub(crate) async fn dropped(&self, key: &NodeKey) -> Result<Vec<Arc<Dropped>>> {
        check_admin(key)?;
        let mut records = self.state.current().await?.dropped(&self.storage.root);
        records.retain(|it| covers(key, &it.entry.location, Mode::Admin));
        Ok(records)
    }

    async fn find_dropped(&self, key: &NodeKey, id: &str) -> Result<Found> {
        if let Some(record) = self.dropped(key).await?.into_iter().find(|it| it.id == id) {
            return Ok(Found { record, is_archived: false });
        }
        let record = self.read_archived(key, id).await?.ok_or_else(|| no_dropped_table(id))?;
        Ok(Found { record, is_archived: true })
    }

    /// Brings a table or a view back as it was, with its namespaces if they are gone.
    pub(crate) async fn undrop(&self, key: &NodeKey, actor: &Actor, id: String) -> Result<()> {
        let Found { record, is_archived } = self.find_dropped(key, &id).await?;
        let name = record.table_name();
        check_new_name(key, &self.storage.root, &name)?;
        if is_archived && record.is_view {
            self.open_view(Arc::new(record.entry.clone())).await.map_err(unless_damaged)?;
            let event = self.event_of(Action::UndropView, actor, &record, "a request");
            let restore = self.state.change(move |state: &mut State| state.undrop_view(&record));
            self.journal.record(vec![event], restore).await?;
            self.remove_from_archive(&id).await;
            return Ok(());
        }
        if is_archived {
            return Err(bad_request(format!(
                "{name} was dropped too long ago, and files that it imported may be gone; register \
                 {} instead",
                record.entry.metadata
            )));
        }
        // Spark deletes the files itself, after a drop without a purge.
        self.files.forget(&record.entry).await;
        let file = self.files.of(&record.entry).await.map_err(unless_damaged)?;
        let is_forked = self.find_fork(&record.entry, Some(&file.metadata)).await?.is_some();
        let event = self.event_of(Action::UndropTable, actor, &record, "a request");
        let restore = move |state: &mut State| state.undrop(&id, is_forked);
        self.journal.record(vec![event], self.change_tables(vec![name], restore)).await
    }

    fn new_record(&self, actor: &Actor, name: &TableName, entry: &Entry) -> Dropped {
        Dropped {
            id: random_id(),
            namespace: name.namespace.0.clone(),
            name: name.name.clone(),
            dropped_at_ms: self.lake_clock.latest_ms().cast_unsigned(),
            status: DropStatus::Kept,
            lake: self.storage.root.clone(),
            dropped_by: Some(actor.clone()),
            is_view: false,
            namespace_properties: Vec::new(),
            entry: entry.clone(),
        }
    }

    /// A purge names the folder, and any other step the metadata file.
    fn event_of(&self, action: Action, actor: &Actor, record: &Dropped, reason: &str) -> Event {
        let Entry { location, metadata, .. } = &record.entry;
        let is_purge = matches!(action, Action::PurgeTable | Action::PurgeView);
        let object = if is_purge { location } else { metadata };
        let event = self.event(action, actor, &record.table_name(), location);
        event.because(reason).with([(object.to_string(), None)])
    }
}

/// The caller can do nothing about a lost file, so it should not try again.
fn unless_damaged(error: Error) -> Error {
    match error.kind {
        Kind::DamagedTable => bad_request(error.message),
        _ => error,
    }
}
