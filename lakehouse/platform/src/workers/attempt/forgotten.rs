//! Marks the jobs that may have had an attempt which a restore of Postgres has erased.
//!
//! Tables remember such an attempt by its idempotency keys, so the job is checked like a retry (`keys`). The keys of
//! its messages and events were in Postgres, and their receivers may have written rows for them. So the job may send
//! nothing new until its operator forces it.

use deadpool_postgres::GenericClient;
use jiff::Timestamp;

use super::Attempt;
use crate::shared::caller::Caller;
use crate::shared::error::{ErrorKind, Result};
use crate::workers::restores;

/// Any past interval may have been backfilled. A redo that is started later has new keys, and is meant to repeat.
const MARK: &str = "
    WITH matched AS (
        SELECT deployment, until, stream, greatest(since, coalesce($2::timestamptz, interval_end, created_at)) AS began
        FROM jobs JOIN lost_periods USING (deployment) WHERE id = $1 AND CASE
            WHEN stream IS NOT NULL THEN $2 < until AND stream <> ALL (resumed_streams)
            WHEN trigger = 'queue' THEN $2 < until
            ELSE created_at < until OR interval_end < until AND event NOT LIKE '%Z/redo/%'
        END
    ), resumed AS (
        UPDATE lost_periods AS lost SET resumed_streams = array_append(resumed_streams, stream) FROM matched
        WHERE lost.deployment = matched.deployment AND lost.until = matched.until AND stream IS NOT NULL
    ), marked AS (
        UPDATE jobs SET forgotten_since = least(forgotten_since, (SELECT min(began) FROM matched))
        WHERE id = $1 AND EXISTS (SELECT FROM matched) RETURNING forgotten_since
    ) SELECT least(forgotten_since, (TABLE marked)) FROM jobs WHERE id = $1 AND NOT is_forced";

/// Returns the earliest start of an erased attempt, unless the job has had none or is forced.
///
/// A restored database makes other jobs for commits and batches, so their rows do not show their age. They are marked
/// only with `earliest`, the time from which their event can have been running.
pub(crate) async fn mark(
    attempt: &Attempt<'_>,
    earliest: Option<Timestamp>,
) -> Result<Option<Timestamp>> {
    restores::ensure_compared(attempt.workers).await?;
    let client = attempt.workers.database.client().await?;
    let statement = client.prepare_cached(MARK).await?;
    let row = client.query_opt(&statement, &[&attempt.run_id, &earliest]).await?;
    Ok(row.and_then(|row| row.get(0)))
}

/// Refuses a new message or event from a marked job.
pub(crate) async fn check_send(transaction: &impl GenericClient, caller: &Caller) -> Result<()> {
    let Some(run) = &caller.run else { return Ok(()) };
    let select = "SELECT FROM jobs WHERE id = $1 AND forgotten_since IS NOT NULL AND NOT is_forced";
    let select = transaction.prepare_cached(select).await?;
    if transaction.query_opt(&select, &[&run.job]).await?.is_none() {
        return Ok(());
    }
    Err(ErrorKind::Conflict.error(format!(
        "this run may have sent its messages and events before Postgres was restored; send them \
         again with `nilas retry {} --force`, and then check their receivers' tables for duplicates",
        run.job
    )))
}
