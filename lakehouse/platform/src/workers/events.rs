//! Events from outside, and their delivery to the deployments that subscribe to them.

mod binding;
mod emitted;
mod hooks;
mod proof;
pub(crate) mod repeats;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::sync::Arc;

use axum::body::Body;
use axum::extract::State;
use axum::routing::post;
use axum::{Json, Router};
use deadpool_postgres::GenericClient;
use http::{HeaderMap, StatusCode};
use jiff::Timestamp;
use nilas_service::access::Mode;
use serde_json::{Value, json};

use crate::shared::caller::Caller;
use crate::shared::cloud_event::{COMMIT_TYPE, CloudEvent};
use crate::shared::error::{ErrorKind, Result};
use crate::shared::postgres::in_time;
use crate::shared::request;
use crate::workers::Workers;
use crate::workers::attempt::forgotten;
use crate::workers::jobs::{self, Enqueued, Trigger};

pub(crate) fn routes() -> Router<Arc<Workers>> {
    Router::new().route("/v1/events", post(receive)).route("/v1/hooks/{name}", post(hooks::receive))
}

/// Makes a job for each deployment that subscribes to an event.
/// The jobs are ordered by deployment, and then as their events.
async fn publish_all(
    transaction: &impl GenericClient,
    events: &[&CloudEvent],
) -> Result<Vec<Enqueued>> {
    let select = "SELECT DISTINCT deployment FROM subscriptions
        WHERE type = $1 AND (source IS NULL OR source = $2) AND (subject IS NULL OR subject = $3)";
    let select = transaction.prepare_cached(select).await?;
    let mut deliveries: BTreeMap<String, Vec<&CloudEvent>> = BTreeMap::new();
    for event in events {
        for row in transaction.query(&select, &[&event.kind, &event.source, &event.subject]).await?
        {
            deliveries.entry(row.get(0)).or_default().push(event);
        }
    }
    let mut jobs = Vec::new();
    for (deployment, events) in deliveries {
        match jobs::enqueue_all(transaction, &deployment, Trigger::Event, &events, &[]).await {
            // It has just been removed.
            Err(error) if error.kind == ErrorKind::NotFound => {}
            other => jobs.extend(other?),
        }
    }
    Ok(jobs)
}

/// Dates an event that a request has made for one deployment, and responds once its job is durable.
pub(crate) async fn accept(
    workers: &Workers,
    deployment: &str,
    trigger: Trigger,
    mut event: CloudEvent,
) -> Result<(StatusCode, Json<Enqueued>)> {
    event.time = Timestamp::from_millisecond(workers.platform.clock.wall().0.cast_signed()).ok();
    let client = workers.database.client().await?;
    let job = in_time(jobs::enqueue(&client, deployment, trigger, &event)).await?;
    Ok((StatusCode::ACCEPTED, Json(job)))
}

async fn receive(
    caller: Caller,
    State(workers): State<Arc<Workers>>,
    headers: HeaderMap,
    body: Body,
) -> Result<(StatusCode, Json<Value>)> {
    let may_write_all = caller.key.is_unrestricted() && caller.key.mode() != Mode::ReadOnly;
    if caller.deployment().is_none() && !may_write_all {
        return Err(ErrorKind::Forbidden.error(
            "events need an access key that may write to all buckets, or a run's token; give other \
             senders a webhook",
        ));
    }
    let body = request::bytes(body, binding::body_bytes_max(&headers)).await?;
    let events = binding::decode(&headers, &body)?;
    emitted::check_sources(&caller, &events)?;
    let jobs = in_time(store(&workers, &caller, &events)).await?;
    Ok((StatusCode::ACCEPTED, Json(json!({ "runs": jobs }))))
}

/// Stores the jobs of all events, or of none.
async fn store(workers: &Workers, caller: &Caller, events: &[CloudEvent]) -> Result<Vec<Enqueued>> {
    crate::shared::registry::require_restored(workers).await?;
    let hops = match &caller.run {
        Some(run) => Some(emitted::hops(workers, run.job).await? + 1),
        None => None,
    };
    let mut client = workers.database.client().await?;
    let transaction = client.transaction().await?;
    caller.require_live(&transaction, "emit events").await?;
    // Only the catalog can say that a commit happened. A posted one makes the feed look.
    let (commits, others): (Vec<&CloudEvent>, _) =
        events.iter().partition(|it| it.kind == COMMIT_TYPE);
    for commit in &commits {
        workers.feed.hint(commit.subject.as_deref());
    }
    let jobs = publish_all(&transaction, &others).await?;
    repeats::refuse_other_content(&transaction, caller, events, &jobs).await?;
    if jobs.iter().any(|job| job.is_new) {
        forgotten::check_send(&transaction, caller).await?;
    }
    if let Some(hops) = hops {
        emitted::count(&transaction, &jobs, hops).await?;
    }
    transaction.commit().await?;
    Ok(jobs)
}
