//! Copies each database as its ledger and its archives, from which its first connection in the copy rebuilds it.
//! It runs after the tables, so that every database in the copied registry has its ledger.

use std::time::Duration;

use serde_json::{Value, json};

use super::Result;
use super::archive_check::{self, Sizes};
use super::archives::Archives;
use super::copier::Copier;
use super::digest::Version;
use super::identity::{Identity, Status};
use super::inventory::{Backup, Entry, Groups};
use super::layout::DATABASES;
use super::report::{Outcome, summary};
use super::store::{damaged, is_local, missing, parse_json, unless_missing};
use crate::exit::Exit;
use crate::up::offline::Lake;
use crate::up::probe::{self, Key};

/// A backup, a recovery or pruning during the copy each cost one attempt.
const ATTEMPTS_MAX: usize = 5;
/// A flush may have to wake the database and wait for its crash recovery.
const FLUSH_TIME_MAX: Duration = Duration::from_secs(600);
const LEDGER_VERSION: u64 = 1;

/// A database that cannot be copied stays as it is in `previous`, or is left out.
pub(super) async fn copy_all(
    copier: &Copier,
    source: &Lake,
    previous: Option<&Backup>,
    outcome: &mut Outcome,
) -> Result<Groups> {
    let mut groups = Groups::new();
    for folder in folders(copier).await? {
        let entries = match copy_database(copier, source, &folder, outcome).await {
            Err(failure) if is_local(&failure) => {
                outcome.problems.push(format!("a database: {}", failure.message));
                let Some(entries) = previous.and_then(|it| it.group(&folder)) else { continue };
                unless_missing(copier.destination.reinstate(entries).await)?
            }
            result => result?,
        };
        groups.extend(entries.map(|entries| (folder, entries)));
    }
    Ok(groups)
}

/// Marks the ledgers of a lake that was copied by hand.
pub(super) async fn adopt_all(copier: &Copier, outcome: &mut Outcome) -> Result<()> {
    for folder in folders(copier).await? {
        match adopt_database(copier, &folder, outcome).await {
            Err(failure) if is_local(&failure) => {
                outcome.problems.push(format!("a database: {}", failure.message));
            }
            result => result?,
        }
    }
    Ok(())
}

async fn folders(copier: &Copier) -> Result<Vec<String>> {
    let listing = copier.source.list_folder(DATABASES).await?;
    Ok(listing.keys().filter(|it| it.ends_with('/')).map(|it| it.to_string()).collect())
}

async fn adopt_database(copier: &Copier, folder: &str, outcome: &mut Outcome) -> Result<()> {
    let Some(ledger) = read_ledger(copier, folder).await? else { return Ok(()) };
    if may_lack_commits(&ledger) {
        outcome.notes.push(format!(
            "the database {} was copied while awake, and may lack its last commits",
            name(&ledger)
        ));
    }
    write_ledger(copier, folder, ledger.clone(), outcome).await?;
    let listing = copier.source.list_all(folder).await?;
    let sizes = Sizes::from_iter(listing.iter().map(|(name, found)| (&**name, found.bytes)));
    require_recoverable(copier, folder, &ledger, &sizes).await
}

async fn copy_database(
    copier: &Copier,
    source: &Lake,
    folder: &str,
    outcome: &mut Outcome,
) -> Result<Option<Vec<Entry>>> {
    let Some(ledger) = read_ledger(copier, folder).await? else { return Ok(None) };
    copier.destination.set_step(format!("the database {}", name(&ledger)));
    if copier.source.is_live() {
        collect_last_commits(source, &ledger, outcome).await;
    }
    let mut cause = damaged(&copier.source.store.path(folder), "its backups keep changing");
    for _ in 0..ATTEMPTS_MAX {
        let Some(ledger) = read_ledger(copier, folder).await? else { return Ok(None) };
        match copy_archives(copier, folder, &ledger, outcome).await {
            Err(failure) if failure.exit == Exit::NotFound => cause = failure,
            Err(failure) => return Err(failure),
            Ok(mut entries) => {
                let now = read_ledger(copier, folder).await?;
                if now.is_some_and(|now| backups(&now) == backups(&ledger)) {
                    entries.push(write_ledger(copier, folder, ledger, outcome).await?);
                    entries.sort_by(|left, right| left.name.cmp(&right.name));
                    return Ok(Some(entries));
                }
            }
        }
    }
    Err(cause)
}

/// Asks a running platform to upload them, or else says that they may be missing.
async fn collect_last_commits(source: &Lake, ledger: &Value, outcome: &mut Outcome) {
    let name = name(ledger);
    if may_lack_commits(ledger) {
        let risk = format!("the database {name} may lack its last commits");
        match &source.platform {
            Some((url, key)) => outcome
                .problems
                .extend(flush(url, key, name).await.map(|cause| format!("{risk}: {cause}"))),
            None if source.is_directory => outcome
                .problems
                .push(format!("{risk}, as it did not stop cleanly; run `{}`", source.up_command)),
            None => outcome.notes.push(format!(
                "{risk}, as it is awake; to include them, name the lake by its directory"
            )),
        }
    } else if let Some((url, key)) = &source.platform
        && ledger["removed_at"].is_null()
        // This wakes it only to replace an archive that has lost objects.
        && let Some(cause) = flush(url, key, name).await
    {
        outcome.notes.push(format!("the backups of the database {name} may be damaged: {cause}"));
    }
}

/// Puts all acknowledged commits into the bucket. Returns the cause if that fails.
async fn flush(url: &str, key: &Key, name: &str) -> Option<String> {
    let cause = probe::post(url, &format!("/v1/databases/{name}/flush"), key, FLUSH_TIME_MAX)
        .await
        .err()?;
    let list = probe::get(url, "/v1/databases", Some(key)).await.unwrap_or_default();
    let is_deleted =
        list["databases"].as_array().is_some_and(|all| all.iter().all(|it| it["name"] != name));
    (!is_deleted).then_some(cause)
}

/// `None` while the database is being created, or if it is gone.
async fn read_ledger(copier: &Copier, folder: &str) -> Result<Option<Value>> {
    let source = &copier.source;
    let path = source.store.path(&format!("{folder}state.json"));
    let json = match source.read(&path).await {
        Ok((json, _)) => json,
        Err(failure) if failure.exit == Exit::NotFound && source.is_live() => {
            // A release without inventories wrote a ledger last, and may have been interrupted before.
            let identity = Identity::read(&source.store).await?;
            let is_unfinished = identity.is_some_and(|it| it.value.status == Status::Copying);
            if is_unfinished || source.list_all(folder).await?.is_empty() {
                return Ok(None);
            }
            return Err(missing(&path));
        }
        Err(failure) => return Err(failure),
    };
    let ledger: Value = parse_json(&path, &json, LEDGER_VERSION)?;
    Ok(Some(ledger).filter(|ledger| !archives(ledger).is_empty()))
}

async fn write_ledger(
    copier: &Copier,
    folder: &str,
    mut ledger: Value,
    outcome: &mut Outcome,
) -> Result<Entry> {
    ledger["is_copy"] = json!(true);
    let (name, json) = (format!("{folder}state.json"), ledger.to_string().into_bytes());
    let version = Version::of(&json);
    let entry = copier.destination.put(&name, json, version, true).await?;
    outcome.databases += usize::from(ledger["removed_at"].is_null());
    Ok(entry)
}

fn name(ledger: &Value) -> &str {
    ledger["record"]["name"].as_str().unwrap_or_default()
}

fn archives(ledger: &Value) -> &[Value] {
    ledger["archives"].as_array().map_or(&[], Vec::as_slice)
}

fn backups(ledger: &Value) -> Vec<[&Value; 2]> {
    archives(ledger).iter().map(|it| [&it["number"], &it["backups"]]).collect()
}

fn may_lack_commits(ledger: &Value) -> bool {
    let is_complete = archives(ledger).last().is_some_and(|it| it["is_complete"] == true);
    !is_complete && ledger["is_copy"] != true && ledger["removed_at"].is_null()
}

async fn copy_archives(
    copier: &Copier,
    folder: &str,
    ledger: &Value,
    outcome: &mut Outcome,
) -> Result<Vec<Entry>> {
    let (copies, mut has_backup) = (Archives::new(copier), false);
    for archive in archives(ledger) {
        has_backup = copies.copy(&format!("{folder}{}/", archive["number"])).await?;
    }
    if !has_backup && ledger["removed_at"].is_null() {
        return Err(Exit::NotFound
            .because(format!("{0} has no backup; run `nilas db backup {0}`", name(ledger))));
    }
    let (entries, lost) = copies.finish();
    let sizes = Sizes::from_iter(entries.iter().map(|it| (&*it.name, it.bytes)));
    require_recoverable(copier, folder, ledger, &sizes).await?;
    let gap = format!("a part of the history of the database {}", name(ledger));
    outcome.problems.extend(summary(&gap, lost));
    Ok(entries)
}

/// Fails if the copied objects lack one that the database's first start there needs.
async fn require_recoverable(
    copier: &Copier,
    folder: &str,
    ledger: &Value,
    sizes: &Sizes<'_>,
) -> Result<()> {
    let Some(current) = archives(ledger).last().filter(|_| ledger["removed_at"].is_null()) else {
        return Ok(());
    };
    let archive = format!("{folder}{}/", current["number"]);
    let last_known = current["newest_segment"].as_str().and_then(|name| name.parse().ok());
    match archive_check::check(&copier.destination.store, &archive, sizes, last_known).await {
        Err(failure) if is_local(&failure) => Err(Exit::NotFound.because(format!(
            "{0} cannot be rebuilt from the copy, as {1}; run `nilas db backup {0}` in the \
             original, and copy it again",
            name(ledger),
            failure.message
        ))),
        result => result,
    }
}
