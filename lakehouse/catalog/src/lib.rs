//! An Iceberg REST catalog whose state is one object in the bucket.
//!
//! `api` turns requests into calls of [`Catalog`]. A commit (`commit`) applies its updates to the table's `metadata`,
//! writes the result as a new file (`files`), and then changes the table's entry in the `state`, on the condition that
//! the entry still names the file that it started from. Nothing else is shared, so any number of processes can serve
//! one catalog. `views` are stored in the same way.
//!
//! For maintenance, `ownership` records what may be touched, `rebase` lets appends and compactions pass each other,
//! `deletions` keeps deleted files out of commits, and `dropped` holds tables until they are purged.
//! The `journal` records what is retired, and `lake_clock` says when its grace is over.

mod access;
mod api;
mod commit;
mod deletions;
mod dropped;
mod endpoint;
mod error;
mod files;
mod folders;
mod forks;
mod imports;
mod inventory;
mod journal;
mod lake_clock;
mod location;
mod metadata;
mod names;
mod other_users;
mod ownership;
mod purge;
mod rebase;
mod size;
mod state;
mod storage;
mod table_files;
mod tables;
mod vending;
mod views;

use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use nilas_base::Clock;
use nilas_config::Config;
use nilas_http::caller::Keys;
use nilas_iceberg::catalog::TableName;
use nilas_service::access::SessionIssuer;
use tokio::sync::broadcast;

use crate::commit::TableLocks;
use crate::deletions::DeletionLists;
use crate::files::MetadataFiles;
pub use crate::inventory::TableSummary;
use crate::journal::Journal;
pub use crate::lake_clock::LakeClock;
use crate::state::StateStore;
pub use crate::state::check_conditional_puts;
pub use crate::storage::Storage;
use crate::vending::Vendor;

/// A subscriber that falls further behind gets `RecvError::Lagged`.
const CHANGES_QUEUED_MAX: usize = 1024;
const STOP_TIME_MAX: Duration = Duration::from_secs(2);

/// One process's view of the catalog.
pub struct Catalog {
    keys: Arc<Keys>,
    storage: Storage,
    state: Arc<StateStore>,
    files: MetadataFiles,
    deletions: DeletionLists,
    imports: imports::Imports,
    locks: TableLocks,
    vendor: Option<Vendor>,
    changes: broadcast::Sender<TableName>,
    clock: Clock,
    lake_clock: Arc<LakeClock>,
    journal: Journal,
}

impl Catalog {
    /// Sends no request. Without an `issuer`, loads carry no credentials.
    pub fn new(
        config: &Config,
        keys: Arc<Keys>,
        storage: Storage,
        issuer: Option<SessionIssuer>,
    ) -> Self {
        Self {
            keys,
            state: Arc::new(StateStore::new(storage.clone())),
            files: MetadataFiles::new(storage.clone()),
            lake_clock: Arc::new(LakeClock::new(config, storage.clone())),
            journal: Journal::new(storage.clone()),
            storage,
            deletions: DeletionLists::new(),
            imports: imports::Imports::default(),
            locks: TableLocks::default(),
            vendor: issuer
                .map(|issuer| Vendor { issuer, endpoint: endpoint::S3Endpoint::new(config) }),
            changes: broadcast::Sender::new(CHANGES_QUEUED_MAX),
            clock: Clock::system(),
        }
    }

    /// Begins to read the state, test the origin, and keep the time and the journal. Returns the routes under `/catalog`.
    pub fn start(self: &Arc<Self>) -> Router {
        let state = Arc::clone(&self.state);
        tokio::spawn(async move { state.prepare().await });
        let catalog = Arc::clone(self);
        tokio::spawn(async move {
            tokio::join!(catalog.lake_clock.run(), catalog.journal.run(&catalog.lake_clock))
        });
        self.routes()
    }

    /// Stores the journal's entries that wait in memory. It gives up soon, since the node may have stopped first.
    pub async fn stop(&self) {
        if !matches!(tokio::time::timeout(STOP_TIME_MAX, self.journal.flush()).await, Ok(Ok(()))) {
            tracing::warn!("the journal's last entries could not be stored, and are lost");
        }
    }

    /// The clock that [`Self::start`] keeps running.
    pub fn lake_clock(&self) -> Arc<LakeClock> {
        Arc::clone(&self.lake_clock)
    }

    /// The same routes, without any request to the bucket.
    pub fn routes(self: &Arc<Self>) -> Router {
        api::routes(Arc::clone(self))
    }

    /// The tables that this process has, or may have, created, changed, renamed or dropped.
    pub fn changes(&self) -> broadcast::Receiver<TableName> {
        self.changes.subscribe()
    }

    /// Changes the state as [`StateStore::change`] does, and announces `tables` unless the change was refused.
    async fn change_tables(
        &self,
        tables: Vec<TableName>,
        change: impl state::Change,
    ) -> error::Result<()> {
        let outcome = self.state.change(change).await;
        if outcome.as_ref().err().is_none_or(error::Error::may_have_applied) {
            for table in tables {
                // Fails only if nobody listens.
                let _ = self.changes.send(table);
            }
        }
        outcome
    }
}
