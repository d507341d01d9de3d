//! The routes that take a backup, restore a copy of a database, and recover a lost data directory.
//! A restore chooses its source and archive here, and `server` does the replay. All continue if the client disconnects.

use std::sync::Arc;

use axum::body::Body;
use axum::extract::{Path, State};
use axum::routing::post;
use axum::{Json, Router};
use http::Uri;
use jiff::Timestamp;
use nilas_base::human_duration;
use serde::Deserialize;

use super::backups::InUse;
use super::ledger::{self, Archive, Ledger};
use super::server::{CopySource, Source};
use super::{Description, archives, describe, detached, exclusive, find, stream, wake};
use crate::databases::Databases;
use crate::shared::caller::Admin;
use crate::shared::error::{ErrorKind, Result};
use crate::shared::record::{Database, Record};
use crate::shared::registry::{self, Author};
use crate::shared::request;

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Restore {
    /// Of the new database.
    name: String,
    to: Option<String>,
}

#[derive(Deserialize)]
struct Recovery {
    #[serde(default)]
    keep_directory: bool,
}

pub(crate) fn routes() -> Router<Arc<Databases>> {
    Router::new()
        .route("/v1/databases/{name}/backup", post(back_up))
        .route("/v1/databases/{name}/flush", post(flush))
        .route("/v1/databases/{name}/recover", post(recover))
        .route("/v1/databases/{name}/restore", post(restore))
}

async fn back_up(
    _: Admin,
    State(databases): State<Arc<Databases>>,
    Path(name): Path<String>,
) -> Result<Json<Description>> {
    detached(async move {
        wake(&databases, &find(&databases, &name)?.record).await?.server().back_up().await?;
        describe(&databases, &name).await
    })
    .await
}

/// Responds once the bucket has every commit that was acknowledged before the request.
async fn flush(
    _: Admin,
    State(databases): State<Arc<Databases>>,
    Path(name): Path<String>,
) -> Result<Json<Description>> {
    detached(async move {
        let record = find(&databases, &name)?.record.clone();
        let ledger = ledger::read(&databases, &record.database().id).await?;
        if !ledger.current()?.is_complete {
            catch_up(&databases, &ledger).await?;
        }
        let ledger = ledger::read(&databases, ledger.id()).await?;
        if !archives::inventory(&databases, ledger.id(), ledger.current()?).await?.is_intact {
            wake(&databases, &record).await?.server().back_up().await?;
        }
        describe(&databases, &name).await
    })
    .await
}

async fn recover(
    Author { context: databases, access_key }: Author<Databases>,
    Path(name): Path<String>,
    uri: Uri,
) -> Result<Json<Description>> {
    let Recovery { keep_directory } = request::query(&uri)?;
    let source = if keep_directory { Source::Directory } else { Source::Recovery };
    let record = find(&databases, &name)?.record.clone();
    detached(async move {
        let exclusive = exclusive(&databases, &record).await?;
        let awake = exclusive.start(record.clone(), source).await?;
        drop(exclusive);
        // The ledger has decided it. The revision is only for the history.
        let generation = awake.server().generation();
        let recording =
            registry::databases::recover(&databases.context, &record, generation, &access_key);
        if let Err(error) = recording.await {
            tracing::warn!("the recovery of the database {name} is not in its history: {error}");
        }
        let mut description = describe(&databases, &name).await?;
        description.warning = awake.server().warning().map(str::to_owned);
        Ok(description)
    })
    .await
}

async fn restore(
    Author { context: databases, access_key }: Author<Databases>,
    Path(source): Path<String>,
    body: Body,
) -> Result<Json<Description>> {
    let Restore { name, to } = request::json(body).await?;
    let to = to.as_deref().map(parse_past_time).transpose()?;
    detached(async move {
        let ledger = find_source(&databases, &source, to).await?;
        let _retained = InUse::by_restore(&databases, ledger.id());
        let id = Database::new_id();
        let database = Database { id, generation: 1, ..ledger.record.database().clone() };
        let record =
            Record { name: name.clone(), database: Some(database), ..ledger.record.clone() };
        let mut archive = archive_at(&ledger, to)?.clone();
        let mut warning = None;
        if archive.number == ledger.current()?.number && !archive.is_complete && !ledger.is_copy {
            match complete_archive(&databases, &ledger).await {
                Ok(()) => archive.is_complete = true,
                // The replay then insists on a later commit, which shows that nothing before it is missing.
                Err(_) if to.is_some() => {}
                // A deleted database will archive nothing more.
                Err(error) if error.kind == ErrorKind::NotFound => {
                    warning = Some(format!("the bucket may lack the last commits of {source}"));
                }
                Err(error) => {
                    let problem = format!("the bucket may lack the last commits of {source}");
                    return Err(error.kind.error(format!("{problem}, because {error}")));
                }
            }
        }
        let copy = CopySource::new(&databases, ledger.id(), &archive, to).await?;
        super::create(&databases, record, Source::Copy(Box::new(copy)), &access_key).await?;
        let mut description = describe(&databases, &name).await?;
        description.warning = warning;
        Ok(description)
    })
    .await
}

fn parse_past_time(text: &str) -> Result<Timestamp> {
    let problem = match text.trim().parse::<Timestamp>() {
        Ok(time) if time <= Timestamp::now() => return Ok(time),
        Ok(time) => format!("{time} is in the future; check its offset from UTC, or give no time"),
        Err(_) => "the time needs an offset from UTC, as in 2026-03-01T13:30:00Z or \
            '2026-03-01 14:30:00+01'"
            .to_owned(),
    };
    Err(ErrorKind::InvalidInput.error(problem))
}

/// The database that had a name at a time, or else the last that has had it.
async fn find_source(databases: &Databases, name: &str, to: Option<Timestamp>) -> Result<Ledger> {
    let had_begun = |ledger: &Ledger| {
        ledger.archives.first().is_some_and(|first| to.is_none_or(|to| first.began_at <= to))
    };
    let mut found = match find(databases, name) {
        Ok(live) => Ok(ledger::read(databases, &live.record.database().id).await?),
        Err(unknown) => Err(unknown),
    };
    if found.as_ref().is_ok_and(had_begun) {
        return found;
    }
    for deletion in
        registry::databases::deleted(databases).await?.iter().filter(|it| it.name == name)
    {
        // For a time after this deletion, only its successor could be meant.
        if found.as_ref().is_ok_and(|it| had_begun(it) || to > Some(deletion.created_at)) {
            break;
        }
        found = match ledger::read(databases, &deletion.record.database().id).await {
            Ok(ledger) if !ledger.archives.is_empty() => Ok(ledger),
            Err(error) if error.kind != ErrorKind::Gone => return Err(error),
            _ => {
                let time = deletion.created_at;
                let message =
                    format!("{name} was deleted at {time:.0}, and its backups have expired");
                return Err(ErrorKind::Gone.error(message));
            }
        };
    }
    found
}

/// The archive that was current at a time within the retained period.
fn archive_at(ledger: &Ledger, to: Option<Timestamp>) -> Result<&Archive> {
    let Some(to) = to else { return ledger.current() };
    let oldest =
        ledger.backups().next().unwrap_or_default().max(ledger.retained_since(Timestamp::now()));
    let archive = ledger.archive_at(to).filter(|_| oldest <= to);
    archive.ok_or_else(|| {
        let (name, period) = (&ledger.record.name, human_duration(ledger.retention()));
        ErrorKind::Gone.error(format!(
            "{to} is outside the retained period of {name}, which begins at {oldest} with a \
             retention of {period}; choose a later time"
        ))
    })
}

/// Succeeds once the bucket has every commit that has been acknowledged, perhaps in a new archive.
async fn catch_up(databases: &Arc<Databases>, ledger: &Ledger) -> Result<()> {
    if ledger.is_copy {
        return Ok(());
    }
    let archive = ledger.current()?;
    match wake(databases, &ledger.record).await {
        Ok(awake) => awake.server().archive_wal().await,
        // Without the directory, the node's log is all that there is.
        Err(error) => match archives::stream_of(databases, &ledger.record, archive) {
            Some(stream) if !archive.is_closed => stream::flush(databases, &stream).await,
            _ => Err(error),
        },
    }
}

/// The same, but they must be in the archive that `ledger` calls current.
async fn complete_archive(databases: &Arc<Databases>, ledger: &Ledger) -> Result<()> {
    catch_up(databases, ledger).await?;
    if ledger::read(databases, ledger.id()).await?.current()?.number != ledger.current()?.number {
        return Err(ErrorKind::Unavailable.error("it has just begun a new archive; try again"));
    }
    Ok(())
}
