//! Decides what becomes of the intervals that a position lacks: they run, or the worker is marked with a command.
//! An interval with an unfinished job needs neither, and a failed job marks its worker by itself.

use std::collections::BTreeSet;

use deadpool_postgres::GenericClient;

use super::queue::{self, Flags, Unfinished};
use super::scheduled::{Holes, INTERVALS_MAX, Scheduled};
use super::{checks, merges, store};
use crate::shared::error::{ErrorKind, Result};
use crate::workers::jobs::TOPIC;

const HAS_JOB: [&str; 3] = ["waiting", "started", "failed"];
/// Whether what the worker `$1` writes comes back to it through other workers.
const IS_IN_CYCLE: &str = "
    WITH RECURSIVE reached (name, outputs, is_start) AS (
        SELECT name, outputs_of(record), true FROM deployments WHERE name = $1
        UNION SELECT next.name, outputs_of(record), false
        FROM reached JOIN deployments AS next ON inputs_of(record) && outputs AND next.name <> reached.name
    ) SELECT EXISTS (SELECT FROM reached WHERE name = $1 AND NOT is_start)";

async fn find(client: &impl GenericClient, worker: &Scheduled, jobs: &Unfinished) -> Result<Holes> {
    let Scheduled { record, position, .. } = worker;
    // Workers in a cycle would make each other run without end.
    let follows = record.can_follow()
        && !position.outdated().is_empty()
        && !client.query_one(IS_IN_CYCLE, &[&record.name]).await?.get::<_, bool>(0);
    let busy = jobs.times(&HAS_JOB);
    let mut holes = worker.holes(&busy, &jobs.times(&["cancelled"]), follows);
    // The intervals that are about to run again may yet write the abandoned keys.
    if position.outdated().intersection(&busy.union(&holes.automatic)).is_empty() {
        holes.outdated_merge = merges::mark(client, worker).await?;
    }
    Ok(holes)
}

/// Queues what runs by itself, and stores the position with a mark for the rest.
pub(super) async fn resolve(
    transaction: &impl GenericClient,
    worker: &mut Scheduled,
) -> Result<()> {
    let name = worker.record.name.clone();
    let jobs = Unfinished::load(transaction, &name).await?;
    let mut holes = find(transaction, worker, &jobs).await?;
    // Otherwise, the end of a waiting job brings the next check.
    if !holes.automatic.is_empty() && jobs.rows(&["waiting"]).count() < INTERVALS_MAX {
        match queue::enqueue(transaction, worker, &jobs, &holes.automatic, Flags::default()).await {
            Ok(queued) => holes.stale.remove(&queued.times),
            Err(error) if error.kind == ErrorKind::QueueFull => {
                checks::request_later(transaction, &name).await?;
            }
            Err(error) => return Err(error),
        }
    }
    let update = "UPDATE schedules SET mark = $2 WHERE deployment = $1 AND mark IS DISTINCT FROM $2
        RETURNING pg_notify('nilas', $3)";
    transaction.execute(update, &[&name, &worker.mark(&holes), &TOPIC]).await?;
    store::save(transaction, &name, &worker.position).await
}

/// Gives up the intervals that mark the worker. Returns whether there were any.
pub(crate) async fn dismiss(transaction: &impl GenericClient, name: &str) -> Result<bool> {
    let Some(mut worker) = store::lock(transaction, name).await? else { return Ok(false) };
    let jobs = Unfinished::load(transaction, name).await?;
    let Holes { missing, stale, inherited, outdated_merge, .. } =
        find(transaction, &worker, &jobs).await?;
    if outdated_merge.is_some() {
        merges::dismiss(transaction, &worker.record).await?;
    }
    let marked = missing.union(&stale).union(&inherited);
    worker.position.give_up(&marked);
    let cancelled = Vec::from_iter(jobs.rows(&["cancelled"]).map(|job| job.get::<_, i64>("id")));
    worker.position.give_up(&jobs.times(&["cancelled"]).minus(&jobs.times(&HAS_JOB)));
    transaction
        .execute("UPDATE jobs SET is_settled = true WHERE id = ANY ($1)", &[&cancelled])
        .await?;
    resolve(transaction, &mut worker).await?;
    Ok(!marked.is_empty() || outdated_merge.is_some())
}

/// Gives up those of the jobs that have failed, with their intervals. Returns their number.
pub(crate) async fn give_up(
    transaction: &impl GenericClient,
    name: &str,
    ids: &[i64],
) -> Result<u64> {
    if let Some(mut worker) = store::lock(transaction, name).await? {
        let jobs = Unfinished::load(transaction, name).await?;
        let chosen: BTreeSet<&i64> = ids.iter().collect();
        let failed = jobs.rows(&["failed"]).filter(|job| chosen.contains(&job.get::<_, i64>("id")));
        worker.position.give_up(&failed.map(store::interval).collect());
        store::save(transaction, name, &worker.position).await?;
    }
    let update = "UPDATE jobs SET state = 'cancelled', is_settled = is_settled OR trigger = 'cron'
        WHERE id = ANY ($1) AND state = 'failed'";
    Ok(transaction.execute(update, &[&ids]).await?)
}
