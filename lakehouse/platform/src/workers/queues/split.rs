//! Finds the bad messages of a batch that has failed for good, by running its halves as batches of their own.
//! A message that fails alone is *set aside*: its job stays failed, and can be retried.
//!
//! 1. **Only a batch without effects is split.** The halves have other idempotency keys, and would repeat its writes.
//!    If a commit of its outputs is still on its way, the subscriber's position lets only one of the two succeed.
//! 2. **A batch that was split never runs again.** One transaction stores the halves and marks the job.
//! 3. **The halves keep their order.** They wait in `queue_parts`, and get their jobs one at a time, before any later
//!    message does.

use deadpool_postgres::Transaction;
use jiff::Timestamp;
use tokio_postgres::Row;

use super::log::Message;
use super::triggers::{self, Batch};
use crate::shared::cloud_event::CloudEvent;
use crate::shared::error::Result;
use crate::shared::request;
use crate::workers::Workers;
use crate::workers::attempt::{Attempt, keys};
use crate::workers::jobs::{self, Job};

/// The SDKs begin the key of a send, and the ID of an event, with the job's prefix.
const HAS_SENT: &str = "SELECT
    EXISTS (SELECT FROM queue_messages WHERE sent_at >= $2 AND starts_with(key, $3))
    OR EXISTS (SELECT FROM jobs WHERE id > $1 AND trigger = 'event' AND strpos(event, $3) > 0)";

/// Keeps a batch whose program could not start whole, and ahead of later messages. Returns what to add to the error.
pub(crate) async fn stop_queue(workers: &Workers, job: &Job) -> Result<Option<String>> {
    let update = "UPDATE jobs SET stops_queue = true
        WHERE id = $1 AND generation = $2 AND state = 'running' AND trigger = 'queue'";
    let (id, client) = (job.run.job, workers.database.client().await?);
    let is_batch = client.execute(update, &[&id, &job.run.generation]).await? > 0;
    let what = format!("the program could not start (correct that, and use `nilas retry {id}`)");
    Ok(is_batch.then_some(what))
}

/// Splits the job if it is a batch, and this was its last attempt. Returns what to add to the error.
pub(crate) async fn after_failure(
    attempt: &Attempt<'_>,
    job: &Job,
    is_fatal: bool,
) -> Result<Option<String>> {
    let workers = attempt.workers;
    let select =
        "SELECT event, created_at, first_started_at, forgotten_since, is_part, failures + 1 >= attempts AS is_last
        FROM jobs JOIN deployments ON name = deployment WHERE id = $1 AND trigger = 'queue' AND NOT stops_queue";
    let row = workers.database.client().await?.query_opt(select, &[&job.run.job]).await?;
    let Some(row) = row else { return Ok(None) };
    let event: CloudEvent = request::parse(row.get::<_, &str>("event").as_bytes())?;
    let batch: Batch<Message> =
        request::parse(event.data.as_deref().map_or("", |it| it.get()).as_bytes())?;
    let is_last = is_fatal || row.get::<_, bool>("is_last");
    // The whole batch has had all its attempts, so its parts need not wait for theirs.
    if !is_last && !row.get::<_, bool>("is_part") {
        return Ok(None);
    }
    let mut cure = "set aside".to_owned();
    // Otherwise the worker's mark has the command, which depends on the runs that follow.
    if !attempt.deployed.record.overwrites_rows() {
        cure += &format!(" until `nilas retry {}`", job.run.job);
    }
    let what = match batch.messages.as_slice() {
        [] => return Ok(None),
        [only] => format!("message {} of {} is {cure}", only.offset, batch.queue),
        all => {
            if has_effects(attempt, job, &row).await? {
                format!(
                    "the batch may have written already, so all its {} messages are {cure}",
                    all.len()
                )
            } else if store_halves(workers, job, &batch).await? {
                return Ok(Some("the batch is split, and its halves run instead".to_owned()));
            } else {
                return Ok(None);
            }
        }
    };
    Ok(is_last.then_some(what))
}

async fn has_effects(attempt: &Attempt<'_>, job: &Job, row: &Row) -> Result<bool> {
    let (workers, record) = (attempt.workers, &attempt.deployed.record);
    // The halves would not know of an attempt that a restore has erased.
    if row.get::<_, Option<Timestamp>>("forgotten_since").is_some() {
        return Ok(true);
    }
    let prefix = format!("{}/{}/", record.position_name(), job.identity);
    let created_at: Timestamp = row.get("created_at");
    let since = row.get::<_, Option<Timestamp>>("first_started_at").unwrap_or(created_at);
    if keys::has_written_since(attempt, since).await?
        || !keys::are_kept_since(workers, record, since).await?
    {
        return Ok(true);
    }
    let client = workers.database.client().await?;
    Ok(client.query_one(HAS_SENT, &[&job.run.job, &created_at, &prefix]).await?.get(0))
}

/// Does nothing if the attempt is no longer the job's, or the trigger has been removed.
async fn store_halves(workers: &Workers, job: &Job, batch: &Batch<Message>) -> Result<bool> {
    let (run, queue) = (&job.run, &batch.queue);
    let mut client = workers.database.client().await?;
    let transaction = client.transaction().await?;
    let lock = "SELECT FROM queue_triggers WHERE deployment = $1 AND queue = $2 AND is_deployed FOR UPDATE";
    let mark = "UPDATE jobs SET is_split = true
        WHERE id = $1 AND generation = $2 AND state = 'running' AND NOT is_cancelling";
    if transaction.execute(lock, &[&run.deployment, queue]).await? == 0
        || transaction.execute(mark, &[&run.job, &run.generation]).await? == 0
    {
        return Ok(false);
    }
    let (first, second) = batch.messages.split_at(batch.messages.len() / 2);
    for (half, missed) in [(first, batch.missed), (second, 0)] {
        let event = triggers::event(queue, missed, half).to_json();
        let insert =
            "INSERT INTO queue_parts (deployment, queue, first_offset, messages, sent_at, event)
            VALUES ($1, $2, $3, $4, $5, $6)";
        let (Message { offset, sent_at, .. }, count) = (&half[0], half.len() as i64);
        transaction
            .execute(insert, &[&run.deployment, queue, offset, &count, sent_at, &event])
            .await?;
    }
    transaction.commit().await?;
    Ok(true)
}

/// Makes the job of the first part that waits, if there is one. The caller has locked the trigger.
pub(super) async fn start_part(
    transaction: &Transaction<'_>,
    deployment: &str,
    queue: &str,
) -> Result<Option<i64>> {
    let take = "DELETE FROM queue_parts WHERE id = (
        SELECT id FROM queue_parts WHERE deployment = $1 AND queue = $2 ORDER BY first_offset LIMIT 1
    ) RETURNING event";
    let Some(part) = transaction.query_opt(take, &[&deployment, &queue]).await? else {
        return Ok(None);
    };
    let event: CloudEvent = request::parse(part.get::<_, &str>(0).as_bytes())?;
    let job = jobs::enqueue(transaction, deployment, jobs::Trigger::Queue, &event).await?;
    transaction.execute("UPDATE jobs SET is_part = true WHERE id = $1", &[&job.id]).await?;
    Ok(Some(job.id))
}
