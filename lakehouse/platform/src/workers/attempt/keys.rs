//! The idempotency keys of a job. All its attempts use the same ones, so each write takes effect once.
//! An attempt that might not find the keys of an earlier one fails before its program starts. If a position protects
//! its outputs, it runs instead without the right to write to their tables directly.

use jiff::{SignedDuration, Timestamp};

use super::{Attempt, forgotten};
use crate::shared::error::Result;
use crate::shared::harness::Failure;
use crate::shared::record::Record;
use crate::shared::registry::Revision;
use crate::shared::runner::stopped;
use crate::shared::tables::{History, TableName};
use crate::workers::{Workers, queues, subscribers};

/// The SQL condition for jobs whose attempts have all committed a position with their outputs.
pub(crate) const HAS_POSITION: &str =
    "((trigger = 'queue' OR stream IS NOT NULL) AND NOT precedes_positions)";

/// Whether a program may write to its tables itself, and not only through its outputs.
#[derive(Clone, Copy)]
pub(super) enum DirectWrites {
    Allowed,
    /// The keys from this time on may have expired.
    Refused(Timestamp),
}

impl Attempt<'_> {
    /// It leaves out the revision, so that a retry after a deploy repeats no write.
    pub(super) fn key_prefix(&self) -> String {
        format!("{}/{}", self.deployed.record.position_name(), self.identity)
    }

    pub(super) fn all_outputs_key(&self) -> String {
        format!("{}/outputs", self.key_prefix())
    }

    pub(super) fn output_key(&self, output: &str) -> String {
        format!("{}/output/{output}", self.key_prefix())
    }
}

/// Whether the tables and queues that a record writes still have all keys from `since` on.
pub(crate) async fn are_kept_since(
    workers: &Workers,
    record: &Record,
    since: Timestamp,
) -> Result<bool> {
    let retention = SignedDuration::from_hours(24 * i64::from(queues::RETENTION_DAYS));
    if !record.grants.queues.is_empty() && since + retention < Timestamp::now() + record.timeout() {
        return Ok(false);
    }
    Ok(written_histories(workers, record).await?.iter().all(|it| it.honours_keys_since(since)))
}

/// Whether the subscriber's position shows all that a job has written from `since` on, so that its retry needs no keys.
pub(crate) async fn is_position_enough(
    workers: &Workers,
    record: &Record,
    job: i64,
    since: Timestamp,
) -> Result<bool> {
    let select = format!("SELECT FROM jobs WHERE id = $1 AND {HAS_POSITION}");
    let row = workers.database.client().await?.query_opt(&select, &[&job]).await?;
    let tables: Vec<_> = record.written_tables().collect();
    if row.is_none() || !workers.tables.commit_together(&tables).await? {
        return Ok(false);
    }
    let is_output = |table: &TableName| record.outputs.values().any(|it| it.table == *table);
    let writes_elsewhere = |it: &Record| {
        !it.grants.write.is_empty()
            || !it.grants.queues.is_empty()
            || !it.written_tables().all(is_output)
    };
    Ok(!any_record_since(workers, record.position_name(), since, writes_elsewhere).await?
        && subscribers::remembers_all_messages(workers, record).await?)
}

/// Says that work from `since` on cannot safely be repeated. The caller adds what to do.
pub(crate) fn expired_since(since: Timestamp) -> String {
    format!(
        "an earlier attempt may have written rows or messages since {since:.0}, and their \
         idempotency keys may have expired, so the rows could be written twice"
    )
}

pub(crate) fn refusal(job: i64, since: Timestamp) -> String {
    format!(
        "{}; check what it wrote, and then use `nilas retry {job} --force`",
        expired_since(since)
    )
}

/// Fails if this attempt could repeat a write of an earlier one, even of one that a restore of Postgres has erased.
pub(super) async fn check(attempt: &Attempt<'_>) -> Result<DirectWrites, Failure> {
    let checked = attempt.stop.run_until_cancelled(Box::pin(check_earlier_attempts(attempt)));
    checked.await.ok_or_else(stopped)?
}

async fn check_earlier_attempts(attempt: &Attempt<'_>) -> Result<DirectWrites, Failure> {
    let erased = forgotten::mark(attempt, None).await.map_err(Failure::before_start)?;
    let known = if attempt.number > 1 { Some(first_start(attempt).await?) } else { None };
    let Some(since) = erased.into_iter().chain(known).min() else {
        return Ok(DirectWrites::Allowed);
    };
    let (workers, record) = (attempt.workers, &attempt.deployed.record);
    let are_kept = are_kept_since(workers, record, since).await?;
    let lacks_keys = !are_kept || needs_expired_snapshots(attempt, since).await?;
    if lacks_keys && !is_position_enough(workers, record, attempt.run_id, since).await? {
        let context = if erased.is_some() { "Postgres was restored, so " } else { "" };
        return Err(Failure::fatal(format!("{context}{}", refusal(attempt.run_id, since))));
    }
    // Without a known attempt, this would take each run that had finished for one that was overtaken.
    if let Some(since) = known {
        check_not_overtaken(attempt, since).await?;
    }
    check_output_names(attempt).await?;
    Ok(if are_kept { DirectWrites::Allowed } else { DirectWrites::Refused(since) })
}

/// Whether a table may have a commit with one of the job's keys.
pub(crate) async fn has_written(attempt: &Attempt<'_>) -> Result<bool> {
    has_written_since(attempt, first_start(attempt).await?).await
}

pub(crate) async fn has_written_since(attempt: &Attempt<'_>, since: Timestamp) -> Result<bool> {
    let prefix = attempt.key_prefix();
    let histories = written_histories(attempt.workers, &attempt.deployed.record).await?;
    Ok(histories.iter().any(|history| {
        !history.is_complete_since(since) || history.keys().any(|key| key.starts_with(&prefix))
    }))
}

async fn written_histories(workers: &Workers, record: &Record) -> Result<Vec<History>> {
    let mut histories = Vec::new();
    for name in record.written_tables() {
        if let Some(table) = workers.tables.load(name).await? {
            histories.push(History::of(&table)?);
        }
    }
    Ok(histories)
}

/// Other runs continue once a job has failed for good. Its retry would skip a `DELETE` that they have made void.
async fn check_not_overtaken(attempt: &Attempt<'_>, since: Timestamp) -> Result<(), Failure> {
    let record = &attempt.deployed.record;
    if record.concurrency > 1 {
        return Ok(());
    }
    let (own, others) = (attempt.key_prefix(), format!("{}/", record.position_name()));
    let histories = written_histories(attempt.workers, record).await?;
    if !histories.iter().any(|it| it.is_removal_overtaken(&own, &others, since)) {
        return Ok(());
    }
    Err(Failure::fatal(format!(
        "an earlier attempt deleted or changed rows, which this one would not repeat, and other \
         runs have written to the table since; start a new run, or use `nilas retry {} --force`",
        attempt.run_id
    )))
}

/// Keys that have outlived their snapshots cannot be searched by prefix. That matters only if an output may have been
/// renamed, or a `DELETE` overtaken.
async fn needs_expired_snapshots(attempt: &Attempt<'_>, since: Timestamp) -> Result<bool> {
    let record = &attempt.deployed.record;
    let mut histories = written_histories(attempt.workers, record).await?;
    histories.retain(|it| !it.is_complete_since(since));
    if histories.is_empty() {
        return Ok(false);
    }
    let runs_statements_in_order = record.concurrency == 1 && !record.grants.write.is_empty();
    if runs_statements_in_order && histories.iter().any(|it| it.has_expired_removal(since)) {
        return Ok(true);
    }
    let has_other_outputs = |earlier: &Record| {
        let mut outputs = earlier.outputs.iter();
        outputs.any(|(name, old)| record.outputs.get(name).is_none_or(|it| it.table != old.table))
    };
    any_record_since(attempt.workers, record.position_name(), since, has_other_outputs).await
}

/// Whether a record that was deployed at any time from `since` on matches, or is unreadable.
async fn any_record_since(
    workers: &Workers,
    position_name: &str,
    since: Timestamp,
    matches: impl Fn(&Record) -> bool,
) -> Result<bool> {
    let select = "SELECT document FROM revisions WHERE position_name = $1 ORDER BY sequence DESC";
    let client = workers.database.client().await?;
    for row in client.query(select, &[&position_name]).await? {
        let Ok(earlier) = serde_json::from_value::<Revision>(row.get(0)) else { return Ok(true) };
        if matches(&earlier.record) {
            return Ok(true);
        }
        if earlier.created_at < since {
            break;
        }
    }
    Ok(false)
}

/// The start of the job's first attempt, or of the first since a forced retry.
pub(crate) async fn first_start(attempt: &Attempt<'_>) -> Result<Timestamp> {
    let select = "SELECT first_started_at FROM jobs WHERE id = $1";
    let client = attempt.workers.database.client().await?;
    Ok(client.query_one(select, &[&attempt.run_id]).await?.try_get(0)?)
}

/// An output's name is part of its key. So if a table has this job's commit under a name that the record has lost, an
/// output without a commit there may be the same one, renamed.
async fn check_output_names(attempt: &Attempt<'_>) -> Result<(), Failure> {
    let (outputs, prefix) = (&attempt.deployed.record.outputs, attempt.output_key(""));
    for (name, output) in outputs {
        let Some(table) = attempt.workers.tables.load(&output.table).await? else { continue };
        let history = History::of(&table)?;
        let committed: Vec<&str> =
            history.keys().filter_map(|it| it.strip_prefix(&prefix)).collect();
        let is_lost = |old: &&str| outputs.get(*old).is_none_or(|it| it.table != output.table);
        if !committed.contains(&name.as_str())
            && let Some(old) = committed.into_iter().find(is_lost)
        {
            return Err(Failure::fatal(format!(
                "an earlier attempt committed the output {old} to {}, and the output {name} could \
                 repeat its rows; deploy a record with [output.{old}], and retry this run",
                output.table
            )));
        }
    }
    Ok(())
}
