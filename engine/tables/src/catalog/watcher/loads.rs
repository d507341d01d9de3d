//! Handles what the load of a table returns: a new version of its metadata, and vended credentials, which are
//! renewed before they expire.

use std::sync::Arc;
use std::time::Duration;

use nilas_iceberg::catalog::{LoadedTable, StorageCredentials, TableName};
use nilas_iceberg::change::{is_numbered_metadata, table_version};
use xxhash_rust::xxh3::xxh3_64;

use super::{ChannelClosed, State, Watcher};
use crate::catalog::event::{CatalogEvent, TableSeen};
use crate::catalog::peers;
use crate::catalog::schedule::Task;
use crate::catalog::status::CatalogCount;

/// The lifetime assumed for vended credentials that state no expiry. It is the minimum that AWS issues.
const CREDENTIALS_LIFE_ASSUMED: Duration = Duration::from_secs(15 * 60);
/// How long before their expiry credentials are renewed, capped at a third of their lifetime.
const RENEWAL_BEFORE_END: Duration = Duration::from_secs(5 * 60);
/// The minimum time between two renewals, whatever expiry the catalog states, unless the poll interval is shorter.
const RENEWAL_INTERVAL_MIN: Duration = Duration::from_secs(10);

impl Watcher {
    /// Passes a table's new version, or its end, to the proxy and perhaps to the other members.
    pub(super) fn changed(&mut self, table: &TableName, version: Option<&str>) {
        self.status.proxy.invalidate(table);
        if self.settings.proxy.is_some() {
            self.status.proxy.versions.set_watched(table, version);
        }
        if self.schedule.quick.found_commit(table, self.clock.now())
            && let Some(cluster) = self.cluster.get()
        {
            peers::send(cluster, &self.name, table);
        }
    }

    pub(super) async fn loaded(
        &mut self,
        table: TableName,
        loaded: LoadedTable,
    ) -> Result<(), ChannelClosed> {
        let Some(known) = self.known.get_mut(&table) else { return Ok(()) };
        let LoadedTable { etag, metadata_location, metadata, credentials, .. } = loaded;
        // Some catalogs vend credentials unrequested. Use them only if the operator has enabled that.
        let credentials = match self.settings.vended_credentials {
            true => credentials,
            false => StorageCredentials::default(),
        };
        let version = metadata_location.as_ref().map(|it| table_version(it, &metadata));
        let state = match &version {
            Some(version) => State::At(version.clone()),
            None => State::Hash(xxh3_64(&metadata)),
        };
        // Many catalogs derive the ETag from the location, and would return 304 for a table that was created again.
        known.etag = etag
            .clone()
            .filter(|_| !metadata_location.as_deref().is_some_and(is_numbered_metadata));
        if known.state.as_ref() == Some(&state) {
            self.schedule.quick.found_nothing(&table, metadata.len());
            return self.update_credentials(table, credentials).await;
        }
        known.state = Some(state);
        known.credentials = credentials.clone();
        self.changed(&table, version.as_deref());
        self.status.count(CatalogCount::TablesSeen);
        self.plan_renewal(&table, &credentials);
        let catalog = Arc::clone(&self.name);
        let seen = TableSeen { catalog, table, etag, metadata_location, metadata, credentials };
        self.emit(CatalogEvent::TableSeen(Box::new(seen))).await
    }

    /// Stores the credentials of a table whose metadata is unchanged, and emits an event if they are new.
    pub(super) async fn update_credentials(
        &mut self,
        table: TableName,
        credentials: StorageCredentials,
    ) -> Result<(), ChannelClosed> {
        let Some(known) = self.known.get_mut(&table) else { return Ok(()) };
        let is_new = known.credentials != credentials;
        known.credentials.clone_from(&credentials);
        self.plan_renewal(&table, &credentials);
        if !is_new {
            return Ok(());
        }
        self.status.count(CatalogCount::CredentialsRenewed);
        let catalog = Arc::clone(&self.name);
        self.emit(CatalogEvent::CredentialsRenewed { catalog, table, credentials }).await
    }

    /// Schedules a renewal before these credentials expire.
    fn plan_renewal(&mut self, table: &TableName, credentials: &StorageCredentials) {
        let task = Task::Renew(table.clone());
        if credentials.is_empty() {
            return self.schedule.forget(&task);
        }
        let now = self.clock.wall();
        let known = credentials.expires_at();
        let known = known.map(|end| Duration::from_millis(end.0.saturating_sub(now.0)));
        let assumed = credentials.has_unknown_end().then_some(CREDENTIALS_LIFE_ASSUMED);
        let life = known.into_iter().chain(assumed).min().unwrap_or(CREDENTIALS_LIFE_ASSUMED);
        let wait = life - RENEWAL_BEFORE_END.min(life / 3);
        let wait = wait.max(RENEWAL_INTERVAL_MIN.min(self.settings.poll_interval));
        self.schedule.set(task, self.clock.now().after(wait));
    }
}
