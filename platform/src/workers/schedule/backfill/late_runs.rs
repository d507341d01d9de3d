//! Treats rows that came too late for a scheduled reader like those of a redo: the reader follows, or is marked.
//! Postgres notes each late run in the transaction of its success (`note_late_run`).

use std::sync::Arc;
use std::time::Duration;

use deadpool_postgres::Transaction;

use super::{followers, readers};
use crate::shared::error::Result;
use crate::shared::postgres::notify;
use crate::workers::schedule::{store, upstream};
use crate::workers::{Workers, jobs};

const TOPIC: &str = "late runs";
const BUSY_PAUSE: Duration = Duration::from_millis(500);

/// While a worker catches up, its runs are collected for a while, so that its readers do not follow each one.
const WORKERS: &str = "
    SELECT deployment, min(finished_at) > now() - interval '1 minute' AND (
        EXISTS (SELECT FROM jobs WHERE deployment = late.deployment AND state = 'running')
        OR EXISTS (SELECT FROM jobs WHERE deployment = late.deployment AND state = 'waiting' AND run_at <= now())
    ) AS is_busy FROM late_runs AS late GROUP BY deployment";
/// A late run of `$1` also delays the rows of what the worker `$2` upstream was running when its event came. This extends
/// it back to those runs' events, and adds their intervals if they were backfills. The readers of a redo have their steps.
const TRACE_BACK: &str = "
    WITH causes AS (
        SELECT late.ctid AS run, late.finished_at, is_backfill, interval_start,
            coalesce(interval_end, expected_at, created_at) AS due
        FROM late_runs AS late JOIN jobs ON jobs.deployment = $2
            AND first_started_at <= since AND jobs.finished_at BETWEEN since AND since + interval '1 minute'
        WHERE late.deployment = $1 AND until = late.finished_at
            AND trigger <> 'manual' AND (trigger <> 'cron' OR event NOT LIKE '%/redo/%')
    ), backfills AS (
        INSERT INTO late_runs SELECT $1, interval_start, due, finished_at FROM causes WHERE is_backfill
    ) UPDATE late_runs SET since = least(since, earliest - interval '1 microsecond')
    FROM (SELECT run, min(due) AS earliest FROM causes WHERE NOT is_backfill GROUP BY run) AS _ WHERE ctid = run";
/// Removes the late runs of `$1`. Returns the range of those that one of the readers `$2` has passed, or may have.
const TAKE_PASSED: &str = "
    WITH late AS (DELETE FROM late_runs WHERE deployment = $1 RETURNING *)
    SELECT min(since) AS interval_start, max(until) AS interval_end FROM late, schedules AS reader
    WHERE reader.deployment = ANY ($2) AND (least(forgotten_until, reader.interval_start) > since AND forgotten_until IS NOT NULL OR (
        SELECT interval_start < until AND started_at < late.finished_at FROM jobs
        WHERE deployment = reader.deployment AND interval_end > since AND state IN ('running', 'succeeded')
        ORDER BY interval_end, id DESC LIMIT 1
    )) HAVING count(*) > 0";

pub(crate) async fn run(workers: Arc<Workers>) {
    workers.repeat("finding the readers of late runs", TOPIC, || plan_all(&workers)).await;
}

/// A worker that fails does not hold up the others.
async fn plan_all(workers: &Workers) -> Result<Option<Duration>> {
    let mut client = workers.database.client().await?;
    let mut outcome = Ok(None);
    for row in client.query(WORKERS, &[]).await? {
        if row.get("is_busy") {
            outcome = outcome.and(Ok(Some(BUSY_PAUSE)));
        } else if let Err(error) = plan(client.transaction().await?, row.get("deployment")).await {
            outcome = Err(error);
        }
    }
    outcome
}

async fn plan(transaction: Transaction<'_>, name: &str) -> Result<()> {
    for writer in upstream::of(name, &upstream::load(&transaction).await?).into_iter().rev() {
        transaction.execute(TRACE_BACK, &[&name, &writer.name]).await?;
    }
    let pipeline = readers::Pipeline::load(&transaction, name).await?;
    if let Some(row) = transaction.query_opt(TAKE_PASSED, &[&name, &pipeline.readers()]).await? {
        pipeline.plan(&transaction, store::interval(&row), readers::Reason::LateRun).await?;
        notify(&transaction, followers::TOPIC).await?;
        notify(&transaction, jobs::TOPIC).await?;
    }
    Ok(transaction.commit().await?)
}
