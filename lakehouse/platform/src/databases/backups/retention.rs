//! The leader's work on archives: pruning, purging, and finishing what a crash or an outage has interrupted.
//! The ledgers say when each chore is due, so nothing is polled.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use jiff::Timestamp;
use nilas_base::{Backoff, doubled};
use nilas_service::access::Mode;
use object_store::ObjectStoreExt;
use tokio::process::Command;
use tokio_util::sync::CancellationToken;

use super::{Entry, is_live, time_until};
use crate::databases::archives::{self, Location, unavailable};
use crate::databases::ledger::{self, Ledger};
use crate::databases::{self, Databases, server};
use crate::shared::error::{ErrorKind, Result};
use crate::shared::registry;
use crate::shared::supervisor::tools;

/// The pause before a chore is repeated. It doubles each time.
const RETRY_MIN: Duration = Duration::from_secs(2);
const RETRY_MAX: Duration = Duration::from_secs(3600);
/// As long as `archive_timeout`. Usually a client wakes the database earlier.
const ARCHIVING_DELAY: Duration = Duration::from_secs(60);

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Chore {
    /// Delete what the retention period no longer needs.
    Prune,
    /// Wake a database that has stopped with WAL that the bucket may lack.
    Archive,
    /// Delete the directory that an interrupted deletion or creation has left.
    Remove,
    /// Delete all objects of a deleted database.
    Purge,
}

/// When a chore that is still due may be repeated.
struct Retry {
    at: Timestamp,
    pause: Duration,
}

/// Runs until the end of the term.
pub(crate) async fn serve(databases: Arc<Databases>, term: CancellationToken) {
    let backups = &databases.backups;
    let working = async {
        let mut backoff = Backoff::new(RETRY_MIN, RETRY_MAX);
        while let Err(error) = read_ledgers(&databases).await {
            tracing::warn!("the backups of databases cannot be listed yet: {error}");
            databases.sleep(Some(backoff.advance())).await;
        }
        let (mut retries, mut revisions) = (BTreeMap::new(), databases.services.revisions());
        loop {
            let pause = run_next(&databases, &mut retries).await;
            tokio::select! {
                () = backups.changed.notified() => {}
                // A deletion can take effect after its request has failed.
                Ok(()) = revisions.changed() => {}
                () = databases.sleep(pause) => {}
            }
        }
    };
    term.run_until_cancelled(working).await;
}

async fn read_ledgers(databases: &Databases) -> Result<()> {
    for id in archives::database_ids(databases).await? {
        match ledger::read(databases, &id).await {
            Err(error) if error.kind == ErrorKind::Unavailable => return Err(error),
            Err(error) => tracing::warn!("the backups of a database are not pruned: {error}"),
            Ok(_) => {}
        }
    }
    Ok(())
}

/// Does the earliest chore if it is due. Returns the time until the next call.
async fn run_next(
    databases: &Arc<Databases>,
    retries: &mut BTreeMap<(String, Chore), Retry>,
) -> Option<Duration> {
    let mut due = BTreeMap::new();
    for (id, entry) in &*databases.backups.entries() {
        due.extend(chores(databases, entry).into_iter().map(|(it, time)| ((id.clone(), it), time)));
    }
    retries.retain(|key, _| due.contains_key(key));
    let delayed = |(key, time): (_, Timestamp)| {
        (retries.get(&key).map_or(time, |retry| retry.at.max(time)), key)
    };
    let (time, key) = due.into_iter().map(delayed).min()?;
    if time > Timestamp::now() {
        return Some(time_until(time));
    }
    let (id, chore) = &key;
    let mut pause = RETRY_MIN;
    if let Err(error) = run(databases, id, *chore).await {
        pause = retries.get(&key).map_or(RETRY_MIN, |retry| doubled(retry.pause, 1, RETRY_MAX));
        let name = databases.backups.ledger(id).map(|it| it.record.name.clone());
        tracing::warn!(
            "the upkeep of the database {} ({id}) failed, and is repeated in {pause:?}: {error}",
            name.unwrap_or_default()
        );
    }
    retries.insert(key, Retry { at: Timestamp::now() + pause, pause });
    Some(Duration::ZERO)
}

fn chores(databases: &Databases, entry: &Entry) -> Vec<(Chore, Timestamp)> {
    let Some(ledger) = &entry.ledger else { return Vec::new() };
    let expiry = |time: Timestamp| time.checked_add(ledger.retention()).unwrap_or(Timestamp::MAX);
    if !is_live(databases, ledger) {
        return match ledger.removed_at {
            _ if entry.users > 0 => Vec::new(),
            Some(time) if ledger.archives.is_empty() => vec![(Chore::Purge, time)],
            Some(time) => vec![(Chore::Purge, expiry(time))],
            // The request that deletes it gets the first try.
            None => vec![(Chore::Remove, entry.unused_since + RETRY_MIN)],
        };
    }
    // The oldest backup is needed until the next one is older than the period.
    let second = ledger.backups().nth(1).filter(|_| entry.restores == 0);
    let mut chores = Vec::from_iter(second.map(|time| (Chore::Prune, expiry(time))));
    let is_behind = !ledger.is_copy && ledger.current().is_ok_and(|it| !it.is_complete);
    if is_behind && entry.users == 0 {
        chores.push((Chore::Archive, entry.unused_since + ARCHIVING_DELAY));
    }
    chores
}

async fn run(databases: &Arc<Databases>, id: &str, chore: Chore) -> Result<()> {
    let backups = &databases.backups;
    let known = backups.ledger(id);
    let ledger = match ledger::read(databases, id).await {
        Err(error) if error.kind == ErrorKind::Gone => {
            backups.entries().remove(id);
            return Ok(());
        }
        // The chore was derived from an older ledger.
        Ok(ledger) if known.is_none_or(|known| known.counter < ledger.counter) => return Ok(()),
        result => result?,
    };
    match chore {
        Chore::Prune => prune(databases, &ledger).await,
        Chore::Archive => {
            databases::wake(databases, &ledger.record).await?.server().archive_wal().await
        }
        Chore::Remove => remove(databases, &ledger).await,
        Chore::Purge => purge(databases, &ledger).await,
    }
}

/// Keeps the newest backup that is older than the period, all later ones, and their WAL.
async fn prune(databases: &Databases, ledger: &Ledger) -> Result<()> {
    let start = ledger.retained_since(Timestamp::now());
    let Some(oldest) = ledger.archive_at(start) else { return Ok(()) };
    if archives::newest_backup(databases, ledger).await?.is_none() {
        let message = "its newest backups are gone, so older ones are kept; run `nilas db backup`";
        return Err(ErrorKind::Conflict.error(message));
    }
    let location = Location::new(databases, ledger.id(), oldest.number);
    let key = archives::credentials(databases, ledger.id(), &location.grant(Mode::ReadWrite))?;
    let failed = |error: std::io::Error| ErrorKind::Unavailable.error(error.to_string());
    let mut command = Command::new(tools::find_nilas().map_err(failed)?);
    command.args(["wal", "prune", &location.url()]);
    command.arg(format!("--retain={}ms", ledger.retention().as_millis()));
    command.arg(format!("--endpoint={}", databases.platform.config.query.node));
    command.env("AWS_ACCESS_KEY_ID", key.access_key).env("AWS_SECRET_ACCESS_KEY", key.secret_key);
    tools::run(command.env("AWS_SESSION_TOKEN", key.session_token)).await.map_err(failed)?;
    let pruned = ledger::update(databases, ledger.id(), |ledger| {
        ledger.prune(start);
        Ok(())
    });
    archives::delete_unlisted(databases, &pruned.await?).await
}

/// A database that the registry merely lacks is kept, since the registry may be what is incomplete.
async fn remove(databases: &Arc<Databases>, ledger: &Ledger) -> Result<()> {
    if ledger.archives.is_empty() {
        // A former leader that is still creating it must fail, or else this must.
        let revoking = ledger::update(databases, ledger.id(), |ledger| {
            ledger.server.clear();
            Ok(())
        });
        if !revoking.await?.archives.is_empty() {
            return Ok(());
        }
    } else {
        let deleted = registry::databases::deleted(databases).await?;
        if !deleted.iter().any(|revision| revision.record.database().id == ledger.id()) {
            return Err(ErrorKind::NotFound.error(format!(
                "it is not in the registry, as after an interrupted creation; if it is not needed, \
                 delete {} in the bucket, and its directory",
                archives::folder(databases, ledger.id())
            )));
        }
    }
    server::remove(databases, &ledger.record).await
}

/// Deletes all objects of a database whose directory has been removed. The ledger is last, so this can be repeated.
pub(in crate::databases) async fn purge(databases: &Databases, ledger: &Ledger) -> Result<()> {
    let emptied = ledger::update(databases, ledger.id(), |ledger| {
        if ledger.removed_at.is_none() {
            return Err(ErrorKind::Conflict.error("it is in use again"));
        }
        ledger.archives.clear();
        Ok(())
    });
    archives::delete_unlisted(databases, &emptied.await?).await?;
    let path = ledger::path(databases, ledger.id());
    databases.platform.storage.store().delete(&path).await.map_err(unavailable)?;
    databases.backups.entries().remove(ledger.id());
    Ok(())
}
