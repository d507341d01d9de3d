//! Records the latest catalog response for each table from the watchers' events, for display on the
//! admin pages.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError};

use nilas_base::{Clock, UnixMillis};
use nilas_cache::port::pressure::Pressure;
use nilas_iceberg::catalog::{StorageCredentials, TableName};
use tokio::sync::mpsc;

use super::event::{CatalogEvent, TableSeen};

/// A summary of the catalog's latest response for a table.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TableFacts {
    pub etag: Option<String>,
    /// The location of the metadata file.
    pub metadata_location: Option<String>,
    /// The size of the metadata JSON.
    pub metadata_bytes: usize,
    /// When this metadata was first seen.
    pub seen_at: UnixMillis,
    /// How many versions of the metadata have been seen.
    pub changes: u64,
    /// The vended credentials for the table's files. Secrets are never displayed.
    pub credentials: StorageCredentials,
}

type Facts = BTreeMap<(Arc<str>, TableName), TableFacts>;

/// The facts of all catalogs; clones share them.
#[derive(Clone, Default)]
pub(super) struct Latest(Arc<Mutex<Facts>>);

impl Latest {
    /// Records and forwards events until all watchers have stopped. Commits and errors yield to client traffic. The
    /// watchers block meanwhile, so a burst of commits collapses into a few events.
    pub(super) async fn follow(
        self,
        mut events: mpsc::Receiver<CatalogEvent>,
        clock: Clock,
        pressure: Pressure,
        mut on_event: impl FnMut(&CatalogEvent),
    ) {
        while let Some(event) = events.recv().await {
            let may_flood = match &event {
                CatalogEvent::TableSeen(seen) => self.of(&seen.catalog, &seen.table).is_some(),
                CatalogEvent::CatalogTrouble { .. } => true,
                CatalogEvent::CredentialsRenewed { .. } | CatalogEvent::TableGone { .. } => false,
            };
            if may_flood {
                pressure.give_way().await;
            }
            on_event(&event);
            self.take(event, clock.wall());
        }
    }

    fn take(&self, event: CatalogEvent, now: UnixMillis) {
        let mut facts = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        match event {
            CatalogEvent::TableSeen(seen) => {
                let TableSeen { catalog, table, etag, metadata_location, metadata, credentials } =
                    *seen;
                let key = (catalog, table);
                let changes = facts.get(&key).map_or(0, |known| known.changes) + 1;
                let metadata_bytes = metadata.len();
                let seen_at = now;
                facts.insert(
                    key,
                    TableFacts {
                        etag,
                        metadata_location,
                        metadata_bytes,
                        seen_at,
                        changes,
                        credentials,
                    },
                );
            }
            CatalogEvent::CredentialsRenewed { catalog, table, credentials } => {
                if let Some(known) = facts.get_mut(&(catalog, table)) {
                    known.credentials = credentials;
                }
            }
            CatalogEvent::TableGone { catalog, table } => {
                facts.remove(&(catalog, table));
            }
            CatalogEvent::CatalogTrouble { .. } => {}
        }
    }

    pub(super) fn of(&self, catalog: &Arc<str>, table: &TableName) -> Option<TableFacts> {
        let facts = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        facts.get(&(Arc::clone(catalog), table.clone())).cloned()
    }
}
