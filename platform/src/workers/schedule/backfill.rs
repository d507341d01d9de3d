//! `POST /v1/deployments/NAME/backfill`: runs the past intervals that have not succeeded.
//! With `redo` it also runs the others again, as after the fix of a bug.

pub(crate) mod followers;
pub(crate) mod late_runs;
pub(crate) mod missed;
mod readers;
mod redo;

use std::sync::Arc;

use axum::Json;
use axum::body::Body;
use axum::extract::{Path, State};
use deadpool_postgres::Transaction;
use http::StatusCode;
use jiff::Timestamp;
use jiff::civil::DateTime;
use nilas_base::HashSet;
use serde::Deserialize;
use serde_json::{Value, json};
use tokio_postgres::Row;

use self::redo::Redo;
use super::{order, store, writers};
use crate::shared::caller::Admin;
use crate::shared::error::{ErrorKind, Result};
use crate::shared::record::Record;
use crate::shared::request;
use crate::shared::schedule::{Interval, Schedule};
use crate::workers::jobs::{Enqueued, runs};
use crate::workers::{Workers, subscribers};

/// In one request. A year has 8,784 hours at most.
const INTERVALS_MAX: usize = 10_000;
const MARK_FORCED: &str =
    "UPDATE jobs SET is_forced = true WHERE id = ANY ($1) AND state = 'waiting'";
/// The intervals of these failed jobs have got new ones.
const SETTLE: &str = "UPDATE jobs SET is_settled = true
    WHERE deployment = $1 AND state = 'failed' AND interval_start >= $2 AND interval_end <= $3";

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Backfill {
    from: String,
    to: String,
    #[serde(default)]
    force: bool,
    #[serde(default)]
    redo: bool,
}

pub(super) async fn post(
    _: Admin,
    State(workers): State<Arc<Workers>>,
    Path(name): Path<String>,
    body: Body,
) -> Result<(StatusCode, Json<Value>)> {
    let backfill: Backfill = request::json(body).await?;
    Ok((StatusCode::ACCEPTED, Json(backfill.start(&workers, &name, None).await?)))
}

/// Marks the new jobs, and those about to be retried. One that the schedule has queued, or waits for, keeps its turn.
async fn yield_to_others(transaction: &Transaction<'_>, jobs: &[Enqueued]) -> Result<()> {
    let ids: Vec<i64> = jobs.iter().map(|job| job.id).collect();
    let mark = "UPDATE jobs SET is_backfill = true
        WHERE id = ANY ($1) AND (created_at = now() OR state IN ('failed', 'cancelled'))
            AND NOT EXISTS (SELECT FROM schedules WHERE awaited_job = jobs.id)";
    transaction.execute(mark, &[&ids]).await?;
    Ok(())
}

impl Backfill {
    /// Queues the intervals, and returns the response. `step` is set if this follows the redo of another worker.
    async fn start(&self, workers: &Workers, name: &str, step: Option<i64>) -> Result<Value> {
        let stored = store::load(workers, name).await?.ok_or_else(|| {
            ErrorKind::NotFound.error(format!(
                "{name:?} is not deployed with a cron trigger; `nilas deployments` lists the triggers"
            ))
        })?;
        let intervals = self.intervals(&store::schedule(&stored)?, stored.get("now"))?;
        let range = Interval { start: intervals[0].start, end: intervals[intervals.len() - 1].end };
        let record = subscribers::store::record(workers, name).await?;
        let again = Redo::of(workers, name, self).await?;
        if !self.force && !self.redo {
            refuse_repeated_rows(workers, &stored, &intervals).await?;
        }
        let mut client = workers.database.client().await?;
        let transaction = client.transaction().await?;
        let jobs = again.enqueue(&transaction, name, &intervals).await?;
        let is_ordered = record.as_ref().is_some_and(Record::overwrites_rows);
        if !is_ordered {
            yield_to_others(&transaction, &jobs).await?;
        }
        let existing: Vec<i64> = jobs.iter().filter(|job| !job.is_new).map(|job| job.id).collect();
        let retried = runs::revive(&transaction, &existing, self.force).await?;
        let ids: Vec<i64> = jobs.iter().map(|job| job.id).collect();
        if self.force {
            transaction.execute(MARK_FORCED, &[&ids]).await?;
        }
        if record.as_ref().is_some_and(|it| order::must_be_newest(it, self.force)) {
            order::require_newest(&transaction, name, &ids, self.redo).await?;
        }
        let queued = if is_ordered { order::sort_waiting(&transaction, name).await? } else { ids };
        writers::hold(&transaction, &queued).await?;
        let (created, skipped) = (jobs.len() - existing.len(), existing.len() as u64 - retried);
        let mut counts = json!({ "created": created, "retried": retried, "skipped": skipped });
        if self.redo {
            transaction.execute(SETTLE, &[&name, &range.start, &range.end]).await?;
            followers::mark_queued(&transaction, name, range, step).await?;
            if step.is_none() {
                let pipeline = readers::Pipeline::load(&transaction, name).await?;
                let readers = pipeline.plan(&transaction, range, readers::Reason::Redo).await?;
                counts["followers"] = readers.followers.into();
                counts["next_commands"] = readers.commands.into();
            }
        }
        transaction.commit().await?;
        // After a restore of Postgres, this tells the operator what to start again.
        let kind = if self.redo { "redo" } else { "backfill" };
        tracing::info!("started a {kind} of {name} from {} to {}", range.start, range.end);
        Ok(counts)
    }

    /// The intervals that start in the range and have ended. There is at least one.
    fn intervals(&self, schedule: &Schedule, now: Timestamp) -> Result<Vec<Interval>> {
        let (from, to) = (parse_time(&self.from, schedule)?, parse_time(&self.to, schedule)?);
        let all = schedule.intervals(schedule.first_from(from));
        let chosen = all.take_while(|interval| interval.start < to && interval.end <= now);
        let intervals: Vec<Interval> = chosen.take(INTERVALS_MAX + 1).collect();
        if intervals.is_empty() {
            return Err(ErrorKind::InvalidInput.error(format!(
                "no interval that has ended starts from {from} to before {to}; the range must \
                 begin before it ends, and cover the start of a past interval"
            )));
        }
        if let Some(Interval { start, .. }) = intervals.get(INTERVALS_MAX) {
            return Err(ErrorKind::InvalidInput.error(format!(
                "the range has more than {INTERVALS_MAX} intervals; split it at {start}"
            )));
        }
        Ok(intervals)
    }
}

/// A time without an offset is in the schedule's zone.
fn parse_time(text: &str, schedule: &Schedule) -> Result<Timestamp> {
    let time = text.parse().or_else(|_| schedule.zone.to_timestamp(text.parse::<DateTime>()?));
    time.ok().filter(|time| *time >= Timestamp::UNIX_EPOCH).ok_or_else(|| {
        ErrorKind::InvalidInput.error(format!(
            "{text:?} is not a time since 1970; write 2026-01-31 or 2026-01-31T12:00:00Z"
        ))
    })
}

/// Idempotency keys protect only the same interval, and only until they expire.
async fn refuse_repeated_rows(
    workers: &Workers,
    stored: &Row,
    intervals: &[Interval],
) -> Result<()> {
    let name: &str = stored.get("deployment");
    let (from, to) = (intervals[0].start, intervals[intervals.len() - 1].end);
    // The schedule's next interval counts as a waiting job. One row beyond the limit must be of another interval.
    let select = "SELECT * FROM (
            (SELECT DISTINCT ON (interval_start, interval_end) interval_start, interval_end, state, first_started_at FROM jobs
            WHERE deployment = $1 AND (state <> 'cancelled' OR generation > 0) ORDER BY interval_start, interval_end, id DESC)
            UNION ALL SELECT interval_start, interval_end, 'waiting', NULL FROM schedules WHERE deployment = $1
        ) AS known WHERE interval_end > $2 AND interval_start < $3 LIMIT $4 + 2";
    let limit = INTERVALS_MAX as i32;
    let jobs = workers.database.client().await?.query(select, &[&name, &from, &to, &limit]).await?;
    let known: HashSet<Interval> = jobs.iter().map(store::interval).collect();
    let wanted: HashSet<Interval> = intervals.iter().copied().collect();
    if let Some(Interval { start, end }) = known.difference(&wanted).next() {
        return Err(ErrorKind::Conflict.error(format!(
            "the interval from {start} to {end} stems from an earlier schedule and overlaps the \
             range, so its rows could be written twice; narrow the range, or use --force"
        )));
    }
    let forgotten_until: Option<Timestamp> = stored.get("forgotten_until");
    let forgotten =
        wanted.difference(&known).map(|it| it.end).filter(|end| Some(*end) <= forgotten_until);
    let retried = jobs.iter().filter(|job| matches!(job.get("state"), "failed" | "cancelled"));
    let earliest = retried.filter_map(|job| job.get("first_started_at")).chain(forgotten).min();
    match earliest {
        Some(since) => runs::require_keys(workers, name, since).await,
        None => Ok(()),
    }
}
