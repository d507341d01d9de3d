//! Deletes jobs 30 days after they have finished.

use std::sync::Arc;
use std::time::Duration;

use crate::shared::error::Result;
use crate::shared::postgres;
use crate::workers::Workers;

/// The view `overtaken_jobs` has it too.
const RETENTION_DAYS: i32 = 30;
const JOBS_AT_ONCE_MAX: i64 = 1000;

/// A job that a schedule or subscription waits for stays, so that it can be retried. Schedules note what they can no longer
/// know. The extra hour of sleep lets jobs expire in batches.
const DELETE: &str = "
    WITH deleted AS (
        DELETE FROM jobs WHERE id = ANY (ARRAY(
            SELECT id FROM jobs WHERE finished_at < now() - make_interval(days => $1)
                AND (state = 'succeeded' OR NOT EXISTS (SELECT FROM schedules WHERE awaited_job = jobs.id))
                AND id NOT IN (SELECT blocked_by FROM stopped_subscriptions WHERE blocked_by IS NOT NULL)
                AND NOT (is_withdrawn AND trigger = 'queue' AND state = 'cancelled')
                -- The messages that a deployed worker has set aside stay, and so do the failures that mark it as incomplete.
                AND NOT (state = 'failed' AND trigger = 'queue' AND deployment IN (SELECT name FROM deployments))
                AND NOT EXISTS (SELECT FROM unsettled_failures JOIN deployments ON name = deployment WHERE id = jobs.id)
            ORDER BY finished_at LIMIT $2 FOR UPDATE SKIP LOCKED
        )) RETURNING deployment, interval_end
    ), noted AS (
        UPDATE schedules SET forgotten_until = greatest(forgotten_until, until)
        FROM (SELECT deployment, max(interval_end) AS until FROM deleted GROUP BY deployment) AS latest
        WHERE schedules.deployment = latest.deployment AND until IS NOT NULL
    )
    SELECT (SELECT count(*) FROM deleted),
        date_part('epoch', coalesce(min(finished_at), now()) + make_interval(days => $1, hours => 1) - now())
    FROM jobs WHERE finished_at >= now() - make_interval(days => $1)";

pub(crate) async fn run(workers: Arc<Workers>) {
    workers.repeat("deleting old jobs", "retention", || delete(&workers)).await;
}

async fn delete(workers: &Workers) -> Result<Option<Duration>> {
    let client = workers.database.client().await?;
    let row = client.query_one(DELETE, &[&RETENTION_DAYS, &JOBS_AT_ONCE_MAX]).await?;
    if row.get::<_, i64>(0) == JOBS_AT_ONCE_MAX {
        return Ok(Some(Duration::ZERO));
    }
    Ok(postgres::pause(row.get(1)))
}
