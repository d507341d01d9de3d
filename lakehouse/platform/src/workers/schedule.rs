//! Gives each interval of a cron schedule its job, and keeps the schedule's *position*: the times that have rows.
//!
//! 1. **A run's commit adds its interval to a property of the output tables** (`run`). Postgres has the working copy,
//!    which also covers runs without rows. It follows the tables when they are ahead, rolled back or new (`tables`).
//! 2. **A commit to a table that the worker reads makes the intervals that it touches stale** (`tables`). A run catches
//!    up with the commits before it starts, and clears its own interval. So any later commit makes that stale again.
//! 3. **What the position lacks is run, or the worker is marked** (`holes`, `queue`). `checks` has this decided after
//!    each commit and each job.
//! 4. **A position changes only under the lock of its row, and no table is read under that lock** (`store`).
//!
//! `merges` notices the rows that a merge leaves behind when an interval runs again.
//! `ticker` advances the schedule, and `backfill` runs past intervals. `intervals`, `position`, `scheduled` and `findings` do no I/O.

mod backfill;
mod changes;
pub(super) mod checks;
mod findings;
pub(super) mod holes;
pub(super) mod intervals;
mod listing;
mod merges;
mod position;
mod predecessor;
mod queue;
mod ranges;
mod reruns;
pub(super) mod run;
mod scheduled;
pub(crate) mod store;
mod tables;
pub(crate) mod ticker;

use std::sync::Arc;

use axum::Router;
use axum::routing::{get, post};

use crate::workers::Workers;

/// Notified when a schedule may have become due.
const TOPIC: &str = "schedules";

pub(crate) fn routes() -> Router<Arc<Workers>> {
    Router::new()
        .route("/v1/schedules", get(listing::schedules))
        .route("/v1/deployments/{name}/intervals", get(listing::intervals))
        .route("/v1/deployments/{name}/backfill", post(backfill::post))
}
