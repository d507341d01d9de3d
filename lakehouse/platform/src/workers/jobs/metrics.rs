//! The metrics of the job queue. The gauges describe the whole database, and the counter this process.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use nilas_service::exposition::Exposition;
use tokio::sync::Mutex;

use crate::shared::error::Result;
use crate::shared::postgres::{Status, Wakeup};
use crate::workers::Workers;

/// A job's state after an attempt, and the label for it.
const OUTCOMES: [(&str, &str); 4] = [
    ("succeeded", "succeeded"),
    ("waiting", "retried"),
    ("failed", "failed"),
    ("cancelled", "cancelled"),
];
/// Half of Prometheus's default limit on a scrape.
const READ_TIME_MAX: Duration = Duration::from_secs(5);

const BACKLOG: &str = "
    SELECT count(*) AS waiting, (SELECT count(*) FROM jobs WHERE state = 'running') AS running,
        (SELECT count(*) FROM stopped_subscriptions) + (SELECT count(*) FROM losses JOIN deployments ON name = deployment)
            + (SELECT count(*) FROM schedules WHERE mark IS NOT NULL AND state <> 'removed') AS stopped,
        greatest(date_part('epoch', now() - min(run_at) FILTER (WHERE NOT paused)), 0) AS oldest_seconds
    FROM jobs JOIN deployments ON name = deployment WHERE jobs.state = 'waiting'";

#[derive(Default)]
pub(crate) struct Metrics {
    attempts: [AtomicU64; OUTCOMES.len()],
    /// Set when the queue was found empty. Until it fires, a scrape needs no statement.
    empty_until: Mutex<Option<Wakeup>>,
}

#[derive(Default)]
struct Backlog {
    waiting: i64,
    running: i64,
    stopped: i64,
    oldest_seconds: f64,
}

impl Metrics {
    pub(super) fn count_attempt(&self, state: &str) {
        if let Some(index) = OUTCOMES.iter().position(|(name, _)| *name == state) {
            self.attempts[index].fetch_add(1, Ordering::Relaxed);
        }
    }
}

pub(crate) async fn write(workers: &Workers, page: &mut Exposition) {
    let mut backlog = None;
    if workers.database.status() == Status::Ready {
        backlog =
            tokio::time::timeout(READ_TIME_MAX, read(workers)).await.ok().and_then(Result::ok);
    }
    page.gauge("nilas_platform_postgres_up", "1 if Postgres can be used, so that workers can run.")
        .sample(&[], u8::from(backlog.is_some()));
    let help =
        "Attempts that this process ended, by outcome: succeeded, retried, failed or cancelled.";
    let mut runs = page.counter("nilas_platform_runs_total", help);
    for ((_, outcome), count) in OUTCOMES.iter().zip(&workers.metrics.attempts) {
        runs.sample(&[("outcome", outcome)], count.load(Ordering::Relaxed));
    }
    let Some(backlog) = backlog else { return };
    let mut jobs = page.gauge("nilas_platform_jobs", "Waiting and running jobs of all processes.");
    jobs.sample(&[("state", "waiting")], backlog.waiting);
    jobs.sample(&[("state", "running")], backlog.running);
    let help = "How long the oldest waiting job has been due, without paused deployments.";
    page.gauge("nilas_platform_oldest_waiting_job_seconds", help)
        .sample(&[], backlog.oldest_seconds);
    let help = "Subscriptions, lost events and schedules that wait for an operator.";
    page.gauge("nilas_platform_stopped_subscriptions", help).sample(&[], backlog.stopped);
}

async fn read(workers: &Workers) -> Result<Backlog> {
    let mut empty_until = workers.metrics.empty_until.lock().await;
    if empty_until.as_mut().is_some_and(|wakeup| !wakeup.take()) {
        return Ok(Backlog::default());
    }
    *empty_until = None;
    let wakeup = workers.database.subscribe(super::TOPIC);
    let row = workers.database.client().await?.query_one(BACKLOG, &[]).await?;
    let (waiting, running, stopped) = (row.get("waiting"), row.get("running"), row.get("stopped"));
    if waiting == 0 && running == 0 && stopped == 0 {
        *empty_until = Some(wakeup);
    }
    Ok(Backlog { waiting, running, stopped, oldest_seconds: row.get("oldest_seconds") })
}
