//! Copies log entries from Postgres to `nilas_sys.logs`, each exactly once. A batch and its idempotency key are fixed
//! in Postgres before it is sent, so any process can send it again after a crash, or at the same time.

use std::sync::Arc;
use std::time::Duration;

use jiff::{SignedDuration, Timestamp};
use nilas_iceberg::maintenance;
use tokio::sync::{Mutex, Notify};

use super::StoredEntry;
use crate::shared::Context;
use crate::shared::error::{ErrorKind, Result};
use crate::shared::tables::TableName;

const INTERVAL: Duration = Duration::from_secs(60);
const BATCH_BYTES_MAX: u64 = 8 << 20;
const BATCH_ENTRIES_MAX: i64 = 20_000;
/// The most that an entry's JSON has besides its message.
const ENTRY_OVERHEAD_BYTES: i32 = 320;
/// As long as finished jobs.
const RETENTION_DAYS: i32 = 30;
/// How long the table keeps entries under automatic maintenance, unless [`RETENTION_PROPERTY`] is set.
const TABLE_RETENTION_DAYS: u16 = 90;
const RETENTION_PROPERTY: &str = "nilas.logs.retention-days";
const EXPIRED_ENTRIES_MAX: i64 = 50_000;
const VERSION_PROPERTY: &str = "nilas.logs-version";
/// A table that was created with version 1 may lack it.
const INSTANCE_COLUMN: &str = "instance varchar";
const COLUMNS: [&str; 8] = [
    "seq bigint",
    "time timestamptz",
    "deployment varchar",
    "run bigint",
    "attempt bigint",
    "kind varchar",
    "message varchar",
    INSTANCE_COLUMN,
];

/// Fixes the next batch, of at least one entry, unless another is on its way.
const START_BATCH: &str = "
    WITH next AS (
        SELECT seq, sum(octet_length(to_json(message)::text) + $1) OVER (ORDER BY seq) AS bytes
        FROM run_logs WHERE seq > (SELECT exported_seq FROM log_export) ORDER BY seq LIMIT $2),
    batch AS (SELECT coalesce(max(seq) FILTER (WHERE bytes <= $3), min(seq)) AS last_seq FROM next)
    UPDATE log_export SET batch_seq = last_seq, batch_key = gen_random_uuid()
    FROM batch WHERE batch_seq = exported_seq AND last_seq > exported_seq";

#[derive(Default)]
pub(crate) struct Exporter {
    written: Notify,
    turn: Mutex<()>,
}

impl Exporter {
    pub(super) fn wake(&self) {
        self.written.notify_one();
    }
}

pub(crate) fn table() -> TableName {
    TableName::system("logs")
}

/// Exports at startup, and then a minute after this process has stored an entry.
pub(crate) async fn run(context: Arc<Context>) {
    let export = async {
        loop {
            match flush(&context).await {
                Ok(()) => context.exporter.written.notified().await,
                Err(error) => tracing::warn!(
                    "cannot copy logs to {}; trying again in a minute: {error}",
                    table()
                ),
            }
            tokio::time::sleep(INTERVAL).await;
        }
    };
    context.shutdown.run_until_cancelled(export).await;
}

/// Exports all entries that are stored by now.
pub(crate) async fn flush(context: &Context) -> Result<()> {
    let _turn = context.exporter.turn.lock().await;
    let progress =
        "SELECT exported_seq, (SELECT coalesce(max(seq), 0) FROM run_logs) FROM log_export";
    let progress = context.database.client().await?.query_one(progress, &[]).await?;
    let (exported, goal): (i64, i64) = (progress.get(0), progress.get(1));
    if exported >= goal {
        return Ok(());
    }
    match context.tables.load(&table()).await? {
        None => context.tables.create(&table(), &COLUMNS, &[(VERSION_PROPERTY, "2")]).await?,
        Some(found) if found.properties.get(VERSION_PROPERTY).is_some_and(|it| it == "1") => {
            let add = format!("ADD COLUMN IF NOT EXISTS {INSTANCE_COLUMN}");
            context.tables.sql(&format!("ALTER TABLE {} {add}", table().sql()), &[]).await?;
        }
        Some(_) => {}
    }
    while export_batch(context).await?.is_some_and(|exported| exported < goal) {}
    Ok(())
}

/// Returns how far the export has come, or `None` if it is complete.
async fn export_batch(context: &Context) -> Result<Option<i64>> {
    let bytes_max = BATCH_BYTES_MAX.min(context.platform.config.query.upload_bytes) as i64;
    let client = context.database.client().await?;
    client.execute(START_BATCH, &[&ENTRY_OVERHEAD_BYTES, &BATCH_ENTRIES_MAX, &bytes_max]).await?;
    let pending = "SELECT exported_seq, batch_seq, batch_key FROM log_export
        WHERE exported_seq < (SELECT max(seq) FROM run_logs)";
    let Some(batch) = client.query_opt(pending, &[]).await? else { return Ok(None) };
    let (after, last, key): (i64, i64, &str) = (batch.get(0), batch.get(1), batch.get(2));
    let entries = "SELECT * FROM run_logs WHERE seq > $1 AND seq <= $2 ORDER BY seq";
    let mut lines = Vec::new();
    for row in client.query(entries, &[&after, &last]).await? {
        serde_json::to_writer(&mut lines, &StoredEntry::from(&row)).expect("an entry is JSON");
        lines.push(b'\n');
    }
    drop(client);
    // There are none if another process has just finished the batch.
    if !lines.is_empty() {
        context.tables.ingest(&table(), key, lines.into()).await?;
    }
    let finish = "UPDATE log_export SET exported_seq = batch_seq WHERE batch_key = $1";
    context.database.client().await?.execute(finish, &[&key]).await?;
    Ok(Some(last))
}

/// Deletes old entries from Postgres, if they have been exported, and older ones from the table.
pub(crate) async fn expire(context: &Context) -> Result<()> {
    let delete = "DELETE FROM run_logs
        WHERE seq IN (SELECT seq FROM run_logs, log_export WHERE seq <= exported_seq ORDER BY seq LIMIT $1)
        AND time < now() - make_interval(days => $2)";
    let client = context.database.client().await?;
    while client.execute(delete, &[&EXPIRED_ENTRIES_MAX, &RETENTION_DAYS]).await? > 0 {}
    drop(client);
    if let Err(error) = expire_in_table(context).await {
        tracing::warn!("cannot delete old rows of {}; trying again in a day: {error}", table());
    }
    Ok(())
}

async fn expire_in_table(context: &Context) -> Result<()> {
    let Some(found) = context.tables.load(&table()).await? else { return Ok(()) };
    let enabled = found.properties.get(maintenance::ENABLED);
    let is_maintained = context.platform.settings.maintenance && maintenance::is_on(enabled);
    let days = match found.properties.get(RETENTION_PROPERTY).map(|it| it.parse::<u16>()) {
        Some(Ok(days @ 1..)) => days,
        Some(_) => {
            let message = format!("set its {RETENTION_PROPERTY} to a number from 1 to 65535");
            return Err(ErrorKind::InvalidInput.error(message));
        }
        None if is_maintained => TABLE_RETENTION_DAYS,
        None => return Ok(()),
    };
    let cutoff = Timestamp::now() - SignedDuration::from_hours(24 * i64::from(days));
    let delete = format!("DELETE FROM {} WHERE \"time\" < '{cutoff:.0}'", table().sql());
    context.tables.sql(&delete, &[]).await?;
    Ok(())
}
