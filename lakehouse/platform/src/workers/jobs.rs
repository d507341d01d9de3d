//! The job queue in Postgres. Its statements are in `migrations/1_jobs.sql`, and the claim in `7_order.sql`.
//!
//! A job is one event for one deployment. It is `waiting`, then `running`, and then waits again for a retry or is
//! `succeeded`, `failed` or `cancelled`. The API calls it a run.
//!
//! 1. **An event makes one job.** Its identity is unique within the deployment, for as long as jobs are kept.
//! 2. **One attempt counts at a time.** A claim increments the job's generation and grants a lease by the database's
//!    clock. Renewals and results name their generation, and are ignored unless it is still running.
//! 3. **Attempts can overlap nevertheless.** A process stops a run before its lease ends, but not while the process is
//!    frozen. Table writes are safe because their keys come from the identity, which all attempts share.
//! 4. **No process polls.** Whatever can make a job claimable either notifies `TOPIC`, or is a time that `dispatch`
//!    returns.
//! 5. **With a concurrency of 1, nothing overtakes a retry.** A retry skips the writes that are done, which is right
//!    only if no other run has changed the tables since.
//!
//! Enqueueing locks no shared row, so it can be part of any transaction.

mod attempt;
pub(crate) mod bulk;
pub(crate) mod deployment;
pub(crate) mod dispatch;
pub(crate) mod metrics;
pub(crate) mod retention;
pub(crate) mod runs;

use deadpool_postgres::GenericClient;
use serde::Serialize;
use sha2::{Digest, Sha256};

use crate::shared::cloud_event::CloudEvent;
use crate::shared::credentials::RunId;
use crate::shared::error::{ErrorKind, Result};
use crate::workers::schedule::intervals::Interval;
pub(crate) use runs::routes;

/// Notified when a job begins to wait or ends, and when a deployment changes.
pub(crate) const TOPIC: &str = "jobs";
/// Notified when a running job is to be stopped.
pub(crate) const CANCEL_TOPIC: &str = "cancel";
/// For each deployment. Concurrent transactions do not see each other's jobs, and can exceed it by those.
const WAITING_MAX: i64 = 100_000;

/// What made a job.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Trigger {
    Cron,
    Webhook,
    Event,
    Queue,
    Manual,
}

impl Trigger {
    fn name(self) -> &'static str {
        match self {
            Trigger::Cron => "cron",
            Trigger::Webhook => "webhook",
            Trigger::Event => "event",
            Trigger::Queue => "queue",
            Trigger::Manual => "manual",
        }
    }

    /// Idempotency keys in tables derive from this, so it must never change. It includes the trigger, so that a posted
    /// event cannot take the place of a cron interval.
    pub(crate) fn identity(self, CloudEvent { source, id, .. }: &CloudEvent) -> String {
        hex::encode(Sha256::digest(format!("{}\0{source}\0{id}", self.name())))
    }
}

/// A claimed job.
#[derive(Clone, Debug)]
pub(crate) struct Job {
    pub run: RunId,
    /// 64 hexadecimal digits, which depend only on the trigger and the event.
    pub identity: String,
    /// The deployment's revision at the time of the claim.
    pub revision: i64,
    /// What the registry stored for that revision.
    pub record: serde_json::Value,
    /// The CloudEvent as JSON.
    pub event: String,
}

/// How an attempt ended.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Outcome {
    Succeeded,
    /// The job is retried if it has attempts left.
    Failed(String),
    /// Another attempt would fail in the same way.
    Fatal(String),
    /// An outage of Nilas made it fail, so it does not count.
    Interrupted(String),
    /// The outage continues, so the program was not started.
    Postponed(String),
}

/// The job of an event.
#[derive(Clone, Copy, Debug, Serialize)]
pub(crate) struct Enqueued {
    pub id: i64,
    /// False if an earlier event had the same identity.
    pub is_new: bool,
}

/// Adds a job unless the event has one. `QueueFull` and `NotFound` leave a transaction usable.
pub(crate) async fn enqueue(
    client: &impl GenericClient,
    deployment: &str,
    trigger: Trigger,
    event: &CloudEvent,
) -> Result<Enqueued> {
    Ok(enqueue_all(client, deployment, trigger, &[event], &[]).await?[0])
}

/// The same for all of several events, or none. Cron events come with their `intervals`.
pub(crate) async fn enqueue_all(
    client: &impl GenericClient,
    deployment: &str,
    trigger: Trigger,
    events: &[&CloudEvent],
    intervals: &[Interval],
) -> Result<Vec<Enqueued>> {
    let identities: Vec<String> = events.iter().map(|event| trigger.identity(event)).collect();
    let events: serde_json::Result<Vec<String>> =
        events.iter().map(serde_json::to_string).collect();
    let events = events.map_err(|error| ErrorKind::Internal.error(error.to_string()))?;
    let (starts, ends): (Vec<_>, Vec<_>) = intervals.iter().map(|it| (it.start, it.end)).unzip();
    let call = client.prepare_cached("SELECT * FROM enqueue($1, $2, $3, $4, $5, $6, $7)").await?;
    let rows = client
        .query(
            &call,
            &[&deployment, &trigger.name(), &identities, &events, &starts, &ends, &WAITING_MAX],
        )
        .await?;
    let read = |row: &tokio_postgres::Row| match row.get("refusal") {
        None => Ok(Enqueued { id: row.get("job"), is_new: row.get("is_new") }),
        Some("full") => Err(ErrorKind::QueueFull.error(format!(
            "{deployment} would have more than {WAITING_MAX} waiting jobs; try again later, resume \
             it if it is paused, or raise its concurrency"
        ))),
        Some(_) => Err(deployment::unknown(deployment)),
    };
    rows.iter().map(read).collect()
}
