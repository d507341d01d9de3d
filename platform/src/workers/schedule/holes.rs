//! Decides what becomes of the intervals that a position lacks: they run, or the worker is marked with a command.
//! An interval with an unfinished job needs neither, and a failed job marks its worker by itself.

use std::collections::BTreeSet;

use deadpool_postgres::GenericClient;

use super::queue::{self, Flags, Unfinished};
use super::store::{self, Stored};
use super::{INTERVALS_MAX, checks};
use crate::shared::error::{ErrorKind, Result};
use crate::shared::schedule::{Interval, Ranges};
use crate::workers::jobs::TOPIC;

const HAS_JOB: [&str; 3] = ["waiting", "started", "failed"];
/// Whether what the worker `$1` writes comes back to it through other workers.
const IS_IN_CYCLE: &str = "
    WITH RECURSIVE reached (name, outputs, is_start) AS (
        SELECT name, outputs_of(record), true FROM deployments WHERE name = $1
        UNION SELECT next.name, outputs_of(record), false
        FROM reached JOIN deployments AS next ON inputs_of(record) && outputs AND next.name <> reached.name
    ) SELECT EXISTS (SELECT FROM reached WHERE name = $1 AND NOT is_start)";

/// The times that the position lacks, and that have no job.
struct Holes {
    /// These run by themselves.
    automatic: Ranges,
    missing: Ranges,
    stale: Ranges,
}

impl Holes {
    async fn find(
        client: &impl GenericClient,
        stored: &Stored,
        jobs: &Unfinished,
    ) -> Result<Holes> {
        let Stored { record, position, .. } = stored;
        let open = if record.writes_tables() {
            Ranges::all().minus(&jobs.times(&HAS_JOB))
        } else {
            Ranges::default()
        };
        let outdated = position.outdated().intersection(&open);
        let mut automatic = position.owed.intersection(&open);
        if !record.can_repeat() {
            automatic.remove(&outdated);
        }
        // Workers in a cycle would make each other run without end.
        if record.can_follow()
            && !outdated.is_empty()
            && !client.query_one(IS_IN_CYCLE, &[&record.name]).await?.get::<_, bool>(0)
        {
            automatic.add(&outdated);
        }
        automatic.remove(&jobs.times(&["cancelled"]));
        let missing = if record.keeps_intervals() { position.missing() } else { Ranges::default() };
        let missing = missing.intersection(&open).minus(&automatic);
        Ok(Holes { missing, stale: outdated.minus(&automatic), automatic })
    }
}

/// Queues what runs by itself, and stores the position with a mark for the rest.
pub(super) async fn resolve(transaction: &impl GenericClient, stored: &mut Stored) -> Result<()> {
    let name = stored.record.name.clone();
    let jobs = Unfinished::load(transaction, &name).await?;
    let mut holes = Holes::find(transaction, stored, &jobs).await?;
    // Otherwise, the end of a waiting job brings the next check.
    if !holes.automatic.is_empty() && jobs.rows(&["waiting"]).count() < INTERVALS_MAX {
        match queue::enqueue(transaction, stored, &jobs, &holes.automatic, Flags::default()).await {
            Ok(queued) => holes.stale.remove(&queued.times),
            Err(error) if error.kind == ErrorKind::QueueFull => {
                checks::request_later(transaction, &name).await?;
            }
            Err(error) => return Err(error),
        }
    }
    let mut causes = Vec::from_iter(stored.position.trouble.clone());
    if let Some(Interval { start, end }) = first_range(stored, &holes.missing) {
        causes.push(format!(
            "its tables lack intervals from {start} on; run `nilas backfill {name} --from {start} \
             --to {end}`, or do without them with `nilas skip {name}`"
        ));
    }
    if let Some(command) = redo_command(stored, &holes.stale) {
        causes.push(format!(
            "intervals are stale, because a table has changed since they ran; run `{command}`, or \
             keep their rows with `nilas skip {name}`"
        ));
    }
    let mark = (!causes.is_empty()).then(|| causes.join(". Also, "));
    let update = "UPDATE schedules SET mark = $2 WHERE deployment = $1 AND mark IS DISTINCT FROM $2
        RETURNING pg_notify('nilas', $3)";
    transaction.execute(update, &[&name, &mark, &TOPIC]).await?;
    store::save(transaction, &name, &stored.position).await
}

/// As much of `times` as one backfill can run, without reaching times that nobody has asked for.
fn first_range(stored: &Stored, times: &Ranges) -> Option<Interval> {
    let around = stored.position.known().iter().find(|it| times.overlaps(*it))?;
    let span = times.intersection(&around.into()).span()?;
    let last = stored.schedule.cut(&span.into()).take(INTERVALS_MAX).last()?;
    Some(Interval { start: span.start, end: last.end })
}

pub(super) fn redo_command(stored: &Stored, times: &Ranges) -> Option<String> {
    let (record, Interval { start, end }) = (&stored.record, first_range(stored, times)?);
    let mut command = format!("nilas backfill {} --from {start} --to {end} --redo", record.name);
    if record.adds_rows() {
        command += "  # first delete its rows of that range, and add --force";
    } else if record.may_count_twice() {
        command += "  # first undo what those intervals added or sent, and add --force";
    } else if !record.outputs.is_empty() {
        command += "  # if it keeps a running total, first undo what those intervals added";
    }
    Some(command)
}

/// Gives up the intervals that mark the worker. Returns whether there were any.
pub(crate) async fn dismiss(transaction: &impl GenericClient, name: &str) -> Result<bool> {
    let Some(mut stored) = Stored::lock(transaction, name).await? else { return Ok(false) };
    let jobs = Unfinished::load(transaction, name).await?;
    let Holes { missing, stale, .. } = Holes::find(transaction, &stored, &jobs).await?;
    stored.position.give_up(&missing.union(&stale));
    let cancelled = Vec::from_iter(jobs.rows(&["cancelled"]).map(|job| job.get::<_, i64>("id")));
    stored.position.give_up(&jobs.times(&["cancelled"]).minus(&jobs.times(&HAS_JOB)));
    transaction
        .execute("UPDATE jobs SET is_settled = true WHERE id = ANY ($1)", &[&cancelled])
        .await?;
    resolve(transaction, &mut stored).await?;
    Ok(!missing.is_empty() || !stale.is_empty())
}

/// Gives up those of the jobs that have failed, with their intervals. Returns their number.
pub(crate) async fn give_up(
    transaction: &impl GenericClient,
    name: &str,
    ids: &[i64],
) -> Result<u64> {
    if let Some(mut stored) = Stored::lock(transaction, name).await? {
        let jobs = Unfinished::load(transaction, name).await?;
        let chosen: BTreeSet<&i64> = ids.iter().collect();
        let failed = jobs.rows(&["failed"]).filter(|job| chosen.contains(&job.get::<_, i64>("id")));
        stored.position.give_up(&failed.map(store::interval).collect());
        store::save(transaction, name, &stored.position).await?;
    }
    let update = "UPDATE jobs SET state = 'cancelled', is_settled = is_settled OR trigger = 'cron'
        WHERE id = ANY ($1) AND state = 'failed'";
    Ok(transaction.execute(update, &[&ids]).await?)
}
