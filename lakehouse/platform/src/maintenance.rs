//! Table maintenance: this process decides when, and `nilas-query` compacts, expires and deletes.
//!
//! `scheduler` finds the tables that are due, and gives each a `pass`. The pass leaves a `record`, which says when the
//! table is due again and what holds it up. `ledger` shares the records through the bucket, and `status` reports them.
//!
//! No table's safety depends on any of this state. Passes may overlap or be killed at any point, and a lost record only
//! causes another pass.

mod heat;
mod ledger;
mod pass;
mod record;
mod room;
mod scheduler;
mod status;
mod target;

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use futures::future::{BoxFuture, FutureExt};
use nilas_catalog::LakeClock;
use nilas_http::{AdminToken, Hints};
use tokio::sync::OnceCell;

use self::record::{Figures, Record};
pub(crate) use self::scheduler::run;
pub(crate) use self::status::{routes, write_metrics};
use crate::shared::error::{ErrorKind, Result};
use crate::shared::holds::{DailyPass, Holds};
use crate::shared::id::random_id;
use crate::shared::platform::Platform;
use crate::shared::tables::{TableName, Tables};

pub(crate) struct Maintenance {
    platform: Arc<Platform>,
    /// A process that only serves the catalog need not have a `[[catalog]]` entry.
    tables: Result<Tables>,
    /// `None` without `platform.postgres`.
    holds: Option<Arc<dyn Holds>>,
    /// Signs its requests for heat, so that they do not carry the admin token.
    hints: Hints,
    lake_clock: Arc<LakeClock>,
    process_id: String,
    /// The name of the `[[catalog]]` entry that leads to the built-in catalog.
    catalog_name: OnceCell<String>,
    state: Mutex<State>,
}

/// The maps are keyed by `Target::key`.
#[derive(Default)]
struct State {
    records: BTreeMap<String, Record>,
    /// Whether a record has changed since the ledger was last written.
    is_dirty: bool,
    /// Since when each table has been waiting for a pass, or for its end.
    waiting_since_ms: BTreeMap<String, i64>,
    /// Figures that were read for the status, with the metadata file that they describe.
    inspected: BTreeMap<String, (String, Figures)>,
    /// Whether the last pass could not learn what workers need.
    lacks_holds: bool,
    /// Failures that concern no single table, by the task that failed: since when, and the message.
    failures: BTreeMap<&'static str, (i64, String)>,
}

impl Maintenance {
    /// Sends no request.
    pub(crate) fn new(
        platform: &Arc<Platform>,
        holds: Option<Arc<dyn Holds>>,
        admin_token: AdminToken,
    ) -> Arc<Maintenance> {
        let tables = if platform.config.catalogs.is_empty() {
            Err(ErrorKind::NotFound.error(target::NO_ENTRY))
        } else {
            Tables::new(platform)
        };
        let lake_clock = match &platform.catalog {
            Some(catalog) => catalog.lake_clock(),
            None => Arc::new(LakeClock::new(&platform.config, platform.storage.clone())),
        };
        let hints =
            Hints::new(&platform.config, platform.transport.clone(), platform.clock.clone());
        hints.sign_with(admin_token);
        Arc::new(Maintenance {
            lake_clock,
            platform: Arc::clone(platform),
            tables,
            holds,
            hints,
            process_id: random_id(),
            catalog_name: OnceCell::new(),
            state: Mutex::default(),
        })
    }

    fn is_on(&self) -> bool {
        self.platform.settings.maintenance && self.platform.catalog.is_some()
    }

    fn tables(&self) -> Result<&Tables> {
        self.tables.as_ref().map_err(Clone::clone)
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn now_ms(&self) -> i64 {
        self.platform.clock.wall().0 as i64
    }

    /// The time that decides what expires and what is deleted. A wrong clock cannot bring it forward.
    async fn trusted_ms(&self) -> Result<u64> {
        let time = self.lake_clock.earliest().await;
        time.map(|it| it.0).map_err(|cause| ErrorKind::Unavailable.error(cause))
    }

    fn interval_ms(&self) -> i64 {
        self.platform.settings.maintenance_interval.as_millis() as i64
    }

    /// Notes how a task for the whole lake has ended. `task` completes "maintenance cannot".
    fn report(&self, task: &'static str, result: Result<()>) {
        let mut state = self.state();
        let earlier = state.failures.remove(task);
        let Err(error) = result else { return };
        let message = format!("maintenance cannot {task}: {error}");
        if earlier.is_none() {
            tracing::warn!("{message}");
        }
        state.failures.insert(task, (earlier.map_or_else(|| self.now_ms(), |it| it.0), message));
    }
}

impl DailyPass for Maintenance {
    fn maintain<'a>(&'a self, name: &'a TableName) -> BoxFuture<'a, Result<()>> {
        scheduler::run_daily(self, name).boxed()
    }
}
