//! The logs of replicas and databases. These keep serving while Postgres is down, so writing an entry never waits.
//! All entries of a process share one bounded backlog, which one task stores. What does not fit is counted and dropped.

use std::collections::VecDeque;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use jiff::Timestamp;
use serde_json::json;
use tokio::sync::Notify;

use super::{Kind, LINE_BYTES_MAX, Mask, QUOTED_BYTES_MAX, TAKE_TURN};
use crate::shared::Context;
use crate::shared::error::Result;
use crate::shared::postgres::in_time;

/// What one instance may print in a minute. Entries of the platform itself do not count.
const MINUTE_LINES_MAX: usize = 5000;
const MINUTE_BYTES_MAX: usize = 2 << 20;
const MINUTE_MS: u64 = 60_000;

/// The cause of a crash is not always last: an unfinished line of the other stream can follow it.
const QUOTED_LINES_MAX: usize = 3;

const BACKLOG_BYTES_MAX: usize = 8 << 20;
const BATCH_ENTRIES_MAX: usize = 1000;
/// Makes batches of a busy service's lines, and keeps the insert out of the way of a start.
const GATHER_TIME: Duration = Duration::from_millis(100);
const RETRY_DELAY: Duration = Duration::from_secs(1);
/// How long a process that stops tries to store the rest.
const DRAIN_TIME_MAX: Duration = Duration::from_secs(2);

/// The entries that Postgres does not have yet.
#[derive(Default)]
pub(crate) struct Backlog {
    waiting: Mutex<Waiting>,
    added: Notify,
}

#[derive(Default)]
struct Waiting {
    /// Rows of `run_logs`, as JSON.
    rows: VecDeque<String>,
    bytes: usize,
    dropped: u64,
}

/// Where one replica or database server writes its entries. Clones share its limits.
#[derive(Clone)]
pub(crate) struct ServiceLog(Arc<Source>);

struct Source {
    context: Arc<Context>,
    deployment: String,
    instance: String,
    mask: Mask,
    printed: Mutex<Printed>,
}

/// The program's output in the current minute.
#[derive(Default)]
struct Printed {
    since_ms: u64,
    lines: usize,
    bytes: usize,
    /// Not masked. They may be from an earlier minute.
    last_lines: [String; QUOTED_LINES_MAX],
}

impl Printed {
    fn is_full(&self) -> bool {
        self.lines > MINUTE_LINES_MAX || self.bytes > MINUTE_BYTES_MAX
    }
}

impl ServiceLog {
    pub(crate) fn new(
        context: &Arc<Context>,
        deployment: &str,
        instance: &str,
        secrets: &[String],
    ) -> ServiceLog {
        ServiceLog(Arc::new(Source {
            context: Arc::clone(context),
            deployment: deployment.to_owned(),
            instance: instance.to_owned(),
            mask: Mask::new(secrets),
            printed: Mutex::default(),
        }))
    }

    /// Adds a line that the program has printed.
    pub(crate) fn line(&self, line: &str) {
        let mut printed = lock(&self.0.printed);
        if !line.trim().is_empty() {
            printed.last_lines.rotate_left(1);
            line.trim().clone_into(&mut printed.last_lines[QUOTED_LINES_MAX - 1]);
        }
        let now_ms = self.0.context.platform.clock.wall().0;
        if now_ms.abs_diff(printed.since_ms) >= MINUTE_MS {
            printed.since_ms = now_ms;
            printed.lines = 0;
            printed.bytes = 0;
        }
        if printed.is_full() {
            return;
        }
        printed.lines += 1;
        printed.bytes += line.len().min(LINE_BYTES_MAX);
        if printed.is_full() {
            let limits = format!("{}MiB or {MINUTE_LINES_MAX} lines", MINUTE_BYTES_MAX >> 20);
            let warning =
                format!("the log has reached {limits}; the rest of this minute is dropped");
            self.write(Kind::Warning, &warning);
        } else {
            self.write(Kind::Log, line);
        }
    }

    /// Adds an entry of the platform.
    pub(crate) fn write(&self, kind: Kind, message: &str) {
        let Source { context, deployment, instance, mask, .. } = &*self.0;
        let row = json!({
            "deployment": deployment,
            "instance": instance,
            // An instance can outlive this process, so a counter would repeat.
            "line": uuid::Uuid::new_v4().as_u64_pair().1.cast_signed(),
            "time": Timestamp::now(),
            "kind": kind.name(),
            "message": mask.apply(message, LINE_BYTES_MAX),
        });
        context.backlog.push(row.to_string());
    }

    /// A function that writes warnings.
    pub(crate) fn warner(&self) -> impl Fn(&str) + use<> {
        let log = self.clone();
        move |message| log.write(Kind::Warning, message)
    }

    /// The program's last lines with text, oldest first, even if the log had no room for them.
    pub(crate) fn last_lines(&self) -> Vec<String> {
        let printed = lock(&self.0.printed);
        let lines = printed.last_lines.iter().filter(|it| !it.is_empty());
        lines.map(|line| self.0.mask.apply(line, QUOTED_BYTES_MAX)).collect()
    }
}

impl Backlog {
    fn push(&self, row: String) {
        let mut waiting = lock(&self.waiting);
        if waiting.bytes + row.len() > BACKLOG_BYTES_MAX {
            waiting.dropped += 1;
            return;
        }
        waiting.bytes += row.len();
        waiting.rows.push_back(row);
        self.added.notify_one();
    }

    /// The oldest rows, which stay until they are removed.
    fn batch(&self) -> Vec<String> {
        lock(&self.waiting).rows.iter().take(BATCH_ENTRIES_MAX).cloned().collect()
    }

    fn remove(&self, batch: &[String]) {
        let mut waiting = lock(&self.waiting);
        waiting.rows.drain(..batch.len());
        waiting.bytes -= batch.iter().map(String::len).sum::<usize>();
        if waiting.dropped > 0 {
            let entries = std::mem::take(&mut waiting.dropped);
            tracing::warn!(
                entries,
                "Postgres did not take the logs of services in time, and some are lost"
            );
        }
    }
}

/// Stores entries until `services` has ended, and then the last ones.
pub(crate) async fn store_during(context: Arc<Context>, services: impl Future<Output = ()>) {
    let store = async {
        loop {
            context.backlog.added.notified().await;
            tokio::time::sleep(GATHER_TIME).await;
            while drain(&context).await.is_err() {
                tokio::time::sleep(RETRY_DELAY).await;
                context.database.ready().await;
            }
        }
    };
    tokio::select! {
        () = services => {}
        () = store => {}
    }
    let _ = tokio::time::timeout(DRAIN_TIME_MAX, drain(&context)).await;
}

/// It can be cancelled and repeated, since a row that is inserted again conflicts with itself.
async fn drain(context: &Context) -> Result<()> {
    let insert = format!(
        "{TAKE_TURN}
        INSERT INTO run_logs (deployment, instance, line, time, kind, message)
        SELECT deployment, instance, line, time, kind, message
        FROM turn, unnest($1::text[]) WITH ORDINALITY AS batch (entry, number),
            json_populate_record(NULL::run_logs, entry::json)
        ORDER BY number
        ON CONFLICT DO NOTHING"
    );
    loop {
        let batch = context.backlog.batch();
        if batch.is_empty() {
            return Ok(());
        }
        let client = context.database.client().await?;
        in_time(async {
            Ok(client.execute(&client.prepare_cached(&insert).await?, &[&batch]).await?)
        })
        .await?;
        context.backlog.remove(&batch);
        context.exporter.wake();
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
