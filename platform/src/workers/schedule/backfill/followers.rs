//! Carries a redo downstream, along the steps that `readers` has stored. A step is ready once those of its writers are
//! gone. It then waits for the worker's subscriptions, queues its intervals again, and is deleted when they have run.
//!
//! A worker that cannot safely run again keeps its step, and shows as incomplete until its operator redoes the range.

use std::sync::Arc;
use std::time::Duration;

use deadpool_postgres::Transaction;
use jiff::Timestamp;
use tokio_postgres::Row;

use super::{Backfill, missed, readers};
use crate::shared::error::{ErrorKind, Result};
use crate::shared::postgres::{notify, pause};
use crate::shared::record::{OutputMode, Record};
use crate::shared::schedule::Interval;
use crate::workers::schedule::store;
use crate::workers::schedule::writers::HAS_INPUT;
use crate::workers::{Workers, jobs, subscribers};

/// Notified when steps are added or given up, and when a worker is deployed.
pub(crate) const TOPIC: &str = "redo";
/// How far the clock that stamps a commit may be ahead of Postgres's.
const CLOCK_SKEW_MAX: Duration = Duration::from_secs(60);

const MARK_READY: &str = "UPDATE redo_steps AS own SET ready_at = clock_timestamp() WHERE ready_at IS NULL
    AND NOT EXISTS (SELECT FROM redo_steps WHERE round = own.round AND deployment = ANY (own.writers))";
/// Before its jobs are queued, a step waits for the runs that may have read the old rows.
const READY: &str = "
    SELECT * FROM redo_steps AS step WHERE ready_at IS NOT NULL AND NOT EXISTS (
        SELECT FROM jobs JOIN deployments ON name = deployment
        WHERE deployment = step.deployment AND interval_end > step.interval_start AND CASE
            WHEN queued_at IS NULL THEN finished_at IS NULL AND first_started_at <= ready_at
            ELSE interval_start < step.interval_end AND (finished_at IS NULL OR state = 'failed' AND NOT is_settled)
        END
    ) ORDER BY id";
/// A tenth of the time since the last progress, so that a redo which waits for days costs little.
const PAUSE: &str = "
    SELECT least(0.2 + date_part('epoch', now() - latest) / 10, 30)::float8
    FROM (SELECT max(greatest(created_at, ready_at, queued_at)) AS latest FROM redo_steps) AS _ WHERE latest IS NOT NULL";
/// The part of the range from `$2` to `$3` that has run, or may have. With `$4` the range has no end.
const HAS_RUN: &str = "
    SELECT min(interval_start), max(interval_end) FROM (
        SELECT interval_start, interval_end FROM jobs
        WHERE deployment = $1 AND generation > 0 AND interval_end > $2 AND (interval_start < $3 OR $4)
        UNION ALL SELECT $2, least(forgotten_until, CASE WHEN NOT $4 THEN $3 END) FROM schedules
        WHERE deployment = $1 AND forgotten_until > $2
    ) AS past";

pub(crate) async fn run(workers: Arc<Workers>) {
    workers.repeat("following a redo", TOPIC, || advance_all(&workers)).await;
}

/// Notes that a redo has made the jobs of `step`, and of the worker's refused steps within the range.
pub(super) async fn mark_queued(
    transaction: &Transaction<'_>,
    name: &str,
    range: Interval,
    step: Option<i64>,
) -> Result<()> {
    let update = "UPDATE redo_steps SET queued_at = now(), refusal = NULL
        WHERE id = $4 OR deployment = $1 AND refusal IS NOT NULL AND interval_start >= $2 AND interval_end <= $3";
    transaction.execute(update, &[&name, &range.start, &range.end, &step]).await?;
    notify(transaction, TOPIC).await
}

/// A step that fails does not hold up the others.
async fn advance_all(workers: &Workers) -> Result<Option<Duration>> {
    let mut outcome = missed::plan_returned(workers).await;
    workers.database.client().await?.execute(MARK_READY, &[]).await?;
    let steps = workers.database.client().await?.query(READY, &[]).await?;
    for step in steps {
        match advance(workers, &step).await {
            Ok(true) => {
                let (id, client) = (step.get::<_, i64>("id"), workers.database.client().await?);
                client.execute("DELETE FROM redo_steps WHERE id = $1", &[&id]).await?;
                notify(&client, TOPIC).await?;
            }
            Ok(false) => {}
            Err(error) => outcome = Err(error),
        }
    }
    outcome?;
    let row = workers.database.client().await?.query_opt(PAUSE, &[]).await?;
    Ok(pause(row.map(|row| row.get(0))))
}

/// Returns whether the step is finished.
async fn advance(workers: &Workers, step: &Row) -> Result<bool> {
    if step.get::<_, Option<Timestamp>>("queued_at").is_some() {
        return Ok(true);
    }
    let (id, name): (i64, &str) = (step.get("id"), step.get("deployment"));
    let Some(record) = subscribers::store::record(workers, name).await? else {
        missed::keep_steps(&workers.database.client().await?, name).await?;
        return Ok(true);
    };
    if !has_received_changes(workers, &record, step).await? {
        return Ok(false);
    }
    let Some(range) = stale_range(workers, &record, step).await? else { return Ok(true) };
    let narrow = "UPDATE redo_steps SET interval_start = $2, interval_end = $3
        WHERE id = $1 AND queued_at IS NULL";
    if workers.database.client().await?.execute(narrow, &[&id, &range.start, &range.end]).await?
        == 0
    {
        return Ok(false);
    }
    let refusal = if readers::can_follow(&record) {
        let (from, to) = (range.start.to_string(), range.end.to_string());
        let backfill = Backfill { from, to, force: false, redo: true };
        match backfill.start(workers, name, Some(id)).await {
            Ok(_) => return Ok(false),
            Err(error) if error.kind == ErrorKind::Unavailable => return Err(error),
            Err(error) => error.message,
        }
    } else {
        format!("run `{}`", readers::command(&record, range))
    };
    let refuse = "UPDATE redo_steps SET refusal = $2
        WHERE id = $1 AND queued_at IS NULL AND refusal IS DISTINCT FROM $2 RETURNING pg_notify('nilas', $3)";
    workers.database.client().await?.execute(refuse, &[&id, &refusal, &jobs::TOPIC]).await?;
    Ok(false)
}

/// Whether the worker has handled the commits, messages and events that its writers had made when the step became ready.
async fn has_received_changes(workers: &Workers, record: &Record, step: &Row) -> Result<bool> {
    let ready_at: Timestamp = step.get("ready_at");
    if !subscribers::has_reached(workers, record, ready_at + CLOCK_SKEW_MAX).await? {
        return Ok(false);
    }
    if step.get::<_, Vec<&str>>("writers").is_empty() {
        return Ok(true);
    }
    let (client, select) = (workers.database.client().await?, format!("SELECT NOT ({HAS_INPUT})"));
    Ok(client.query_one(&select, &[&record.name, &ready_at]).await?.get(0))
}

/// The whole intervals that the worker has to run again, if any.
async fn stale_range(workers: &Workers, record: &Record, step: &Row) -> Result<Option<Interval>> {
    if step.get::<_, Option<Timestamp>>("interval_start").is_none() {
        return Ok(None);
    }
    let Some(stored) = store::load(workers, &record.name).await? else { return Ok(None) };
    let (schedule, Interval { start, end }) = (store::schedule(&stored)?, store::interval(step));
    let (client, is_open) = (workers.database.client().await?, record.overwrites_rows());
    let row = client.query_one(HAS_RUN, &[&record.name, &start, &end, &is_open]).await?;
    let Some(first) = row.get::<_, Option<Timestamp>>(0) else { return Ok(None) };
    let last = schedule.last_ended(row.get(1));
    let only_replaces = record.outputs.values().all(|it| it.mode == OutputMode::Replace);
    if only_replaces && readers::can_follow(record) {
        return Ok(Some(last));
    }
    Ok(Some(Interval { start: schedule.last_ended(first).end.min(last.start), end: last.end }))
}
