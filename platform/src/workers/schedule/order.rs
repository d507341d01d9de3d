//! Keeps an old interval from overwriting the rows of a newer one, in outputs that replace or merge.
//! Such a worker runs one job at a time, so nothing commits between the check and the run.

use deadpool_postgres::GenericClient;
use jiff::Timestamp;

use crate::shared::error::{ErrorKind, Result};
use crate::shared::harness::Failure;
use crate::shared::record::{OutputMode, Record};
use crate::workers::attempt::Attempt;

/// Whether an interval that ends after $2 has run, or may have, and will not run again. $3 is the end of the intervals
/// that run now, and $4 says that those do so even if they have run before.
const IS_OVERTAKEN: &str = "
    WITH later AS (SELECT interval_end, state, generation FROM jobs WHERE deployment = $1 AND interval_end > $2)
    SELECT EXISTS (
        SELECT 1 FROM later GROUP BY interval_end
        HAVING bool_or(state IN ('succeeded', 'running')) AND NOT bool_or(state = 'waiting' AND generation = 0)
    ) OR EXISTS (
        SELECT FROM schedules WHERE deployment = $1 AND least(forgotten_until, interval_start) > CASE WHEN $4 THEN $3 ELSE $2 END
            AND forgotten_until IS NOT NULL AND NOT EXISTS (SELECT FROM later WHERE interval_end > $3)
    )";

pub(super) fn has_mode(record: &Record, mode: OutputMode) -> bool {
    record.outputs.values().any(|output| output.mode == mode)
}

/// A merge can be forced, since its intervals may have no key in common.
pub(super) fn must_be_newest(record: &Record, is_forced: bool) -> bool {
    has_mode(record, OutputMode::Replace) || (!is_forced && has_mode(record, OutputMode::Merge))
}

/// Refuses to run the unfinished ones of `jobs` after a later interval.
pub(super) async fn require_newest(
    client: &impl GenericClient,
    name: &str,
    jobs: &[i64],
    is_redo: bool,
) -> Result<()> {
    let select = "SELECT min(interval_start), min(interval_end), max(interval_end) FROM jobs
        WHERE id = ANY ($1) AND finished_at IS NULL";
    let range = client.query_one(select, &[&jobs]).await?;
    let Some(start) = range.get::<_, Option<Timestamp>>(0) else { return Ok(()) };
    let (end, last_end): (Timestamp, Timestamp) = (range.get(1), range.get(2));
    let row = client.query_one(IS_OVERTAKEN, &[&name, &end, &last_end, &is_redo]).await?;
    if !row.get::<_, bool>(0) {
        return Ok(());
    }
    Err(ErrorKind::Conflict.error(format!(
        "an interval after {end} has run, and older rows would overwrite its rows; run them all \
         in order with `nilas backfill {name} --from {start} --to {:.0} --redo`, or use --force \
         for a merge whose intervals share no key",
        Timestamp::now()
    )))
}

/// Makes the waiting intervals run oldest first, whenever their jobs were made, and returns those jobs.
/// One that has started keeps its turn.
pub(super) async fn sort_waiting(client: &impl GenericClient, name: &str) -> Result<Vec<i64>> {
    let update = "UPDATE jobs SET run_at = now() - place * interval '1 microsecond' FROM (
            SELECT id, row_number() OVER (ORDER BY interval_end DESC) AS place FROM jobs
            WHERE deployment = $1 AND state = 'waiting' AND trigger = 'cron' AND precedence = 0
        ) AS sorted WHERE jobs.id = sorted.id RETURNING jobs.id";
    Ok(client.query(update, &[&name]).await?.iter().map(|row| row.get(0)).collect())
}

/// Fails an attempt that would overwrite what a later interval has written.
pub(crate) async fn check(attempt: &Attempt<'_>) -> Result<(), Failure> {
    match require_newest_job(attempt).await {
        Err(error) if error.kind == ErrorKind::Conflict => Err(Failure::fatal(error.message)),
        checked => checked.map_err(Failure::from),
    }
}

async fn require_newest_job(attempt: &Attempt<'_>) -> Result<()> {
    let record = &attempt.deployed.record;
    if !record.overwrites_rows() {
        return Ok(());
    }
    let select = "SELECT is_forced FROM jobs WHERE id = $1 AND interval_end IS NOT NULL";
    let client = attempt.workers.database.client().await?;
    let row = client.query_opt(select, &[&attempt.run_id]).await?;
    if row.is_some_and(|row| must_be_newest(record, row.get(0))) {
        require_newest(&client, &record.name, &[attempt.run_id], false).await?;
    }
    Ok(())
}
