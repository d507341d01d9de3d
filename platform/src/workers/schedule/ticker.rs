//! Makes the jobs of intervals that have ended by the database's clock. A schedule advances in the transaction that adds
//! its jobs, so any number of processes can do this, and stop at any time.

use std::sync::Arc;
use std::time::Duration;

use deadpool_postgres::Transaction;
use tokio_postgres::Row;

use super::{TOPIC, store, writers};
use crate::shared::error::{ApiError, ErrorKind, Result};
use crate::shared::postgres;
use crate::shared::schedule::{Catchup, Interval, Schedule};
use crate::workers::Workers;
use crate::workers::jobs::{self, Enqueued, Trigger};

const SCHEDULES_AT_ONCE_MAX: i64 = 50;
/// When to look again at a schedule that another process has locked.
const LOCKED_PAUSE: Duration = Duration::from_millis(50);
/// It asks for success, not for the absence of anything else: a job that another process has just added is not visible
/// when Postgres checks the locked row again.
pub(super) const CAN_ADVANCE: &str = "state = 'active'
    AND (awaited_job IS NULL OR (SELECT state FROM jobs WHERE id = awaited_job) = 'succeeded')";

pub(crate) async fn run(workers: Arc<Workers>) {
    workers.repeat("scheduling", TOPIC, || tick(&workers)).await;
}

async fn tick(workers: &Workers) -> Result<Option<Duration>> {
    let mut client = workers.database.client().await?;
    let transaction = client.transaction().await?;
    let select = format!(
        "SELECT *, now() FROM schedules WHERE due_at <= now() AND {CAN_ADVANCE}
        ORDER BY due_at LIMIT $1 FOR UPDATE SKIP LOCKED"
    );
    let due = transaction.query(&select, &[&SCHEDULES_AT_ONCE_MAX]).await?;
    for row in &due {
        advance(&transaction, row).await?;
    }
    let select = format!(
        "SELECT date_part('epoch', due_at - clock_timestamp()) FROM schedules WHERE {CAN_ADVANCE}
        ORDER BY due_at LIMIT 1"
    );
    let earliest = transaction.query_opt(&select, &[]).await?;
    transaction.commit().await?;
    let pause = postgres::pause(earliest.map(|row| row.get(0)));
    Ok(if due.is_empty() && pause == Some(Duration::ZERO) { Some(LOCKED_PAUSE) } else { pause })
}

async fn advance(transaction: &Transaction<'_>, row: &Row) -> Result<()> {
    let name: &str = row.get("deployment");
    let schedule = match store::schedule(row) {
        Ok(schedule) => schedule,
        Err(error) => return postpone(transaction, name, error).await,
    };
    let (due, next) = schedule.due(store::interval(row), row.get("now"));
    let jobs = match enqueue(transaction, name, &schedule, &due).await {
        Err(error) if error.kind == ErrorKind::QueueFull => {
            return postpone(transaction, name, error).await;
        }
        other => other?,
    };
    let added = Vec::from_iter(jobs.iter().filter(|job| job.is_new).map(|job| job.id));
    writers::hold(transaction, &added).await?;
    let (since, until) = (store::interval(row).start, due.first().unwrap_or(&next).start);
    if since < until {
        tracing::warn!(
            "{name} missed the intervals from {since} to {until}; `nilas backfill` runs them"
        );
    }
    let awaited = jobs.last().filter(|_| schedule.catchup == Catchup::Sequential).map(|job| job.id);
    let update = "UPDATE schedules
        SET interval_start = $2, interval_end = $3, due_at = $3, awaited_job = $4, has_run = true
        WHERE deployment = $1";
    transaction.execute(update, &[&name, &next.start, &next.end, &awaited]).await?;
    Ok(())
}

/// Keeps one schedule that cannot advance from holding up the others.
async fn postpone(transaction: &Transaction<'_>, name: &str, error: ApiError) -> Result<()> {
    tracing::warn!("the schedule of {name} waits for a minute: {error}");
    let update = "UPDATE schedules SET due_at = now() + interval '1 minute' WHERE deployment = $1";
    transaction.execute(update, &[&name]).await?;
    Ok(())
}

async fn enqueue(
    transaction: &Transaction<'_>,
    name: &str,
    schedule: &Schedule,
    intervals: &[Interval],
) -> Result<Vec<Enqueued>> {
    let events: Vec<_> = intervals.iter().map(|interval| schedule.event(name, *interval)).collect();
    jobs::enqueue_all(transaction, name, Trigger::Cron, &Vec::from_iter(&events), intervals).await
}
