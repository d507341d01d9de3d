//! The statements that add, change and withdraw the jobs of subscribers.
//! None of them decides what has been handled: an attempt checks its job against the position.

use deadpool_postgres::GenericClient;
use tokio_postgres::types::Json;

use super::catch_up;
use crate::shared::cloud_event::CloudEvent;
use crate::shared::error::{ApiError, ErrorKind, Result};
use crate::shared::postgres::notify;
use crate::shared::record::Record;
use crate::shared::registry::Deployed;
use crate::shared::tables::TableName;
use crate::workers::attempt::Attempt;
use crate::workers::{Workers, jobs};

/// Needs a further condition. A run that is still being stopped is handed back instead.
pub(super) const REVIVE: &str = "
    UPDATE jobs SET is_withdrawn = false, is_cancelling = false, finished_at = NULL,
        state = CASE state WHEN 'cancelled' THEN 'waiting' ELSE state END
    WHERE deployment = $1 AND is_withdrawn AND state IN ('cancelled', 'running')";
const IS_SUBSCRIBED: &str = "EXISTS (SELECT FROM subscribers
    WHERE deployment = $1 AND subscribers.stream IN (jobs.stream, '*') AND is_deployed)";

pub(super) struct Job {
    pub stream: Option<String>,
    pub is_batch: bool,
    pub is_skipped: bool,
    pub is_forced: bool,
}

/// Follows a change of a deployment's triggers. `is_restored` says that it comes from a database that was lost.
pub(crate) async fn put(
    transaction: &impl GenericClient,
    name: &str,
    is_restored: bool,
) -> Result<()> {
    transaction
        .execute("UPDATE subscribers SET is_deployed = false WHERE deployment = $1", &[&name])
        .await?;
    let insert = "INSERT INTO subscribers
        SELECT DISTINCT deployment, stream, true, (SELECT mark FROM feed_marks WHERE table_name = stream), now(), $2::boolean
        FROM commit_triggers WHERE deployment = $1
        ON CONFLICT (deployment, stream) DO UPDATE SET is_deployed = true";
    transaction.execute(insert, &[&name, &is_restored]).await?;
    let withdraw = format!(
        "UPDATE jobs SET is_withdrawn = true, state = 'cancelled', finished_at = now()
        WHERE deployment = $1 AND state = 'waiting' AND stream IS NOT NULL AND NOT {IS_SUBSCRIBED}"
    );
    transaction.execute(&withdraw, &[&name]).await?;
    let revive = format!(
        "{REVIVE} AND (stream IS NOT NULL AND {IS_SUBSCRIBED}
            OR id IN (SELECT id FROM withdrawn_batches JOIN queue_triggers USING (deployment, queue)
                WHERE deployment = $1 AND is_deployed))"
    );
    transaction.execute(&revive, &[&name]).await?;
    let request = "INSERT INTO catch_ups (deployment, stream)
        SELECT deployment, stream FROM commit_triggers WHERE deployment = $1 AND stream <> '*'
        UNION SELECT deployment, table_name FROM commit_triggers, feed_marks WHERE deployment = $1 AND stream = '*'
        UNION SELECT deployment, '' FROM queue_triggers WHERE deployment = $1 AND job IS NOT NULL
        UNION SELECT deployment, '' FROM state_values WHERE deployment = $1";
    transaction.execute(request, &[&name]).await?;
    notify(transaction, catch_up::TOPIC).await
}

/// Marks the jobs that an undeploy is about to cancel, so that they return with their trigger.
pub(crate) async fn remove(transaction: &impl GenericClient, name: &str) -> Result<()> {
    transaction
        .execute("UPDATE subscribers SET is_deployed = false WHERE deployment = $1", &[&name])
        .await?;
    let mark = "UPDATE jobs SET is_withdrawn = true
        WHERE deployment = $1 AND (state = 'waiting' OR state = 'running') AND (stream IS NOT NULL OR trigger = 'queue')";
    transaction.execute(mark, &[&name]).await?;
    Ok(())
}

/// The deployments that subscribe to a table, whose name includes its catalog.
pub(super) async fn subscribers_of(
    client: &impl GenericClient,
    table: &TableName,
) -> Result<Vec<String>> {
    let select = "SELECT DISTINCT deployment FROM commit_triggers
        WHERE stream IN ($1, '*') AND (catalog IS NULL OR catalog = $2) ORDER BY deployment";
    let select = client.prepare_cached(select).await?;
    let rows = client.query(&select, &[&table.to_string(), &table.catalog]).await?;
    Ok(rows.iter().map(|row| row.get(0)).collect())
}

/// Makes a job of a commit for each subscriber.
pub(crate) async fn publish(
    transaction: &impl GenericClient,
    table: &TableName,
    event: &CloudEvent,
) -> Result<()> {
    let stream = table.to_string();
    for deployment in subscribers_of(transaction, table).await? {
        match jobs::enqueue(transaction, &deployment, jobs::Trigger::Event, event).await {
            Ok(job) if job.is_new => {
                transaction
                    .execute("UPDATE jobs SET stream = $2 WHERE id = $1", &[&job.id, &stream])
                    .await?;
            }
            // A stopped subscriber must not hold up the feed, and one job can stand for many commits.
            Err(error) if error.kind == ErrorKind::QueueFull => {
                let extend = "UPDATE jobs SET event = $3 WHERE generation = 0 AND id = (SELECT id FROM open_commits
                    WHERE deployment = $1 AND stream = $2 ORDER BY precedence DESC, id DESC LIMIT 1)";
                if transaction.execute(extend, &[&deployment, &stream, &event.to_json()]).await?
                    == 0
                {
                    add_job(transaction, &deployment, &stream, event).await?;
                }
            }
            Err(error) if error.kind != ErrorKind::NotFound => return Err(error),
            _ => {}
        }
    }
    Ok(())
}

/// Adds a job even if an earlier one had the same event, or the deployment has too many.
pub(super) async fn add_job(
    client: &impl GenericClient,
    deployment: &str,
    stream: &str,
    event: &CloudEvent,
) -> Result<()> {
    let insert = "INSERT INTO jobs (deployment, identity, trigger, event, stream)
        VALUES ($1, gen_random_uuid(), 'event', $2, $3)";
    client.execute(insert, &[&deployment, &event.to_json(), &stream]).await?;
    Ok(())
}

/// `None` if the name is not deployed.
pub(crate) async fn record(workers: &Workers, name: &str) -> Result<Option<Record>> {
    let select = "SELECT record FROM deployments WHERE name = $1 AND record <> 'null'";
    let row = workers.database.client().await?.query_opt(select, &[&name]).await?;
    Ok(row.map(|row| row.try_get::<_, Json<Deployed>>(0)).transpose()?.map(|it| it.0.record))
}

pub(super) async fn job(attempt: &Attempt<'_>) -> Result<Job> {
    let select = "SELECT stream, trigger = 'queue', is_skipped, is_forced FROM jobs
        WHERE id = $1 AND generation = $2 AND state = 'running'";
    let client = attempt.workers.database.client().await?;
    let row =
        client.query_opt(select, &[&attempt.run_id, &attempt.number]).await?.ok_or_else(ended)?;
    Ok(Job {
        stream: row.get(0),
        is_batch: row.get(1),
        is_skipped: row.get(2),
        is_forced: row.get(3),
    })
}

pub(super) async fn update_job(attempt: &Attempt<'_>, assignments: &'static str) -> Result<()> {
    let update = format!(
        "UPDATE jobs SET {assignments} WHERE id = $1 AND generation = $2 AND state = 'running'"
    );
    attempt
        .workers
        .database
        .client()
        .await?
        .execute(&update, &[&attempt.run_id, &attempt.number])
        .await?;
    Ok(())
}

/// Fails if the attempt has ended, so that only the live one acts on a position that it has read.
pub(super) async fn replace_event(
    attempt: &Attempt<'_>,
    event: &str,
    identity: &str,
    needs_successor: bool,
) -> Result<()> {
    let replace = "
        WITH replaced AS (
            UPDATE jobs SET event = $3, delivered_identity = nullif($6::text, identity)
            WHERE id = $1 AND generation = $2 AND state = 'running'
            RETURNING deployment, stream, created_at
        ), successor AS (
            INSERT INTO jobs (deployment, identity, trigger, event, stream, precedence, created_at, run_at)
            SELECT deployment, gen_random_uuid(), 'event', $4, stream, -1, created_at, created_at FROM replaced WHERE $5
        ) SELECT FROM replaced";
    let client = attempt.workers.database.client().await?;
    let row = client
        .query_opt(
            replace,
            &[
                &attempt.run_id,
                &attempt.number,
                &event,
                &attempt.event,
                &needs_successor,
                &identity,
            ],
        )
        .await?;
    row.map(drop).ok_or_else(ended)
}

/// Whether a release without positions has run this event. It let later commits overtake a retry.
pub(super) async fn has_succeeded_unordered(attempt: &Attempt<'_>, identity: &str) -> Result<bool> {
    let select = "SELECT FROM jobs
        WHERE identity = $1 AND deployment = $2 AND state = 'succeeded' AND stream IS NULL AND NOT is_skipped";
    let client = attempt.workers.database.client().await?;
    Ok(client.query_opt(select, &[&identity, &attempt.deployed.record.name]).await?.is_some())
}

fn ended() -> ApiError {
    ErrorKind::Unavailable.error("the attempt has lost its lease")
}
