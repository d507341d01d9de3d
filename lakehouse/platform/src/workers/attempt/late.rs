//! Keeps an event that is retried by hand from overwriting the rows of later ones, in outputs that replace or merge.
//! Such a worker runs one job at a time, so nothing commits between the check and the run.
//!
//! Intervals have their own order (`schedule::queue`), and so have the attempts of a batch (`subscribers::batches`).

use super::Attempt;
use crate::shared::error::{ErrorKind, Result};
use crate::shared::harness::Failure;
use crate::shared::record::Record;
use crate::workers::Workers;

pub(crate) fn refusal(job: i64) -> String {
    format!(
        "later runs may have written newer rows, which run {job} would overwrite; send its event \
         or messages again with current values, or use `nilas retry {job} --force`"
    )
}

/// Refuses to retry jobs that later ones have passed.
pub(crate) async fn require_newest(workers: &Workers, record: &Record, jobs: &[i64]) -> Result<()> {
    match first_overtaken(workers, record, jobs, "NOT stops_queue AND NOT is_split").await? {
        Some(job) => Err(ErrorKind::Conflict.error(refusal(job))),
        None => Ok(()),
    }
}

/// Fails a retry that was passed while it waited.
pub(super) async fn check(attempt: &Attempt<'_>) -> Result<(), Failure> {
    let (workers, record) = (attempt.workers, &attempt.deployed.record);
    let condition = "is_retried AND NOT is_forced AND trigger <> 'queue'";
    match first_overtaken(workers, record, &[attempt.run_id], condition).await? {
        Some(job) => Err(Failure::fatal(refusal(job))),
        None => Ok(()),
    }
}

async fn first_overtaken(
    workers: &Workers,
    record: &Record,
    jobs: &[i64],
    condition: &'static str,
) -> Result<Option<i64>> {
    if !record.overwrites_rows() {
        return Ok(None);
    }
    let select = format!(
        "SELECT id FROM jobs JOIN overtaken_jobs USING (id) WHERE id = ANY ($1) AND {condition} ORDER BY id LIMIT 1"
    );
    let client = workers.database.client().await?;
    let row = client.query_opt(&select, &[&jobs]).await?;
    Ok(row.map(|row| row.get(0)))
}
