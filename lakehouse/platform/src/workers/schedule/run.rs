//! Moves the position at the start and at the end of an interval's attempt.
//! The start catches up with the tables and clears the interval's staleness. The end notes that the interval is covered.

use std::collections::BTreeMap;

use serde::Deserialize;

use super::intervals::Interval;
use super::queue::{REDO, REFILL};
use super::ranges::Ranges;
use super::scheduled::Scheduled;
use super::store;
use super::{checks, merges, tables};
use crate::shared::error::{ApiError, Result};
use crate::shared::harness::{CoveredIntervals, Failure, MergedKeys};
use crate::shared::logs::Kind;
use crate::shared::runner::stopped;
use crate::shared::tables::TableName;
use crate::workers::attempt::{Attempt, keys};

#[derive(Deserialize)]
struct Event {
    id: String,
    #[serde(rename = "type")]
    kind: String,
}

struct Run<'a> {
    attempt: &'a Attempt<'a>,
    interval: Interval,
    /// Whether the job is meant to run although its interval is covered.
    is_repeat: bool,
    is_forced: bool,
}

#[derive(Default)]
struct Begun {
    /// What the commit adds to each table's property.
    intervals: BTreeMap<TableName, CoveredIntervals>,
    /// Whether the tables have the interval already.
    is_done: bool,
    /// Whether an earlier attempt may have committed.
    has_written: bool,
    /// Whether the commit of an earlier attempt may still arrive, and take the place of this one's.
    is_pending: bool,
}

/// Executes an attempt that belongs to no subscription.
pub(crate) async fn execute(attempt: &Attempt<'_>) -> Result<(), Failure> {
    let Some(run) = Run::of(attempt).await.map_err(Failure::before_start)? else {
        return attempt.execute_checked().await.map(drop);
    };
    let begun = attempt.stop.run_until_cancelled(Box::pin(run.begin())).await;
    let Begun { intervals, is_done, has_written, is_pending } =
        begun.ok_or_else(stopped)?.map_err(Failure::before_start)?;
    let merged = if is_done {
        attempt
            .log
            .write(Kind::Commit, "nothing is left to do: the tables have this interval")
            .await;
        None
    } else {
        match (Attempt { intervals: Some(&intervals), ..*attempt }).execute_checked().await {
            // The tables keep the rows of the earlier attempt, which may have other keys.
            Ok(_) if has_written => Some(MergedKeys::new()),
            Ok(merged) => Some(merged),
            Err(mut failure) => {
                // The program is not at fault if a table was created again meanwhile.
                failure.is_outage |=
                    failure.message.contains(&Scheduled::property(&attempt.deployed.record));
                if !is_pending && run.cannot_commit_later(&failure) {
                    // If this fails, the interval may only run once more than it needs to.
                    let _ = Box::pin(run.end_pending()).await;
                }
                return Err(failure);
            }
        }
    };
    let finished = Box::pin(run.finish(&intervals, merged.as_ref())).await;
    finished.map_err(|error| Failure::outage(error.message))
}

impl<'a> Run<'a> {
    async fn of(attempt: &'a Attempt<'a>) -> Result<Option<Run<'a>>> {
        let event = serde_json::from_str::<Event>(attempt.event).ok();
        let Some(Event { id, .. }) = event.filter(|it| it.kind == "nilas.cron") else {
            return Ok(None);
        };
        let select = "SELECT interval_start, interval_end, is_forced FROM jobs WHERE id = $1 AND trigger = 'cron'";
        let row =
            attempt.workers.database.client().await?.query_opt(select, &[&attempt.run_id]).await?;
        let is_repeat = id.contains(REDO) && !id.ends_with(REFILL);
        Ok(row.map(|row| Run {
            attempt,
            interval: store::interval(&row),
            is_repeat,
            is_forced: row.get(2),
        }))
    }

    async fn begin(&self) -> Result<Begun, Failure> {
        let (workers, record) = (self.attempt.workers, &self.attempt.deployed.record);
        let Some(worker) = store::load(workers, &record.name).await? else {
            return Ok(Begun::default());
        };
        let findings = tables::find_all(workers, worker).await?;
        if findings.outputs.is_none() {
            return Err(Failure::retryable(
                "one of the worker's tables does not exist; create it, or deploy the worker again",
            ));
        }
        // A retry skips the writes that are done, so those keep the age of the attempt that made them.
        let may_have_run = self.attempt.has_run || self.is_repeat;
        let has_written = may_have_run && keys::has_written(self.attempt).await?;
        let has_lost_keys = merges::has_lost_keys(self.attempt, &findings.base.position).await?;
        let mut client = workers.database.client().await?;
        let transaction = client.transaction().await.map_err(ApiError::from)?;
        let worker =
            store::lock(&transaction, &record.name).await?.filter(|it| it.record == *record);
        let mut worker = worker.ok_or_else(|| Failure::outage("the worker was deployed again"))?;
        findings.apply(&mut worker);
        merges::begin(&mut worker, self.attempt.identity, self.interval, has_lost_keys);
        let is_done = !self.is_repeat && worker.position.covered.contains(self.interval);
        let is_pending = self.attempt.has_run && worker.position.pending.overlaps(self.interval);
        if !is_done && self.start(&mut worker, has_written || is_pending)? {
            checks::request(&transaction, &record.name).await?;
        }
        store::save(&transaction, &record.name, &worker.position).await?;
        transaction.commit().await.map_err(ApiError::from)?;
        let ranges = worker.position.covered.union(&self.interval.into());
        let intervals = worker.position.table_uuids().into_iter().map(|(name, table_uuid)| {
            let property = Scheduled::property(record);
            (name, CoveredIntervals { property, table_uuid, ranges: ranges.clone().into() })
        });
        Ok(Begun { intervals: intervals.collect(), is_done, has_written, is_pending })
    }

    /// Returns whether later intervals have to get jobs, as after the retry of an old merge.
    fn start(&self, worker: &mut Scheduled, may_keep_old_rows: bool) -> Result<bool, Failure> {
        let is_doubled = !self.is_repeat && worker.position.covered.overlaps(self.interval);
        if is_doubled && worker.record.adds_rows() && !self.is_forced {
            return Err(Failure::fatal(
                "a part of this interval has run under another schedule; give this run up, and \
                 run the rest with `nilas backfill`",
            ));
        }
        let own = Ranges::from(self.interval);
        let later = worker.later(&own, &worker.position.past(), self.is_forced);
        let added = later.minus(&own).minus(&worker.position.owed);
        worker.position.order(&own.union(&later));
        worker.position.pending.add(&own);
        if !may_keep_old_rows {
            worker.position.stale.remove(&worker.replaced_by(self.interval));
        }
        Ok(!added.is_empty())
    }

    /// A program that writes by itself may have failed because a write got no response.
    fn cannot_commit_later(&self, failure: &Failure) -> bool {
        let writes_itself = !self.attempt.deployed.record.grants.write.is_empty();
        failure.is_before_start || (failure.is_before_commit && !writes_itself)
    }

    /// Lets the retry clear the interval's staleness, unless it has begun already.
    async fn end_pending(&self) -> Result<()> {
        let Attempt { workers, deployed, run_id, number, .. } = self.attempt;
        let mut client = workers.database.client().await?;
        let transaction = client.transaction().await?;
        let worker = store::lock(&transaction, &deployed.record.name).await?;
        let select = "SELECT FROM jobs WHERE id = $1 AND generation = $2";
        let is_latest = transaction.query_opt(select, &[run_id, number]).await?.is_some();
        if let Some(mut worker) = worker.filter(|_| is_latest) {
            worker.position.pending.remove(&self.interval.into());
            store::save(&transaction, &deployed.record.name, &worker.position).await?;
        }
        Ok(transaction.commit().await?)
    }

    /// The worker may have been undeployed by now, and the position must still learn of the run.
    async fn finish(
        &self,
        intervals: &BTreeMap<TableName, CoveredIntervals>,
        merged: Option<&MergedKeys>,
    ) -> Result<()> {
        let (workers, name) = (self.attempt.workers, &self.attempt.deployed.record.name);
        // Noting the commit lets a check see if it is rolled back. Without that, a later check notes it.
        let findings = match store::load(workers, name).await? {
            Some(worker) => tables::find_outputs(workers, worker).await.ok(),
            None => None,
        };
        let mut client = workers.database.client().await?;
        let transaction = client.transaction().await?;
        let lock = "SELECT deployment, position FROM schedules
            WHERE deployment = (SELECT deployment FROM jobs WHERE id = $1) FOR NO KEY UPDATE";
        let Some(row) = transaction.query_opt(lock, &[&self.attempt.run_id]).await? else {
            return Ok(());
        };
        let (mut position, own) = (store::position(&row)?, Ranges::from(self.interval));
        let record = &self.attempt.deployed.record;
        merges::finish(&transaction, record, &mut position, self.interval, merged).await?;
        let uuids = position.table_uuids();
        if intervals.is_empty() || uuids.values().eq(intervals.values().map(|it| &it.table_uuid)) {
            position.cover(&own);
        } else {
            // The tables have changed during the run, so only their properties can say whether they have its rows.
            position.owed.remove(&own);
            position.stale.add(&own);
        }
        if let Some(mut worker) = store::lock(&transaction, name).await? {
            worker.position = position;
            worker.position.owed.remove(&worker.replaced_by(self.interval));
            if let Some(findings) = findings {
                findings.apply(&mut worker);
            }
            position = worker.position;
        }
        store::save(&transaction, row.get(0), &position).await?;
        Ok(transaction.commit().await?)
    }
}
