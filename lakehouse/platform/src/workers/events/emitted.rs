//! The rules for events that deployments emit: whose `source` they may have, and how long a chain of them may get.
//!
//! A job's *hops* are the emitted events that led to it. They are stored with the job, so a program cannot drop them.
//! A loop can also pass through tables and queues. There, the idempotency key of the commit or message names the job
//! that wrote it. That is looked up only when a run emits, so other runs pay nothing.

use deadpool_postgres::GenericClient;
use serde::Deserialize;

use crate::shared::caller::Caller;
use crate::shared::cloud_event::{CATALOG_SOURCE, COMMIT_TYPE, CloudEvent};
use crate::shared::error::{ErrorKind, Result};
use crate::shared::tables::{History, TableName};
use crate::workers::Workers;
use crate::workers::jobs::Enqueued;

/// As in AWS Lambda. A loop that emits two events in each run still makes 2^16 runs.
const HOPS_MAX: i32 = 16;
/// The tables and queues that are followed between two emitted events.
const STAGES_MAX: usize = 32;
/// Sources that begin so say which part of the platform, or which deployment, an event comes from.
const RESERVED_SOURCES: [&str; 4] = ["/deployments/", "/hooks/", "/queues/", CATALOG_SOURCE];

/// With another's source, an event would reach that one's subscribers, and could take the place of a real event.
pub(super) fn check_sources(caller: &Caller, events: &[CloudEvent]) -> Result<()> {
    let Some(deployment) = caller.deployment() else { return Ok(()) };
    let own = format!("/deployments/{deployment}");
    // A posted commit makes no job.
    for CloudEvent { source, .. } in events.iter().filter(|it| it.kind != COMMIT_TYPE) {
        let is_own =
            source.strip_prefix(&own).is_some_and(|it| it.is_empty() || it.starts_with('/'));
        if !is_own && RESERVED_SOURCES.iter().any(|prefix| source.starts_with(prefix)) {
            return Err(ErrorKind::Forbidden.error(format!(
                "{deployment} cannot emit events with the source {source:?}; use {own}, or a path below it"
            )));
        }
    }
    Ok(())
}

/// Stores the hops of new jobs. At the limit they fail without running, so their events are kept for a retry.
pub(super) async fn count(
    transaction: &impl GenericClient,
    jobs: &[Enqueued],
    hops: i32,
) -> Result<()> {
    let ids: Vec<i64> = jobs.iter().filter(|job| job.is_new).map(|job| job.id).collect();
    if hops < HOPS_MAX {
        transaction
            .execute("UPDATE jobs SET hops = $2 WHERE id = ANY ($1)", &[&ids, &hops])
            .await?;
        return Ok(());
    }
    let error = format!(
        "a chain of {HOPS_MAX} emitted events led to this run, which looks like a loop, so it was not \
         started; correct what the workers emit, or continue the chain with `nilas retry`"
    );
    let fail = "UPDATE jobs SET hops = 0, state = 'failed', finished_at = now(), error = $2 WHERE id = ANY ($1)";
    transaction.execute(fail, &[&ids, &error]).await?;
    Ok(())
}

/// The hops of a job that is about to emit.
pub(super) async fn hops(workers: &Workers, job: i64) -> Result<i32> {
    let select = "SELECT hops FROM jobs WHERE id = $1";
    let row = workers.database.client().await?.query_opt(select, &[&job]).await?;
    if let Some(known) = row.map_or(Some(0), |row| row.get::<_, Option<i32>>(0)) {
        return Ok(known);
    }
    let hops = inherited_hops(workers, job).await?;
    let update = "UPDATE jobs SET hops = $2 WHERE id = $1";
    workers.database.client().await?.execute(update, &[&job, &hops]).await?;
    Ok(hops)
}

async fn inherited_hops(workers: &Workers, mut job: i64) -> Result<i32> {
    for _ in 0..STAGES_MAX {
        let Some(key) = key_of_cause(workers, job).await? else { break };
        let select = "SELECT id, hops FROM jobs
            WHERE deployment = split_part($1, '/', 1) AND (delivered_identity = split_part($1, '/', 2)
                OR identity = split_part($1, '/', 2) AND delivered_identity IS NULL)
            ORDER BY hops DESC NULLS LAST LIMIT 1";
        let writer = workers.database.client().await?.query_opt(select, &[&key]).await?;
        let Some(writer) = writer else { break };
        if let Some(hops) = writer.get::<_, Option<i32>>("hops") {
            return Ok(hops);
        }
        job = writer.get("id");
    }
    Ok(0)
}

/// The fields of a commit's or a batch's event that lead to its writer.
#[derive(Default, Deserialize)]
#[serde(default)]
struct Cause {
    snapshot_id: Option<String>,
    queue: String,
    messages: Vec<Offset>,
}

#[derive(Deserialize)]
struct Offset {
    offset: i64,
}

/// The idempotency key of the commit that triggered a job, or of the request that sent its last message.
async fn key_of_cause(workers: &Workers, job: i64) -> Result<Option<String>> {
    let select = "SELECT event, trigger = 'queue' FROM jobs WHERE id = $1";
    let row = workers.database.client().await?.query_opt(select, &[&job]).await?;
    let Some(row) = row else { return Ok(None) };
    let Ok(event) = serde_json::from_str::<CloudEvent>(row.get(0)) else { return Ok(None) };
    let cause = event.data.as_ref().and_then(|data| serde_json::from_str(data.get()).ok());
    let Cause { snapshot_id, queue, messages } = cause.unwrap_or_default();
    if let Some(last) = messages.last().filter(|_| row.get(1)) {
        // The messages of a request have one time, and the first has the key.
        let select = r#"SELECT max(key) FROM queue_messages WHERE queue = $1
            AND sent_at = (SELECT sent_at FROM queue_messages WHERE queue = $1 AND "offset" = $2)"#;
        let client = workers.database.client().await?;
        return Ok(client.query_one(select, &[&queue, &last.offset]).await?.get(0));
    }
    if event.kind == COMMIT_TYPE
        && let Some(Ok(snapshot_id)) = snapshot_id.map(|id| id.parse::<i64>())
        && let Some(Ok(name)) = event.subject.as_deref().map(str::parse::<TableName>)
    {
        let catalog = event.source.strip_prefix(CATALOG_SOURCE).map(str::to_owned);
        if let Some(table) = workers.tables.load(&TableName { catalog, ..name }).await? {
            return Ok(History::of(&table)?.key_of(snapshot_id).map(str::to_owned));
        }
    }
    Ok(None)
}
