//! Turns a queue's messages into jobs. The job and the new position share a transaction, and the job holds a copy of its
//! batch, so it can be retried after the messages have expired. The next batch follows when the job has ended in any way,
//! unless it was split, or too many have failed in a row (`8_operations.sql`).

use std::time::Duration;

use deadpool_postgres::Transaction;
use jiff::Timestamp;
use serde::{Deserialize, Serialize};

use super::log::{self, Message};
use crate::shared::cloud_event::CloudEvent;
use crate::shared::error::Result;
use crate::shared::postgres::{notify, pause};
use crate::shared::record::Trigger;
use crate::workers::{Workers, jobs};

/// The job queue notifies this when a batch's job ends. Sends and deploys do so too.
pub(crate) const TOPIC: &str = "finished:queue";
pub(crate) const BATCH_TYPE: &str = "nilas.queue.batch";
/// The triggers with messages, and for how many more seconds each waits for its batch to fill.
const DUE: &str = r#"
    SELECT deployment, queue, CASE WHEN due.wait_ms > 0 AND NOT has_parts AND last_offset - due.position < due.batch THEN (
        SELECT date_part('epoch', min(sent_at) - now()) + due.wait_ms / 1000.0::float8 FROM queue_messages
        WHERE queue = due.queue AND "offset" > due.position HAVING sum(octet_length(body)) < $1
    ) END FROM due_queue_triggers AS due"#;
/// Replaces the trigger's job, and counts the earlier one if the current revision has set it aside.
const ADVANCE: &str = "
    UPDATE queue_triggers SET position = $3, job = $4, set_aside = coalesce((
        SELECT CASE WHEN is_split THEN set_aside WHEN state = 'failed' THEN set_aside + 1 END FROM jobs
        WHERE id = job AND revision = (SELECT revision FROM deployments WHERE name = $1)
    ), 0) WHERE deployment = $1 AND queue = $2";

/// The data of a batch's event.
#[derive(Serialize, Deserialize)]
pub(crate) struct Batch<M> {
    pub queue: String,
    /// The messages before this batch that expired while the trigger was not deployed.
    pub missed: i64,
    pub messages: Vec<M>,
}

/// A new trigger starts at the oldest retained message.
pub(super) async fn replace(
    transaction: &Transaction<'_>,
    deployment: &str,
    triggers: &[Trigger],
) -> Result<()> {
    let remove = "UPDATE queue_triggers SET is_deployed = false WHERE deployment = $1";
    transaction.execute(remove, &[&deployment]).await?;
    for trigger in triggers {
        let Trigger::Queue { queue, batch, wait_ms } = trigger else { continue };
        let put = "INSERT INTO queue_triggers (deployment, queue, is_deployed, batch, position, wait_ms)
            SELECT $1, name, true, $3, first_offset - 1, $4 FROM queue_bounds WHERE name = $2
            ON CONFLICT (deployment, queue) DO UPDATE SET is_deployed = true, batch = $3, wait_ms = $4";
        let wait_ms = i64::from(wait_ms.unwrap_or(0));
        transaction.execute(put, &[&deployment, queue, &i64::from(*batch), &wait_ms]).await?;
        notify(transaction, TOPIC).await?;
    }
    Ok(())
}

/// Makes a job for each trigger that is due. One that fails does not hold up the others.
pub(super) async fn start_all(workers: &Workers) -> Result<Option<Duration>> {
    let mut client = workers.database.client().await?;
    let mut outcome: Result<Option<Duration>> = Ok(None);
    for row in client.query(DUE, &[&(log::BYTES_MAX as i64)]).await? {
        if let Some(wait) = pause(row.get(2)).filter(|it| !it.is_zero()) {
            outcome = outcome.map(|soonest| Some(soonest.map_or(wait, |it| it.min(wait))));
        } else if let Err(error) = start(client.transaction().await?, row.get(0), row.get(1)).await
        {
            outcome = Err(error);
        }
    }
    outcome
}

async fn start(transaction: Transaction<'_>, deployment: &str, queue: &str) -> Result<()> {
    let lock = "SELECT FROM queue_triggers WHERE deployment = $1 AND queue = $2 FOR UPDATE";
    transaction.execute(lock, &[&deployment, &queue]).await?;
    // Only a new statement sees the job of a process that held the lock before.
    let select =
        "SELECT position, batch FROM due_queue_triggers WHERE deployment = $1 AND queue = $2";
    let Some(due) = transaction.query_opt(select, &[&deployment, &queue]).await? else {
        return Ok(());
    };
    let position: i64 = due.get("position");
    if let Some(job) = super::split::start_part(&transaction, deployment, queue).await? {
        transaction.execute(ADVANCE, &[&deployment, &queue, &position, &job]).await?;
        return Ok(transaction.commit().await?);
    }
    let messages = log::batch(&transaction, queue, position, due.get("batch")).await?;
    let (Some(first), Some(last)) = (messages.first(), messages.last()) else { return Ok(()) };
    let missed = first.offset - position - 1;
    if missed > 0 {
        let cause =
            format!("{missed} messages of the queue {queue} expired before {deployment} got them");
        tracing::warn!("{cause}");
        let mark = "INSERT INTO losses VALUES ($1, $2, $3) ON CONFLICT DO NOTHING";
        transaction.execute(mark, &[&deployment, &cause, &resend(queue)]).await?;
    }
    let event = event(queue, missed, &messages);
    let job = jobs::enqueue(&transaction, deployment, jobs::Trigger::Queue, &event).await?;
    transaction.execute(ADVANCE, &[&deployment, &queue, &last.offset, &job.id]).await?;
    Ok(transaction.commit().await?)
}

/// The remedy for messages that have expired.
fn resend(queue: &str) -> String {
    format!("get those messages from their sender, pipe them into `nilas queue send {queue}`")
}

/// Has the retained messages delivered again. Marks the worker if it had handled an `oldest` one that has expired.
pub(crate) async fn rewind(
    workers: &Workers,
    deployment: &str,
    queue: &str,
    oldest: Option<Timestamp>,
) -> Result<()> {
    // A batch with the identity of an earlier job would get no new one.
    let rewind = r#"
        WITH renamed AS (
            UPDATE jobs SET identity = gen_random_uuid() WHERE deployment = $1 AND trigger = 'queue'
                AND strpos(left(event, 1000), format('"source":"/queues/%s"', $2::text)) > 0
        ), parts AS (
            DELETE FROM queue_parts WHERE deployment = $1 AND queue = $2
        ), marked AS (
            INSERT INTO losses SELECT $1, format('its outputs were created again, but some messages of the queue %s have expired', $2), $4
            WHERE $3 < (SELECT coalesce(min(sent_at), 'infinity') FROM queue_messages WHERE queue = $2) ON CONFLICT DO NOTHING
        ) UPDATE queue_triggers SET position = first_offset - 1 FROM queue_bounds
        WHERE deployment = $1 AND queue = $2 AND name = $2"#;
    workers
        .database
        .client()
        .await?
        .execute(rewind, &[&deployment, &queue, &oldest, &resend(queue)])
        .await?;
    Ok(())
}

/// Gives an idle trigger a job without messages, whose attempt only compares the outputs with the position.
pub(crate) async fn start_empty_batch(
    workers: &Workers,
    deployment: &str,
    queue: &str,
) -> Result<()> {
    let start = "
        WITH idle AS (
            SELECT FROM queue_triggers WHERE deployment = $1 AND queue = $2 AND is_deployed AND NOT EXISTS (
                SELECT FROM jobs WHERE id = job AND (finished_at IS NULL OR state = 'failed' AND stops_queue)
            ) FOR UPDATE
        ), added AS (
            INSERT INTO jobs (deployment, identity, trigger, event) SELECT $1, gen_random_uuid(), 'queue', $3 FROM idle RETURNING id
        ) UPDATE queue_triggers SET job = id FROM added WHERE deployment = $1 AND queue = $2";
    let event = event(queue, 0, &[]).to_json();
    workers.database.client().await?.execute(start, &[&deployment, &queue, &event]).await?;
    Ok(())
}

pub(super) fn event(queue: &str, missed: i64, messages: &[Message]) -> CloudEvent {
    // Offsets are used again if Postgres is lost or restored. Without the time, the new batch would have the idempotency
    // keys of an old one, and its rows would be dropped.
    let id = match messages.first().zip(messages.last()) {
        Some((first, last)) => format!("{}-{}@{}", first.offset, last.offset, last.sent_at),
        None => "empty".to_owned(),
    };
    let batch = Batch { queue: queue.to_owned(), missed, messages: Vec::from_iter(messages) };
    let mut event = CloudEvent::new(BATCH_TYPE, &format!("/queues/{queue}"), &id).with_data(&batch);
    event.time = messages.last().map(|it| it.sent_at).or(event.time);
    event
}
