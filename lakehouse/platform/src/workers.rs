//! Workers: programs that run as jobs, on schedules, events, commits and messages.
//! This file has their state, their routes and their background tasks.

mod activate;
mod attempt;
mod check;
mod edits;
mod events;
mod feed;
mod jobs;
mod queues;
mod restores;
mod schedule;
mod state;
mod subscribers;
mod upkeep;

use std::ops::Deref;
use std::sync::Arc;

use axum::Router;
use tokio::task::JoinSet;

pub(crate) use self::activate::ACTIVATE;
pub(crate) use self::jobs::metrics::write as write_metrics;
pub(crate) use self::restores::record_stop;
use crate::shared::Context;
use crate::shared::holds::DailyPass;

pub(crate) struct Workers {
    context: Arc<Context>,
    feed: feed::Feed,
    continuity: restores::Continuity,
    state_owners: state::owners::Known,
    metrics: jobs::metrics::Metrics,
}

impl Deref for Workers {
    type Target = Context;

    fn deref(&self) -> &Context {
        &self.context
    }
}

impl Workers {
    pub(crate) fn new(context: &Arc<Context>) -> Workers {
        let feed = feed::Feed::new(&context.tables);
        Workers {
            context: Arc::clone(context),
            feed,
            continuity: Default::default(),
            state_owners: Default::default(),
            metrics: Default::default(),
        }
    }
}

pub(crate) fn routes() -> Router<Arc<Workers>> {
    check::routes()
        .merge(events::routes())
        .merge(feed::routes())
        .merge(queues::routes())
        .merge(state::routes())
        .merge(subscribers::routes())
        .merge(jobs::routes())
        .merge(jobs::bulk::routes())
        .merge(schedule::routes())
}

/// Starts the background tasks, which end at shutdown.
pub(crate) fn spawn(
    workers: &Arc<Workers>,
    maintenance: Arc<dyn DailyPass>,
    tasks: &mut JoinSet<()>,
) {
    tasks.spawn(feed::run(workers.clone()));
    tasks.spawn(subscribers::catch_up::run(workers.clone()));
    tasks.spawn(queues::run(workers.clone()));
    tasks.spawn(jobs::dispatch::run(workers.clone()));
    tasks.spawn(upkeep::run(workers.clone(), maintenance));
    tasks.spawn(jobs::retention::run(workers.clone()));
    tasks.spawn(restores::run(workers.clone()));
    tasks.spawn(schedule::checks::run(workers.clone()));
    tasks.spawn(schedule::ticker::run(workers.clone()));
}
