//! Takes the daily backups of a running server, and keeps a copy of each ledger for the status and for `retention`.
//! A sleeping database costs only that copy: no task, no timer of its own and no request.

mod retention;

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use jiff::Timestamp;
use nilas_base::MIB;
use nilas_service::exposition::Exposition;
use tokio::sync::{Notify, Semaphore};

pub(super) use self::retention::purge;
pub(crate) use self::retention::serve;
use super::archives;
use super::ledger::{self, Ledger, Position};
pub(crate) use super::recovery::routes;
use super::server::Server;
use crate::databases::Databases;
use crate::shared::error::{ErrorKind, Result};
use crate::shared::record::{Database, Record};

const BACKUP_INTERVAL: Duration = Duration::from_secs(24 * 3600);
/// The pause after a backup has failed or was not needed.
const RETRY_INTERVAL: Duration = Duration::from_secs(300);
/// Stops and checkpoints write WAL too. Without a transaction, it counts as grown only beyond this.
const IDLE_WAL_BYTES_MAX: i64 = 64 * MIB as i64;
/// The status must also be available while the bucket is not.
const LOOKUP_TIME_MAX: Duration = Duration::from_secs(2);
const LOOKUPS_AT_ONCE_MAX: usize = 64;

/// What this process knows about the backups of all databases.
#[derive(Default)]
pub(crate) struct Backups {
    /// By the database's ID.
    entries: Mutex<BTreeMap<String, Entry>>,
    changed: Notify,
}

#[derive(Default)]
struct Entry {
    /// The newest that this process has read or written.
    ledger: Option<Arc<Ledger>>,
    /// The number of [`InUse`]s.
    users: usize,
    /// How many of them are restores.
    restores: usize,
    /// When the last of them ended, or the ledger was first read.
    unused_since: Timestamp,
    /// Since when a backup is needed.
    overdue_since: Option<Timestamp>,
}

impl Backups {
    fn entries(&self) -> MutexGuard<'_, BTreeMap<String, Entry>> {
        self.entries.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn with_entry<T>(&self, id: &str, work: impl FnOnce(&mut Entry) -> T) -> T {
        let new = || Entry { unused_since: Timestamp::now(), ..Entry::default() };
        work(self.entries().entry(id.to_owned()).or_insert_with(new))
    }

    pub(super) fn remember(&self, ledger: &Ledger) {
        self.with_entry(ledger.id(), |entry| {
            if entry.ledger.as_ref().is_some_and(|known| known.counter >= ledger.counter) {
                return;
            }
            entry.overdue_since.take_if(|since| ledger.last_backup_at() >= Some(*since));
            entry.ledger = Some(Arc::new(ledger.clone()));
            self.changed.notify_one();
        });
    }

    pub(super) fn ledger(&self, id: &str) -> Option<Arc<Ledger>> {
        self.entries().get(id)?.ledger.clone()
    }
}

/// Shows that this process runs, restores or removes a database, so that `retention` leaves it alone.
pub(super) struct InUse {
    databases: Arc<Databases>,
    id: String,
    is_restore: bool,
}

impl InUse {
    pub(super) fn new(databases: &Arc<Databases>, id: &str) -> InUse {
        databases.backups.with_entry(id, |entry| entry.users += 1);
        InUse { databases: Arc::clone(databases), id: id.to_owned(), is_restore: false }
    }

    /// Also delays pruning, since the time of a restore can leave the retained period before it has ended.
    pub(super) fn by_restore(databases: &Arc<Databases>, id: &str) -> InUse {
        let mut in_use = InUse::new(databases, id);
        databases.backups.with_entry(id, |entry| entry.restores += 1);
        in_use.is_restore = true;
        in_use
    }
}

impl Drop for InUse {
    fn drop(&mut self) {
        let backups = &self.databases.backups;
        if let Some(entry) = backups.entries().get_mut(&self.id) {
            // A purge forgets the count.
            entry.users = entry.users.saturating_sub(1);
            entry.restores = entry.restores.saturating_sub(self.is_restore.into());
            entry.unused_since = Timestamp::now();
        }
        backups.changed.notify_one();
    }
}

/// Must be polled while the server has clients.
pub(crate) async fn maintain(
    databases: &Arc<Databases>,
    record: &Record,
    server: &Server,
) -> Infallible {
    let backing_up = async {
        loop {
            let pause = back_up_if_due(databases, record, server).await.unwrap_or_else(|error| {
                tracing::warn!("the database {} is not backed up: {error}", record.name);
                RETRY_INTERVAL
            });
            databases.sleep(Some(pause)).await;
        }
    };
    tokio::select! {
        never = server.watch() => never,
        never = backing_up => never,
    }
}

/// Returns the time until the next look.
async fn back_up_if_due(
    databases: &Arc<Databases>,
    record: &Record,
    server: &Server,
) -> Result<Duration> {
    let (id, backups) = (&record.database().id, &databases.backups);
    let Some(ledger) = backups.ledger(id) else { return Ok(RETRY_INTERVAL) };
    let due_in = time_until(ledger.last_backup_at().unwrap_or_default() + BACKUP_INTERVAL);
    if !due_in.is_zero() {
        return Ok(due_in.min(BACKUP_INTERVAL));
    }
    if let Some(_awake) = databases.keep_awake(id)
        && has_grown(ledger.current()?.backed_up, server.position().await?)
    {
        backups.with_entry(id, |entry| *entry.overdue_since.get_or_insert_with(Timestamp::now));
        server.back_up().await?;
    }
    Ok(RETRY_INTERVAL)
}

fn has_grown(before: Position, now: Position) -> bool {
    now.next_transaction != before.next_transaction
        || now.wal_bytes - before.wal_bytes > IDLE_WAL_BYTES_MAX
}

/// Zero for a time in the past.
fn time_until(time: Timestamp) -> Duration {
    time.duration_since(Timestamp::now()).try_into().unwrap_or_default()
}

/// What the status says about a database's backups.
pub(crate) struct LastBackup {
    pub time: Option<Timestamp>,
    /// Whether the bucket is known to have none.
    pub is_missing: bool,
}

/// Looks into the bucket. If that does not respond in time, the result is what the ledger last said.
pub(crate) async fn last_backup(databases: &Databases, record: &Record) -> LastBackup {
    static LOOKUPS: Semaphore = Semaphore::const_new(LOOKUPS_AT_ONCE_MAX);
    let id = &record.database().id;
    let looking = async {
        let _permit = LOOKUPS.acquire().await;
        match ledger::read(databases, id).await {
            Err(error) if error.kind == ErrorKind::Gone => Ok(None),
            Err(error) => Err(error),
            Ok(ledger) => archives::newest_backup(databases, &ledger).await,
        }
    };
    if let Ok(Ok(backup)) = tokio::time::timeout(LOOKUP_TIME_MAX, looking).await {
        return LastBackup {
            is_missing: backup.is_none(),
            time: backup.map(|it| it.consistent_at),
        };
    }
    let time = databases.backups.ledger(id).and_then(|ledger| ledger.last_backup_at());
    LastBackup { time, is_missing: false }
}

/// The registry lacks a recovery that ended while the platform's Postgres was down.
pub(crate) fn generation(databases: &Databases, database: &Database) -> u64 {
    let ledger = databases.backups.ledger(&database.id);
    ledger.map_or(0, |ledger| ledger.generation).max(database.generation)
}

pub(crate) fn write_metrics(databases: &Databases, page: &mut Exposition) {
    let help =
        "How long a database's daily backup has been running or failing. 0 while none is needed.";
    let mut overdue = page.gauge("nilas_platform_database_backup_overdue_seconds", help);
    for entry in databases.backups.entries().values() {
        if let Some(ledger) = entry.ledger.as_ref().filter(|it| is_live(databases, it)) {
            let waited = entry.overdue_since.map(|since| Timestamp::now().duration_since(since));
            let seconds = waited.unwrap_or_default().as_secs_f64();
            overdue.sample(&[("database", &ledger.record.name)], seconds);
        }
    }
}

/// Whether the registry has this database, and not a later one of its name.
fn is_live(databases: &Databases, ledger: &Ledger) -> bool {
    super::find(databases, &ledger.record.name)
        .is_ok_and(|it| it.record.database().id == ledger.id())
}
