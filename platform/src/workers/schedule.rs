//! Gives each interval of a cron schedule its job. `store` keeps the next interval, `ticker` advances it, `writers`
//! delays a job until its input is there, and `backfill` runs past intervals. The arithmetic is in `shared::schedule`.

mod backfill;
pub(super) mod order;
pub(crate) mod store;
pub(crate) mod ticker;
mod upstream;
pub(super) mod writers;

use std::sync::Arc;

use axum::Router;
use axum::routing::{get, post};

pub(super) use self::backfill::{followers, late_runs, missed};
use crate::workers::Workers;

/// Notified when a schedule may have become due.
const TOPIC: &str = "schedules";

pub(crate) fn routes() -> Router<Arc<Workers>> {
    Router::new()
        .route("/v1/schedules", get(store::list))
        .route("/v1/deployments/{name}/backfill", post(backfill::post))
}
