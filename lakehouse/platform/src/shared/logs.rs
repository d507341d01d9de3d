//! The logs of runs and services. Entries go to Postgres as they arrive, and `export` copies them to `nilas_sys.logs`.
//! A run waits for Postgres to take its entries. A replica or database does not; see `service`.

mod export;
mod mask;
mod routes;
mod service;

use std::time::Duration;

use jiff::Timestamp;
use serde::{Deserialize, Serialize};
use tokio::sync::mpsc::{self, Receiver, Sender};
use tokio_postgres::Row;

pub(crate) use self::export::{Exporter, expire, flush, run, table};
pub(crate) use self::mask::Mask;
pub(crate) use self::routes::routes;
pub(crate) use self::service::{Backlog, ServiceLog, store_during};
use crate::shared::Context;
use crate::shared::credentials::RunId;
use crate::shared::error::Result;

/// The rest of a longer line is dropped.
pub(crate) const LINE_BYTES_MAX: usize = 64 << 10;
/// How much of a program's last line an error quotes.
pub(crate) const QUOTED_BYTES_MAX: usize = 1000;
/// Entries of a run that wait for Postgres. A program that prints faster is slowed down.
const WAITING_ENTRIES_MAX: usize = 512;
/// How long one insert is retried before its entries are dropped.
const INSERT_TIME_MAX: Duration = Duration::from_secs(15);
const RETRY_DELAY: Duration = Duration::from_millis(250);

/// The lock makes entries visible in the order of `seq`, so a reader that continues after one misses none.
/// The commit does not wait for the disk: that of the run's outcome does, and covers it.
const TAKE_TURN: &str = "
    WITH turn AS MATERIALIZED (
        SELECT pg_advisory_xact_lock('run_logs'::regclass::oid::bigint), set_config('synchronous_commit', 'off', true))";
const INSERT: &str = "
    INSERT INTO run_logs (deployment, run, attempt, line, time, kind, message)
    SELECT $1, $2, $3, $4::bigint + number, time, kind, message
    FROM turn, unnest($5::timestamptz[], $6::text[], $7::text[]) WITH ORDINALITY AS entry (time, kind, message, number)
    ORDER BY number
    ON CONFLICT DO NOTHING";

/// What an entry records. An attempt's last one is `End` or `Error`.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) enum Kind {
    Start,
    Log,
    Warning,
    Commit,
    End,
    Error,
}

impl Kind {
    fn name(self) -> String {
        format!("{self:?}").to_lowercase()
    }
}

pub(crate) struct Entry {
    time: Timestamp,
    kind: Kind,
    pub message: String,
}

/// Where one attempt writes its entries.
pub(crate) struct Log(Sender<Entry>);

impl Log {
    pub(crate) fn new() -> (Log, Receiver<Entry>) {
        let (sender, receiver) = mpsc::channel(WAITING_ENTRIES_MAX);
        (Log(sender), receiver)
    }

    /// A function that writes warnings. It never waits, and does not keep the log open.
    pub(crate) fn warner(&self) -> impl Fn(&str) + use<> {
        let sender = self.0.downgrade();
        move |message| {
            if let Some(sender) = sender.upgrade() {
                let (time, message) = (Timestamp::now(), message.to_owned());
                let _ = sender.try_send(Entry { time, kind: Kind::Warning, message });
            }
        }
    }

    pub(crate) async fn write(&self, kind: Kind, message: impl Into<String>) {
        let _ = self.0.send(Entry { time: Timestamp::now(), kind, message: message.into() }).await;
    }
}

/// An entry as the API and `nilas_sys.logs` have it.
#[derive(Serialize)]
struct StoredEntry {
    seq: i64,
    time: Timestamp,
    deployment: String,
    run: Option<i64>,
    attempt: Option<i64>,
    /// The replica or database server, if there is no run.
    #[serde(skip_serializing_if = "Option::is_none")]
    instance: Option<String>,
    kind: String,
    message: String,
}

impl From<&Row> for StoredEntry {
    fn from(row: &Row) -> Self {
        Self {
            seq: row.get("seq"),
            time: row.get("time"),
            deployment: row.get("deployment"),
            run: row.get("run"),
            attempt: row.get("attempt"),
            instance: row.get("instance"),
            kind: row.get("kind"),
            message: row.get("message"),
        }
    }
}

/// Stores an attempt's entries until its [`Log`] is dropped. Losing some does not fail the run.
pub(crate) async fn store(context: &Context, run: &RunId, mut entries: Receiver<Entry>) {
    let (mut batch, mut lines) = (Vec::new(), 0);
    while entries.recv_many(&mut batch, WAITING_ENTRIES_MAX).await > 0 {
        let retries = async {
            loop {
                match insert(context, run, lines, &batch).await {
                    Err(_) if !context.shutdown.is_cancelled() => {
                        tokio::time::sleep(RETRY_DELAY).await
                    }
                    result => return result,
                }
            }
        };
        if !matches!(tokio::time::timeout(INSERT_TIME_MAX, retries).await, Ok(Ok(()))) {
            tracing::warn!(%run, entries = batch.len(), "Postgres did not take a part of a run's log, which is lost");
        }
        context.exporter.wake();
        lines += batch.len() as i64;
        batch.clear();
    }
}

async fn insert(context: &Context, run: &RunId, earlier_lines: i64, batch: &[Entry]) -> Result<()> {
    let times: Vec<_> = batch.iter().map(|entry| entry.time).collect();
    let kinds: Vec<_> = batch.iter().map(|entry| entry.kind.name()).collect();
    let messages: Vec<_> = batch.iter().map(|entry| &entry.message).collect();
    let client = context.database.client().await?;
    let statement = client.prepare_cached(&format!("{TAKE_TURN}{INSERT}")).await?;
    let RunId { deployment, job, generation } = run;
    client
        .execute(
            &statement,
            &[deployment, job, generation, &earlier_lines, &times, &kinds, &messages],
        )
        .await?;
    Ok(())
}
