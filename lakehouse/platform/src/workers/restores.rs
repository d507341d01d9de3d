//! Notices that Postgres may have gone back in time, and marks the workers that depend on what it has lost.
//!
//! A counter in Postgres rises at each start, and whenever jobs or messages arrive. This process remembers its value,
//! and copies it to the bucket at intervals and at its stop. A database whose counter is behind either was restored. No sender waits
//! for the counter, so it misses a loss that no count has followed. Two signs do not depend on the time: a loaded dump
//! has other OIDs, and a promoted server has another timeline. A disk snapshot has neither. The registry recognises a
//! new database.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use deadpool_postgres::GenericClient;
use jiff::Timestamp;
use serde::{Deserialize, Serialize};
use tokio::sync::{Notify, watch};
use tokio::time::{sleep, timeout};

use crate::shared::document::{Document, Format};
use crate::shared::error::Result;
use crate::shared::postgres::notify;
use crate::workers::{Workers, jobs, queues, state};

/// Each count costs a commit.
const COUNT_INTERVAL: Duration = Duration::from_millis(250);
/// Each copy costs a PUT.
const COPY_INTERVAL: Duration = Duration::from_secs(10);
/// For each of the last count and its copy.
const STOP_TIME_MAX: Duration = Duration::from_secs(2);
const REVISIONS_PAUSE: Duration = Duration::from_millis(200);

/// `$1` is the highest counter that is known. Returns a row if the database was restored.
const DETECT: &str = "
    WITH restored AS (
        UPDATE continuity SET counter = greatest(counter, $1), table_oid = tableoid::bigint,
            timeline = current_timeline()
        WHERE counter < $1 OR table_oid <> tableoid::bigint OR timeline IS DISTINCT FROM current_timeline()
        RETURNING counted_at
    ) SELECT counted_at, (
        SELECT count(note_lost_period(name, counted_at)) FROM (SELECT DISTINCT name FROM revisions) AS known
    ) FROM restored";
const COUNT: &str = "UPDATE continuity SET counter = counter + 1, counted_at = now()
    WHERE EXISTS (SELECT FROM deployments) OR EXISTS (SELECT FROM queues)
    RETURNING (SELECT database_id FROM registry), counter";

/// What this process knows of the counter.
#[derive(Default)]
pub(super) struct Continuity {
    /// The database's epoch in which it last compared the counters.
    compared_in: watch::Sender<Option<u64>>,
    /// Its highest count in each database, by the database's ID.
    counts: watch::Sender<BTreeMap<String, i64>>,
    needs_copy: Notify,
}

#[derive(Clone, PartialEq, Serialize, Deserialize)]
struct Stored {
    counter: i64,
}

impl Format for Stored {
    const VERSION: u32 = 1;
}

pub(super) async fn run(workers: Arc<Workers>) {
    let what = "checking whether Postgres was restored";
    tokio::join!(
        // The others may be in their pause at a reconnect, and new jobs are in doubt until the comparison.
        workers.repeat(what, "restores", || compare_after_connect(&workers)),
        workers.repeat(what, jobs::TOPIC, || count(&workers)),
        workers.repeat(what, queues::TRIGGERS_TOPIC, || count(&workers)),
        workers.shutdown.run_until_cancelled(keep_copying(&workers)),
    );
}

/// Counts what has arrived since the last count, and copies the counter, even if Postgres has ended first.
pub(crate) async fn record_stop(workers: &Workers) {
    if workers.continuity.counts.borrow().is_empty() {
        return;
    }
    if let Ok(Err(error)) = timeout(STOP_TIME_MAX, try_count(workers)).await {
        tracing::debug!("cannot raise the counter that shows a restore: {error}");
    }
    if !matches!(timeout(STOP_TIME_MAX, copy(workers)).await, Ok(Ok(()))) {
        tracing::warn!(
            "the bucket cannot be written, so a disk snapshot of Postgres from shortly before this \
             stop would not be recognised as a restore"
        );
    }
}

/// Marks a worker that has returned in a new database.
pub(super) async fn mark_lost(transaction: &impl GenericClient, name: &str) -> Result<()> {
    transaction.execute("SELECT note_lost_period($1, '-infinity')", &[&name]).await?;
    Ok(())
}

/// Looks for a restore, unless this process has done so since it last connected.
pub(super) async fn ensure_compared(workers: &Workers) -> Result<()> {
    let is_compared = *workers.continuity.compared_in.borrow() == Some(workers.database.epoch());
    if !is_compared {
        compare(workers).await?;
    }
    Ok(())
}

async fn compare_after_connect(workers: &Workers) -> Result<Option<Duration>> {
    if !workers.journal.freshness.is_confirmed(workers.database.epoch()) {
        return Ok(Some(REVISIONS_PAUSE));
    }
    ensure_compared(workers).await?;
    state::owners::reconcile(workers).await.map(|()| None)
}

async fn count(workers: &Workers) -> Result<Option<Duration>> {
    let retry = try_count(workers).await?;
    if retry.is_none() {
        sleep(COUNT_INTERVAL).await;
    }
    Ok(retry)
}

/// Returns when to try again, if the database cannot count yet.
async fn try_count(workers: &Workers) -> Result<Option<Duration>> {
    let epoch = workers.database.epoch();
    // Workers that were deployed after the backup need their mark too.
    if !workers.journal.freshness.is_confirmed(epoch) {
        return Ok(Some(REVISIONS_PAUSE));
    }
    ensure_compared(workers).await?;
    let client = workers.database.client().await?;
    // Counting in a database that has not been compared could hide its restore.
    if workers.database.epoch() != epoch {
        return Ok(Some(Duration::ZERO));
    }
    let Some(row) = client.query_opt(COUNT, &[]).await? else { return Ok(None) };
    drop(client);
    workers.continuity.counts.send_modify(|counts| {
        let highest = counts.entry(row.get(0)).or_default();
        *highest = row.get::<_, i64>(1).max(*highest);
    });
    workers.continuity.needs_copy.notify_one();
    Ok(None)
}

async fn keep_copying(workers: &Workers) {
    let needs_copy = &workers.continuity.needs_copy;
    loop {
        needs_copy.notified().await;
        if let Err(error) = copy(workers).await {
            tracing::warn!("cannot copy the counter that shows a restore of Postgres: {error}");
            needs_copy.notify_one();
        } else if workers.journal.freshness.is_confirmed(workers.database.epoch()) {
            // This notices a dump that is loaded without a reconnect. If it fails, the next count brings another.
            let _ = compare(workers).await;
        }
        sleep(COPY_INTERVAL).await;
    }
}

/// It does not need Postgres.
async fn copy(workers: &Workers) -> Result<()> {
    let counts = workers.continuity.counts.borrow().clone();
    for (id, count) in counts {
        let raise =
            |old: Option<Stored>| Ok(Stored { counter: old.map_or(0, |it| it.counter).max(count) });
        document(workers, &id).update(raise).await?;
    }
    Ok(())
}

fn document<'a>(workers: &'a Workers, database_id: &str) -> Document<'a, Stored> {
    let folder = workers.platform.storage.path("_nilas/continuity");
    workers.platform.documents.at(folder.join(format!("{database_id}.json")))
}

/// Records a restore if there was one.
async fn compare(workers: &Workers) -> Result<()> {
    let epoch = workers.database.epoch();
    let select = "SELECT database_id FROM registry";
    let id: String = workers.database.client().await?.query_one(select, &[]).await?.get(0);
    // These are read first, so a count in between cannot put them ahead.
    let copied = document(workers, &id).read().await?.map_or(0, |it| it.counter);
    let highest = workers.continuity.counts.borrow().get(&id).map_or(copied, |it| copied.max(*it));
    let client = workers.database.client().await?;
    if let Some(row) = client.query_opt(DETECT, &[&highest]).await? {
        let since: Timestamp = row.get(0);
        tracing::warn!(
            "Postgres was restored or has failed over, so the messages, events, backfills and state \
             since {since:.0} may be lost; see `nilas deployments`"
        );
        notify(&client, jobs::TOPIC).await?;
    }
    workers.continuity.compared_in.send_replace(Some(epoch));
    Ok(())
}
