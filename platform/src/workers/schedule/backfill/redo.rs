//! Chooses the job for each interval of a backfill. An interval that runs again gets a new job with another event ID,
//! and so with other idempotency keys. From then on, the newest job stands for the interval.

use deadpool_postgres::Transaction;
use jiff::Timestamp;
use nilas_base::{HashMap, HashSet};
use serde::Deserialize;
use tokio_postgres::Row;

use super::{Backfill, readers};
use crate::shared::error::{ErrorKind, Result};
use crate::shared::record::{OutputMode, Record};
use crate::shared::registry;
use crate::shared::schedule::Interval;
use crate::workers::Workers;
use crate::workers::jobs::{self, Enqueued};
use crate::workers::schedule::store;

/// Which intervals run again.
pub(super) enum Redo {
    None,
    /// All that have ended. Their rows replace the earlier ones.
    All,
    /// Those that succeeded. The user has removed their rows.
    Succeeded,
    /// Those that succeeded, and whose tables have been created again since.
    Lost(Commits),
}

/// All commits that a worker's tables have ever had.
#[derive(Default)]
pub(super) struct Commits {
    first_ms: Option<i64>,
    /// Of the jobs that made them.
    identities: HashSet<String>,
}

#[derive(Deserialize)]
#[serde(rename_all = "kebab-case")]
struct Metadata {
    last_sequence_number: usize,
    #[serde(default)]
    snapshots: Vec<Snapshot>,
}

#[derive(Deserialize)]
#[serde(rename_all = "kebab-case")]
struct Snapshot {
    timestamp_ms: i64,
    summary: Summary,
}

#[derive(Deserialize)]
struct Summary {
    #[serde(rename = "nilas.idempotency-key", default)]
    key: String,
}

impl Redo {
    pub(super) async fn of(workers: &Workers, name: &str, backfill: &Backfill) -> Result<Self> {
        if !backfill.redo && !backfill.force {
            return Ok(Self::None);
        }
        let record = registry::live(&workers.database.client().await?, name).await?.record;
        if !backfill.redo {
            return Ok(Commits::of(workers, &record).await?.map_or(Self::None, Self::Lost));
        }
        let appending = record.outputs.values().find(|output| output.mode == OutputMode::Append);
        match appending.map(|output| &output.table).or(record.grants.write.first()) {
            None if !backfill.force && readers::may_count_twice(&record) => {
                Err(ErrorKind::Conflict.error(format!(
                    "{name} reads its own output or uses queues, so the intervals could count \
                     twice; undo what they added or sent, and add --force"
                )))
            }
            None => Ok(Self::All),
            Some(_) if backfill.force => Ok(Self::Succeeded),
            Some(table) => Err(ErrorKind::Conflict.error(format!(
                "{name} could add the intervals' rows to {table} a second time; deploy it with \
                 outputs of the mode replace_interval or merge, or delete those rows and add --force"
            ))),
        }
    }

    /// Whether an interval needs a job with new keys, given its newest job and the schedule's row.
    fn applies(&self, interval: Interval, job: Option<&Row>, stored: &Row) -> bool {
        let Some(job) = job else {
            // Its job may have been deleted, unless the schedule has yet to reach it.
            let is_past = interval.start < store::interval(stored).start;
            return is_past && matches!(self, Self::All | Self::Succeeded);
        };
        match (self, job.get::<_, &str>("state")) {
            (Self::All | Self::Succeeded, "succeeded") => true,
            (Self::Lost(commits), "succeeded") => commits.lack(job),
            // A sequential schedule waits for that very job.
            (Self::All, "failed" | "cancelled") => {
                stored.get::<_, Option<i64>>("awaited_job") != Some(job.get("id"))
            }
            _ => false,
        }
    }

    /// Returns a job for each interval: a new one, or the newest that it has.
    pub(super) async fn enqueue(
        &self,
        transaction: &Transaction<'_>,
        name: &str,
        intervals: &[Interval],
    ) -> Result<Vec<Enqueued>> {
        // With this lock, the second of two requests finds the waiting jobs of the first.
        let lock = "SELECT * FROM schedules WHERE deployment = $1 FOR NO KEY UPDATE";
        let stored = transaction.query_one(lock, &[&name]).await?;
        let select = "SELECT DISTINCT ON (interval_start, interval_end)
                interval_start, interval_end, id, identity, state, created_at
            FROM jobs WHERE deployment = $1 AND interval_start = ANY ($2)
                AND (state <> 'cancelled' OR generation > 0)
            ORDER BY interval_start, interval_end, id DESC";
        let starts: Vec<Timestamp> = intervals.iter().map(|interval| interval.start).collect();
        let rows = transaction.query(select, &[&name, &starts]).await?;
        let newest: HashMap<Interval, &Row> =
            rows.iter().map(|it| (store::interval(it), it)).collect();
        let (schedule, round) = (store::schedule(&stored)?, uuid::Uuid::new_v4());
        let (mut found, mut events, mut chosen) = (Vec::new(), Vec::new(), Vec::new());
        for &interval in intervals {
            let (job, mut event) = (newest.get(&interval).copied(), schedule.event(name, interval));
            if self.applies(interval, job, &stored) {
                event.id = format!("{}/redo/{round}", event.id);
            } else if let Some(job) = job {
                found.push(Enqueued { id: job.get("id"), is_new: false });
                continue;
            }
            events.push(event);
            chosen.push(interval);
        }
        let events = Vec::from_iter(&events);
        found.extend(
            jobs::enqueue_all(transaction, name, jobs::Trigger::Cron, &events, &chosen).await?,
        );
        Ok(found)
    }
}

impl Commits {
    /// `None` if the worker writes no table, or snapshots may have expired.
    async fn of(workers: &Workers, record: &Record) -> Result<Option<Self>> {
        let (mut commits, names) = (Self::default(), Vec::from_iter(record.written_tables()));
        for name in &names {
            let table = workers.tables.load(name).await?;
            let metadata =
                table.and_then(|it| serde_json::from_slice::<Metadata>(&it.metadata).ok());
            let Some(metadata) =
                metadata.filter(|it| it.snapshots.len() == it.last_sequence_number)
            else {
                return Ok(None);
            };
            for Snapshot { timestamp_ms, summary } in metadata.snapshots {
                commits.first_ms = Some(commits.first_ms.unwrap_or(i64::MAX).min(timestamp_ms));
                commits.identities.extend(summary.key.split('/').nth(1).map(str::to_owned));
            }
        }
        Ok((!names.is_empty()).then_some(commits))
    }

    /// Whether the tables have nothing from the job, or from before it.
    fn lack(&self, job: &Row) -> bool {
        let created_ms = job.get::<_, Timestamp>("created_at").as_millisecond();
        self.first_ms.is_none_or(|first_ms| first_ms > created_ms)
            && !self.identities.contains(job.get::<_, &str>("identity"))
    }
}
