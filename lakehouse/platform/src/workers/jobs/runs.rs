//! The routes that list, start, retry and cancel runs.
//! They only change rows in Postgres, so any process can serve them, wherever the job runs.

use std::sync::Arc;
use std::time::Duration;

use axum::body::Body;
use axum::extract::{Path, State};
use axum::routing::{get, post};
use axum::{Json, Router};
use deadpool_postgres::GenericClient;
use http::{StatusCode, Uri};
use jiff::Timestamp;
use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;
use serde_json::{Value, json};
use tokio_postgres::Row;
use tokio_postgres::types::ToSql;

use super::{CANCEL_TOPIC, Enqueued, TOPIC, Trigger, deployment};
use crate::shared::caller::Admin;
use crate::shared::cloud_event::CloudEvent;
use crate::shared::error::{ApiError, ErrorKind, Result};
use crate::shared::postgres::notify;
use crate::shared::request;
use crate::workers::{Workers, events};

const LISTED_DEFAULT: i64 = 100;
const LISTED_MAX: i64 = 1000;
const WAIT_MAX: Duration = Duration::from_secs(60);
/// How long a cancellation waits for the program to end before it responds.
const CANCEL_WAIT_MAX: Duration = Duration::from_secs(10);
const STATES: [&str; 5] = ["waiting", "running", "succeeded", "failed", "cancelled"];
const COLUMNS: &str = "id, deployment, trigger, state, generation, revision, created_at, run_at,
    started_at, finished_at, interval_start, interval_end, error";

const SUMMARY: &str = "
    SELECT coalesce(json_agg(counted ORDER BY deployment), '[]') FROM (
        SELECT deployment,
            count(*) FILTER (WHERE state = 'waiting') AS waiting,
            count(*) FILTER (WHERE state = 'running') AS running,
            count(*) FILTER (WHERE state = 'succeeded') AS succeeded,
            count(*) FILTER (WHERE state = 'failed' AND finished_at > now() - interval '24 hours') AS failed,
            count(*) FILTER (WHERE state = 'failed' AND trigger = 'queue') AS set_aside,
            count(*) FILTER (WHERE finished_at IS NULL AND error IS NOT NULL) AS retrying,
            count(*) FILTER (WHERE state = 'cancelled') AS cancelled,
            greatest(date_part('epoch', now() - min(run_at) FILTER (WHERE state = 'waiting')), 0)
                AS oldest_waiting_seconds
        FROM jobs WHERE state = 'waiting' OR state = 'running' OR finished_at > now() - interval '24 hours'
            OR (state = 'failed' AND trigger = 'queue')
        GROUP BY deployment
    ) AS counted";

pub(crate) fn routes() -> Router<Arc<Workers>> {
    Router::new()
        .route("/v1/runs", get(list))
        .route("/v1/runs/summary", get(summary))
        .route("/v1/runs/{id}", get(show))
        .route("/v1/runs/{id}/retry", post(retry))
        .route("/v1/runs/{id}/cancel", post(cancel))
        .route("/v1/deployments/{name}/runs", post(start))
}

#[derive(Serialize)]
struct Run {
    id: i64,
    deployment: String,
    trigger: String,
    state: String,
    attempt: i64,
    revision: Option<i64>,
    created_at: Timestamp,
    run_at: Timestamp,
    started_at: Option<Timestamp>,
    finished_at: Option<Timestamp>,
    interval_start: Option<Timestamp>,
    interval_end: Option<Timestamp>,
    error: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    event: Option<Box<RawValue>>,
}

impl From<Row> for Run {
    fn from(row: Row) -> Run {
        Run {
            id: row.get("id"),
            deployment: row.get("deployment"),
            trigger: row.get("trigger"),
            state: row.get("state"),
            attempt: row.get("generation"),
            revision: row.get("revision"),
            created_at: row.get("created_at"),
            run_at: row.get("run_at"),
            started_at: row.get("started_at"),
            finished_at: row.get("finished_at"),
            interval_start: row.get("interval_start"),
            interval_end: row.get("interval_end"),
            error: row.get("error"),
            event: row.try_get("event").ok().and_then(|text| RawValue::from_string(text).ok()),
        }
    }
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Filter {
    deployment: Option<String>,
    state: Option<String>,
    before: Option<i64>,
    limit: Option<i64>,
}

async fn list(_: Admin, State(workers): State<Arc<Workers>>, uri: Uri) -> Result<Json<Value>> {
    let Filter { deployment, state, before, limit } = request::query(&uri)?;
    let limit = limit.unwrap_or(LISTED_DEFAULT);
    if !(1..=LISTED_MAX).contains(&limit) {
        return Err(ErrorKind::InvalidInput.error(format!("give a limit from 1 to {LISTED_MAX}")));
    }
    if state.as_deref().is_some_and(|state| !STATES.contains(&state)) {
        let message = format!("the state must be one of {}", STATES.join(", "));
        return Err(ErrorKind::InvalidInput.error(message));
    }
    let select = format!(
        "SELECT {COLUMNS} FROM jobs
        WHERE (deployment = $1 OR $1 IS NULL) AND (state = $2 OR $2 IS NULL) AND (id < $3 OR $3 IS NULL)
        ORDER BY id DESC LIMIT $4"
    );
    let client = workers.database.client().await?;
    let rows = client.query(&select, &[&deployment, &state, &before, &limit]).await?;
    Ok(Json(json!({ "runs": rows.into_iter().map(Run::from).collect::<Vec<_>>() })))
}

async fn summary(_: Admin, State(workers): State<Arc<Workers>>) -> Result<Json<Value>> {
    let row = workers.database.client().await?.query_one(SUMMARY, &[]).await?;
    Ok(Json(json!({ "deployments": row.get::<_, Value>(0) })))
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Wait {
    #[serde(default)]
    wait: u64,
}

async fn show(
    _: Admin,
    State(workers): State<Arc<Workers>>,
    Path(id): Path<String>,
    uri: Uri,
) -> Result<Json<Run>> {
    let wait = Duration::from_secs(request::query::<Wait>(&uri)?.wait).min(WAIT_MAX);
    load_when_finished(&workers, &id, wait).await.map(Json)
}

async fn load(workers: &Workers, id: &str) -> Result<Run> {
    load_with(&workers.database.client().await?, id).await
}

async fn load_with(client: &impl GenericClient, id: &str) -> Result<Run> {
    let unknown =
        || ErrorKind::NotFound.error(format!("there is no run {id}; `nilas runs` lists them"));
    let id: i64 = id.parse().map_err(|_| unknown())?;
    let select = format!("SELECT {COLUMNS}, event FROM jobs WHERE id = $1");
    client.query_opt(&select, &[&id]).await?.map(Run::from).ok_or_else(unknown)
}

/// Returns the run once it has finished, or as it is after `wait`.
async fn load_when_finished(workers: &Workers, id: &str, wait: Duration) -> Result<Run> {
    let deadline = tokio::time::Instant::now() + wait;
    let mut wakeup = workers.database.subscribe(TOPIC);
    loop {
        let run = load(workers, id).await?;
        if run.finished_at.is_some() || tokio::time::Instant::now() >= deadline {
            return Ok(run);
        }
        tokio::select! {
            () = wakeup.changed() => {}
            () = tokio::time::sleep_until(deadline) => {}
            () = workers.shutdown.cancelled() => return Ok(run),
        }
    }
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Start {
    data: Option<Box<RawValue>>,
}

async fn start(
    _: Admin,
    State(workers): State<Arc<Workers>>,
    Path(name): Path<String>,
    body: Body,
) -> Result<(StatusCode, Json<Enqueued>)> {
    crate::shared::registry::require_worker(&workers, &name)?;
    let id = uuid::Uuid::new_v4().to_string();
    let mut event = CloudEvent::new("nilas.manual", &format!("/deployments/{name}"), &id);
    event.data = request::json::<Start>(body).await?.data;
    if event.data.is_none() {
        event.data = crate::workers::schedule::store::last_event(&workers, &name)
            .await?
            .and_then(|it| it.data);
    }
    events::accept(&workers, &name, Trigger::Manual, event).await
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Retry {
    #[serde(default)]
    force: bool,
}

async fn retry(
    _: Admin,
    State(workers): State<Arc<Workers>>,
    Path(id): Path<String>,
    body: Body,
) -> Result<Json<Run>> {
    let Retry { force } = request::json(body).await?;
    let run = load(&workers, &id).await?;
    if run.state != "failed" && run.state != "cancelled" {
        return Err(wrong_state(&run, "only a failed or cancelled run can be retried"));
    }
    let select = "SELECT FROM deployments WHERE name = $1";
    let deployed = workers.database.client().await?.query_opt(select, &[&run.deployment]).await?;
    deployed.ok_or_else(|| deployment::unknown(&run.deployment))?;
    if !force {
        super::bulk::require_safe_retry(&workers, &run.deployment, &[run.id]).await?;
    }
    // The response must show the run before its next attempt starts, since clients follow the attempts after it.
    let mut client = workers.database.client().await?;
    let transaction = client.transaction().await?;
    revive(&transaction, &[run.id], force).await?;
    let queued = load_with(&transaction, &id).await?;
    if queued.state == "cancelled" {
        return Err(wrong_state(
            &queued,
            "later runs have its messages, so retry those that failed",
        ));
    }
    transaction.commit().await?;
    Ok(Json(queued))
}

/// Gives those of the jobs that failed or were cancelled all their attempts again. Returns their number.
/// With `force`, later attempts no longer require the keys of earlier ones, and may overwrite newer rows.
pub(crate) async fn revive(
    transaction: &impl GenericClient,
    ids: &[i64],
    force: bool,
) -> Result<u64> {
    let update =
        "UPDATE jobs SET state = 'waiting', failures = 0, interruptions = 0, run_at = now(), finished_at = NULL,
            precedence = CASE WHEN stream IS NULL THEN 0 ELSE greatest(precedence, -2) END, is_withdrawn = false,
            is_retried = true, is_forced = $2, is_settled = false,
            first_started_at = CASE WHEN NOT $2 THEN first_started_at END
        WHERE id = ANY ($1) AND state IN ('failed', 'cancelled') AND NOT is_split";
    Ok(transaction.execute(update, &[&ids, &force]).await?)
}

async fn cancel(
    _: Admin,
    State(workers): State<Arc<Workers>>,
    Path(id): Path<String>,
) -> Result<Json<Run>> {
    let run = load(&workers, &id).await?;
    cancel_where(&workers.database.client().await?, "id = $1", &run.id).await?;
    let run = load_when_finished(&workers, &id, CANCEL_WAIT_MAX).await?;
    if run.state == "succeeded" || run.state == "failed" {
        return Err(wrong_state(&run, "only a waiting or running one can be cancelled"));
    }
    Ok(Json(run))
}

/// Cancels the waiting jobs that meet a condition on `$1`, and has the running ones stopped. Returns their number.
pub(super) async fn cancel_where(
    client: &impl GenericClient,
    condition: &'static str,
    value: &(dyn ToSql + Sync),
) -> Result<u64> {
    let update = format!(
        "UPDATE jobs SET is_cancelling = (state = 'running'),
            finished_at = CASE state WHEN 'waiting' THEN now() END,
            state = CASE state WHEN 'waiting' THEN 'cancelled' ELSE state END
        WHERE {condition} AND (state = 'waiting' OR state = 'running')"
    );
    let count = client.execute(&update, &[value]).await?;
    notify(client, CANCEL_TOPIC).await?;
    Ok(count)
}

fn wrong_state(run: &Run, rule: &str) -> ApiError {
    ErrorKind::Conflict.error(format!("run {} has the state {}; {rule}", run.id, run.state))
}
