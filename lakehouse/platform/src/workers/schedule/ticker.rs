//! Makes the jobs of intervals that have ended by the database's clock. A schedule advances in the transaction that adds
//! its jobs, so any number of processes can do this, and stop at any time.

use std::sync::Arc;
use std::time::Duration;

use deadpool_postgres::Transaction;
use tokio_postgres::Row;
use tokio_postgres::types::Json;

use super::intervals::Interval;
use super::ranges::Ranges;
use super::scheduled::Scheduled;
use super::store::{self, LOCK, SELECT};
use super::{TOPIC, checks};
use crate::shared::error::{ApiError, ErrorKind, Result};
use crate::shared::mutation::{Mutation, is_planted};
use crate::shared::postgres;
use crate::shared::schedule::Catchup;
use crate::workers::Workers;
use crate::workers::jobs::{self, Trigger};

const SCHEDULES_AT_ONCE_MAX: i64 = 50;
/// When to look again at a schedule that another process has locked.
const LOCKED_PAUSE: Duration = Duration::from_millis(50);
/// It asks for success, not for the absence of anything else: a job that another process has just added is not visible
/// when Postgres checks the locked row again.
const CAN_ADVANCE: &str = "state = 'active'
    AND (awaited_job IS NULL OR (SELECT state FROM jobs WHERE id = awaited_job) = 'succeeded')";
/// A reader that cannot run again would be marked at every tick if it started together with its writers.
const DELAY: &str = "UPDATE jobs
    SET run_at = greatest(run_at, interval_end + least((interval_end - interval_start) / 2, '1 minute'))
    WHERE id = ANY ($1)";

pub(crate) async fn run(workers: Arc<Workers>) {
    workers.repeat("scheduling", TOPIC, || tick(&workers)).await;
}

async fn tick(workers: &Workers) -> Result<Option<Duration>> {
    let mut client = workers.database.client().await?;
    let transaction = client.transaction().await?;
    let select = format!(
        "{SELECT} WHERE due_at <= now() AND {CAN_ADVANCE} ORDER BY due_at LIMIT $1 {LOCK} SKIP LOCKED"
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
    let mut worker = match store::parse(row) {
        Ok(worker) => worker,
        Err(error) => return postpone(transaction, name, error).await,
    };
    let schedule = worker.catching_up();
    let Scheduled { record, position, .. } = &mut worker;
    let (due, next) = schedule.due(store::interval(row), row.get("now"));
    let skipped = Ranges::between(store::interval(row).start, due.first().unwrap_or(&next).start);
    // A backfill may be ahead. A sequential schedule finds its job by the event, and waits for it.
    let is_sequential = schedule.catchup == Catchup::Sequential;
    let taken = if is_sequential { position.past() } else { position.past().union(&position.owed) };
    let lacking = |it: Interval| Vec::from_iter(Ranges::from(it).minus(&taken).iter());
    let due: Vec<Interval> = due.into_iter().flat_map(lacking).collect();
    let events = Vec::from_iter(due.iter().map(|interval| schedule.event(name, *interval)));
    let events = Vec::from_iter(&events);
    let jobs = match jobs::enqueue_all(transaction, name, Trigger::Cron, &events, &due).await {
        Err(error) if error.kind == ErrorKind::QueueFull => {
            return postpone(transaction, name, error).await;
        }
        other => other?,
    };
    let added = Vec::from_iter(jobs.iter().filter(|job| job.is_new).map(|job| job.id));
    if record.followed_tables().next().is_some() && !record.can_follow() {
        transaction.execute(DELAY, &[&added]).await?;
    }
    position.order(&due.into_iter().collect());
    if let Some(Interval { start, end }) =
        skipped.span().filter(|_| !is_planted(Mutation::HoleForgotten))
    {
        tracing::warn!(
            "{name} missed the intervals from {start} to {end}; `nilas backfill` runs them"
        );
        position.wanted.add(&skipped);
    }
    if !skipped.is_empty() || added.len() < jobs.len() {
        checks::request(transaction, name).await?;
    }
    let awaited = jobs.last().filter(|_| is_sequential).map(|job| job.id);
    let update = "UPDATE schedules
        SET interval_start = $2, interval_end = $3, due_at = $3, awaited_job = $4, has_run = true, position = $5
        WHERE deployment = $1";
    transaction
        .execute(update, &[&name, &next.start, &next.end, &awaited, &Json(&*position)])
        .await?;
    Ok(())
}

/// Keeps one schedule that cannot advance from holding up the others.
async fn postpone(transaction: &Transaction<'_>, name: &str, error: ApiError) -> Result<()> {
    tracing::warn!("the schedule of {name} waits for a minute: {error}");
    let update = "UPDATE schedules SET due_at = now() + interval '1 minute' WHERE deployment = $1";
    transaction.execute(update, &[&name]).await?;
    Ok(())
}
