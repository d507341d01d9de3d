//! Notices that Postgres has gone back in time, and marks the workers whose messages and events may be lost.
//!
//! A counter rises in Postgres and is then copied to the bucket: at each start, and at intervals while jobs or messages
//! arrive. A database whose counter is behind the copy was restored. So was one whose tables have other OIDs, which
//! shows a dump however recent it is. No sender waits for the bucket, so a failover or a disk snapshot that loses less
//! than one interval can go unnoticed. The registry recognises a database that is new altogether.

use std::sync::Arc;
use std::time::Duration;

use deadpool_postgres::GenericClient;
use jiff::Timestamp;
use serde::{Deserialize, Serialize};
use tokio::sync::watch;

use crate::shared::document::{Document, Format};
use crate::shared::error::Result;
use crate::shared::postgres::notify;
use crate::workers::{Workers, jobs, queues};

/// Each count costs a PUT.
const COUNT_INTERVAL: Duration = Duration::from_secs(10);
const REVISIONS_PAUSE: Duration = Duration::from_millis(200);

/// `$1` is the bucket's counter. Returns a row if the database was restored.
const DETECT: &str = "
    WITH restored AS (
        UPDATE continuity SET counter = greatest(counter, $1), table_oid = tableoid::bigint,
            lost_since = counted_at, lost_until = now()
        WHERE counter < $1 OR table_oid <> tableoid::bigint RETURNING lost_since
    ), marked AS (
        INSERT INTO losses SELECT deployment, lost_since FROM receivers, restored ON CONFLICT DO NOTHING
    ) SELECT lost_since FROM restored";
const COUNT: &str = "UPDATE continuity SET counter = counter + 1, counted_at = now()
    WHERE EXISTS (SELECT FROM deployments) OR EXISTS (SELECT FROM queues) RETURNING counter";
/// Commits and batches have a position, and a redo has new keys anyway.
const FORGOTTEN_START: &str = "
    SELECT greatest(lost_since, coalesce(interval_end, created_at)) FROM jobs, continuity
    WHERE id = $1 AND NOT is_forced AND stream IS NULL AND trigger <> 'queue'
        AND (created_at < lost_until OR interval_end BETWEEN lost_since AND lost_until AND event NOT LIKE '%Z/redo/%')";

/// The database's epoch in which this process last compared the counters.
#[derive(Default)]
pub(super) struct Compared(watch::Sender<Option<u64>>);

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
        workers.repeat(what, jobs::TOPIC, || count(&workers)),
        workers.repeat(what, queues::TRIGGERS_TOPIC, || count(&workers)),
    );
}

/// Marks a worker that has returned in a new database, if it may have lost events.
pub(super) async fn mark_lost(transaction: &impl GenericClient, name: &str) -> Result<()> {
    let insert =
        "INSERT INTO losses SELECT deployment, '-infinity' FROM receivers WHERE deployment = $1
        ON CONFLICT (deployment) DO UPDATE SET since = excluded.since";
    transaction.execute(insert, &[&name]).await?;
    Ok(())
}

/// The earliest time at which the job may have had an attempt that a restore has erased.
pub(super) async fn forgotten_start(workers: &Workers, job: i64) -> Result<Option<Timestamp>> {
    let is_compared = *workers.compared.0.borrow() == Some(workers.database.epoch());
    if !is_compared {
        compare(workers).await?;
    }
    let row = workers.database.client().await?.query_opt(FORGOTTEN_START, &[&job]).await?;
    Ok(row.map(|row| row.get(0)))
}

async fn count(workers: &Workers) -> Result<Option<Duration>> {
    let epoch = workers.database.epoch();
    // Workers that were deployed after the backup need their mark too.
    if !workers.journal.freshness.is_confirmed(epoch) {
        return Ok(Some(REVISIONS_PAUSE));
    }
    let document = compare(workers).await?;
    let client = workers.database.client().await?;
    // Counting in a database that has not been compared could hide its restore.
    if workers.database.epoch() != epoch {
        return Ok(Some(Duration::ZERO));
    }
    let Some(row) = client.query_opt(COUNT, &[]).await? else { return Ok(None) };
    drop(client);
    let counter: i64 = row.get(0);
    let raise =
        |old: Option<Stored>| Ok(Stored { counter: old.map_or(0, |it| it.counter).max(counter) });
    let copied = document.update(raise).await;
    tokio::time::sleep(COUNT_INTERVAL).await;
    copied.map(|_| None)
}

/// Records a restore if there was one, and returns the bucket's copy of the counter.
async fn compare(workers: &Workers) -> Result<Document<'_, Stored>> {
    let (epoch, platform) = (workers.database.epoch(), &workers.platform);
    let select = "SELECT database_id FROM registry";
    let id: String = workers.database.client().await?.query_one(select, &[]).await?.get(0);
    let path = platform.storage.path("_nilas/continuity").join(format!("{id}.json"));
    let document = platform.documents.at::<Stored>(path);
    // The copy is read first, so another process's count in between cannot put it ahead.
    let copied = document.read().await?.map_or(0, |it| it.counter);
    let client = workers.database.client().await?;
    if let Some(row) = client.query_opt(DETECT, &[&copied]).await? {
        let since: Timestamp = row.get(0);
        tracing::warn!(
            "Postgres was restored, so the messages, events, backfills and state since {since:.0} \
             may be lost; see `nilas deployments`"
        );
        notify(&client, jobs::TOPIC).await?;
    }
    workers.compared.0.send_replace(Some(epoch));
    Ok(document)
}
