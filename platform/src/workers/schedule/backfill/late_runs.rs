//! Treats rows that came too late for a scheduled reader like those of a redo: the reader follows, or is marked.
//! Postgres notes each late run in the transaction of its success (`11_late_runs.sql`).

use std::sync::Arc;
use std::time::Duration;

use deadpool_postgres::Transaction;

use super::{followers, readers};
use crate::shared::error::Result;
use crate::shared::postgres::notify;
use crate::workers::schedule::store;
use crate::workers::{Workers, jobs};

const TOPIC: &str = "late runs";
const BUSY_PAUSE: Duration = Duration::from_millis(500);

/// While a worker catches up, its runs are collected for a while, so that its readers do not follow each one.
const WORKERS: &str = "
    SELECT deployment, min(finished_at) > now() - interval '1 minute' AND (
        EXISTS (SELECT FROM jobs WHERE deployment = late.deployment AND state = 'running')
        OR EXISTS (SELECT FROM jobs WHERE deployment = late.deployment AND state = 'waiting' AND run_at <= now())
    ) AS is_busy FROM late_runs AS late GROUP BY deployment";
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
    let pipeline = readers::Pipeline::load(&transaction, name).await?;
    if let Some(row) = transaction.query_opt(TAKE_PASSED, &[&name, &pipeline.readers()]).await? {
        pipeline.plan(&transaction, store::interval(&row), readers::Reason::LateRun).await?;
        notify(&transaction, followers::TOPIC).await?;
        notify(&transaction, jobs::TOPIC).await?;
    }
    Ok(transaction.commit().await?)
}
