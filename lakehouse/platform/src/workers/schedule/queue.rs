//! Gives past intervals their jobs, for a backfill or because the position lacks them.
//! An interval that runs again gets a new job with another event ID, and so with other idempotency keys.

use deadpool_postgres::GenericClient;
use tokio_postgres::Row;

use super::intervals::Interval;
use super::ranges::Ranges;
use super::scheduled::{INTERVALS_MAX, Scheduled};
use super::store;
use crate::shared::error::Result;
use crate::workers::jobs::{self, Enqueued, Trigger, runs};

/// In the ID of an event that is not the first of its interval.
pub(super) const REDO: &str = "/redo/";
/// At the end of such an ID if the tables lack the interval, so that the job must not run once they have it.
pub(super) const REFILL: &str = "/refill";
/// The runs of a worker that overwrites rows go oldest first. One that has started, or is delayed, keeps its turn.
const SORT: &str = "UPDATE jobs SET run_at = now() - place * interval '1 microsecond' FROM (
        SELECT id, row_number() OVER (ORDER BY interval_end DESC) AS place FROM jobs
        WHERE deployment = $1 AND state = 'waiting' AND trigger = 'cron' AND precedence = 0 AND run_at <= now()
    ) AS sorted WHERE jobs.id = sorted.id";
/// Other backfills give way to the schedule, unless that waits for them.
const FLAG: &str = "UPDATE jobs SET is_forced = $2,
    is_backfill = $3 AND NOT EXISTS (SELECT FROM schedules WHERE awaited_job = jobs.id) WHERE id = ANY ($1)";

/// A worker's intervals whose jobs have not succeeded, newest first.
pub(super) struct Unfinished(Vec<Row>);

/// The flags of a backfill.
#[derive(Clone, Copy, Default)]
pub(super) struct Flags {
    pub redo: bool,
    pub force: bool,
}

pub(super) struct Queued {
    pub times: Ranges,
    pub created: usize,
    pub retried: usize,
}

impl Unfinished {
    pub(crate) async fn load(client: &impl GenericClient, name: &str) -> Result<Unfinished> {
        let select = "SELECT id, interval_start, interval_end, first_started_at, CASE
                WHEN finished_at IS NULL THEN CASE precedence WHEN 0 THEN 'waiting' ELSE 'started' END
                WHEN is_settled THEN 'settled' ELSE state
            END AS kind FROM jobs
            WHERE deployment = $1 AND interval_end IS NOT NULL AND state <> 'succeeded' ORDER BY id DESC";
        Ok(Unfinished(client.query(select, &[&name]).await?))
    }

    pub(crate) fn rows(&self, kinds: &[&str]) -> impl Iterator<Item = &Row> {
        self.0.iter().filter(|job| kinds.contains(&job.get("kind")))
    }

    pub(crate) fn times(&self, kinds: &[&str]) -> Ranges {
        self.rows(kinds).map(store::interval).collect()
    }
}

/// Runs the times that have no unfinished job. Those beyond the limit stay owed, so that a later check runs them.
pub(super) async fn enqueue(
    transaction: &impl GenericClient,
    worker: &mut Scheduled,
    unfinished: &Unfinished,
    times: &Ranges,
    flags: Flags,
) -> Result<Queued> {
    let (past, started) = (worker.position.past(), unfinished.times(&["started"]));
    let mut times = times.minus(&started).minus(&unfinished.times(&["waiting"]));
    let repeated = past.union(&started);
    if worker.record.can_repeat() {
        let later = worker.later(&times, &repeated, flags.force);
        times.add(&later.minus(&unfinished.times(&["waiting"])));
    }
    worker.position.order(&times);
    let (mut left, mut revived, mut superseded) = (times.clone(), Vec::new(), Vec::new());
    for job in unfinished.rows(&["failed", "cancelled", "settled"]) {
        let (id, interval): (i64, _) = (job.get("id"), store::interval(job));
        // A retry has the keys of what the job has written. A redo that replaces its rows needs none of them.
        let is_awaited = worker.awaited_job == Some(id);
        let needs_keys = !flags.redo || worker.record.adds_rows() || is_awaited;
        if needs_keys && left.contains(interval) && !repeated.overlaps(interval) {
            left.remove(&interval.into());
            revived.push(id);
        } else if times.overlaps(interval) {
            superseded.push(id);
        }
    }
    let intervals = Vec::from_iter(worker.schedule.cut(&left).take(INTERVALS_MAX));
    let mut ids = add_jobs(transaction, worker, &intervals, &repeated, flags).await?;
    let queued = Queued { times, created: ids.len(), retried: revived.len() };
    runs::revive(transaction, &revived, flags.force).await?;
    transaction
        .execute("UPDATE jobs SET is_settled = true WHERE id = ANY ($1)", &[&superseded])
        .await?;
    ids.extend(revived);
    let is_ordered = worker.record.overwrites_rows();
    transaction.execute(FLAG, &[&ids, &flags.force, &!is_ordered]).await?;
    if is_ordered {
        transaction.execute(SORT, &[&worker.record.name]).await?;
    }
    Ok(queued)
}

/// An interval keeps the ID of its tick if no job has that, so that the keys of a forgotten run still count.
async fn add_jobs(
    transaction: &impl GenericClient,
    worker: &Scheduled,
    intervals: &[Interval],
    repeated: &Ranges,
    flags: Flags,
) -> Result<Vec<i64>> {
    let (name, round) = (&worker.record.name, uuid::Uuid::new_v4());
    let (mut ids, mut left) = (Vec::new(), intervals.to_vec());
    for is_taken in [false, true] {
        let event = |interval: &Interval| {
            let mut event = worker.schedule.event(name, *interval);
            let has_ticked = interval.start < worker.next.start;
            if repeated.overlaps(*interval) {
                event.id += &format!("{REDO}{round}");
            } else if is_taken || (flags.redo && has_ticked) {
                event.id += &format!("{REDO}{round}{REFILL}");
            }
            event
        };
        let events = Vec::from_iter(left.iter().map(event));
        let jobs: Vec<Enqueued> =
            jobs::enqueue_all(transaction, name, Trigger::Cron, &Vec::from_iter(&events), &left)
                .await?;
        ids.extend(jobs.iter().filter(|job| job.is_new).map(|job| job.id));
        left = left.iter().zip(jobs).filter(|it| !it.1.is_new).map(|it| *it.0).collect();
    }
    Ok(ids)
}
