//! A database's ledger, `_nilas/databases/ID/state.json`: which directory is current, which server may run, and which
//! archives exist. It is in the bucket, so a wake does not need the platform's Postgres. docs/FORMATS.md describes it.
//!
//! Three rules keep a database from losing commits:
//! - A server claims the ledger before it admits clients. One that finds another's claim there ends.
//! - An archive is written from one directory, on one timeline, by one method. A recovery or a change of method begins
//!   a new one, with its own credentials and stream, so a server that lingers cannot write to it.
//! - An archive is entered only with its first backup. Until then the previous one stays current, and the numbers of
//!   failed attempts are not used again.

use std::time::Duration;

use jiff::Timestamp;
use object_store::path::Path;
use serde::{Deserialize, Serialize};

use super::archives;
use super::stream::Method;
use crate::databases::Databases;
use crate::shared::document::Format;
use crate::shared::error::{ApiError, ErrorKind, Result};
use crate::shared::id::random_id;
use crate::shared::record::Record;

#[derive(Clone, PartialEq, Serialize, Deserialize)]
pub(super) struct Ledger {
    /// Rises with each write.
    pub counter: u64,
    /// As it was created, with the latest options.
    pub record: Record,
    /// The name of the current data directory: the number of the first archive that was written from it.
    pub generation: u64,
    /// The highest number that an archive has been given.
    pub last_number: u64,
    /// The random ID of the server that claimed it last.
    pub server: String,
    pub status: Status,
    /// The position of the checkpoint of the current directory's last clean stop.
    pub checkpoint: u64,
    /// Oldest first. It is empty until the database is created.
    pub archives: Vec<Archive>,
    /// When the data directory was deleted.
    pub removed_at: Option<Timestamp>,
    /// The last run of the current directory.
    pub run: Option<Run>,
    /// A random mark, which a running server removes.
    pub roll_call: Option<String>,
    /// Whether it was copied from another lake without its directory, and has not run since.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_copy: bool,
}

impl Format for Ledger {
    const VERSION: u32 = 1;
}

#[derive(Clone, PartialEq, Serialize, Deserialize)]
pub(super) struct Run {
    /// Its place in the directory's list, counted from 1.
    pub number: u64,
    pub id: String,
}

/// What became of the last server that used the current directory.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Status {
    /// It may still run.
    Started,
    Stopped,
    Crashed,
}

#[derive(Clone, PartialEq, Serialize, Deserialize)]
pub(super) struct Archive {
    pub number: u64,
    pub method: Method,
    /// That of its stream's login.
    pub password: String,
    /// The time of its first backup. No client was admitted between the end of the previous archive and this.
    pub began_at: Timestamp,
    /// The times from which its retained backups recover, oldest first.
    pub backups: Vec<Timestamp>,
    /// Where the server was after the last backup.
    pub backed_up: Position,
    /// Its newest segment at the last stop, or empty.
    pub newest_segment: String,
    /// Whether the bucket is known to have every acknowledged commit.
    pub is_complete: bool,
    /// Whether the next start must begin a new archive.
    pub is_closed: bool,
}

#[derive(Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Position {
    pub next_transaction: i64,
    pub wal_bytes: i64,
}

impl Archive {
    pub(super) fn new(number: u64, method: Method) -> Archive {
        Archive {
            number,
            method,
            password: random_id(),
            began_at: Timestamp::now(),
            backups: Vec::new(),
            backed_up: Position::default(),
            newest_segment: String::new(),
            is_complete: false,
            is_closed: false,
        }
    }
}

impl Ledger {
    /// That of a new database, which `server` has claimed for the archive 1.
    pub(super) fn new(record: &Record, server: &str) -> Ledger {
        Ledger {
            counter: 1,
            record: record.clone(),
            generation: 1,
            last_number: 1,
            server: server.to_owned(),
            status: Status::Started,
            checkpoint: 0,
            archives: Vec::new(),
            removed_at: None,
            run: None,
            roll_call: None,
            is_copy: false,
        }
    }

    pub(super) fn id(&self) -> &str {
        &self.record.database().id
    }

    pub(super) fn retention(&self) -> Duration {
        self.record.database().retention()
    }

    /// The beginning of the retention period.
    pub(super) fn retained_since(&self, now: Timestamp) -> Timestamp {
        now.checked_sub(self.retention()).unwrap_or(Timestamp::MIN)
    }

    /// The archive that was current at a time.
    pub(super) fn archive_at(&self, time: Timestamp) -> Option<&Archive> {
        self.archives.iter().rfind(|archive| archive.began_at <= time)
    }

    /// Keeps the newest backup that is not later than `start`, and all later ones.
    pub(super) fn prune(&mut self, start: Timestamp) {
        let oldest = self.archive_at(start).map_or(0, |archive| archive.number);
        self.archives.retain(|archive| archive.number >= oldest);
        for archive in &mut self.archives {
            let kept = archive.backups.iter().rposition(|time| *time <= start);
            archive.backups.drain(..kept.unwrap_or(0));
        }
    }

    /// Whether an archive is not listed, and no server can still enter it.
    pub(super) fn has_dropped(&self, number: u64) -> bool {
        let is_listed = self.archives.iter().any(|archive| archive.number == number);
        !is_listed && (number < self.last_number || self.removed_at.is_some())
    }

    /// The times of all backups, oldest first.
    pub(super) fn backups(&self) -> impl Iterator<Item = Timestamp> {
        self.archives.iter().flat_map(|archive| archive.backups.iter().copied())
    }

    pub(super) fn current(&self) -> Result<&Archive> {
        self.archives.last().ok_or_else(unfinished)
    }

    pub(super) fn current_mut(&mut self) -> Result<&mut Archive> {
        self.archives.last_mut().ok_or_else(unfinished)
    }

    pub(super) fn last_backup_at(&self) -> Option<Timestamp> {
        self.archives.last()?.backups.last().copied()
    }

    /// Fails if another server has claimed the ledger since this one.
    pub(super) fn check_claim(&self, server: &str) -> Result<()> {
        if self.server != server {
            return Err(ErrorKind::Conflict
                .error("another process has started, recovered or deleted the database"));
        }
        Ok(())
    }
}

fn unfinished() -> ApiError {
    ErrorKind::Conflict.error("its creation was not finished; delete it, and create it again")
}

pub(super) fn path(databases: &Databases, id: &str) -> Path {
    archives::folder(databases, id).join("state.json")
}

pub(super) async fn create(databases: &Databases, record: &Record, server: &str) -> Result<()> {
    let document =
        databases.platform.documents.at::<Ledger>(path(databases, &record.database().id));
    let creating = document.update(|stored| match stored {
        None => Ok(Ledger::new(record, server)),
        Some(_) => Err(ErrorKind::Conflict.error("its ID is in use; try again")),
    });
    databases.backups.remember(&creating.await?);
    Ok(())
}

pub(super) async fn read(databases: &Databases, id: &str) -> Result<Ledger> {
    let path = path(databases, id);
    let stored = databases.platform.documents.at::<Ledger>(path.clone()).read().await?;
    let ledger = require(stored, &path, id)?;
    databases.backups.remember(&ledger);
    Ok(ledger)
}

/// Applies `change` to the stored ledger, at most once. After an error it may have been applied.
pub(super) async fn update(
    databases: &Databases,
    id: &str,
    change: impl Fn(&mut Ledger) -> Result<()>,
) -> Result<Ledger> {
    let path = path(databases, id);
    let document = databases.platform.documents.at::<Ledger>(path.clone());
    // A change to a ledger that was put back must still replace the one that this process remembers.
    let known = databases.backups.ledger(id).map_or(0, |known| known.counter);
    let updating = document.update(|stored| {
        let mut ledger = require(stored, &path, id)?;
        change(&mut ledger)?;
        ledger.counter = ledger.counter.max(known) + 1;
        Ok(ledger)
    });
    let ledger = updating.await?;
    databases.backups.remember(&ledger);
    Ok(ledger)
}

fn require(stored: Option<Ledger>, path: &Path, id: &str) -> Result<Ledger> {
    let (kind, problem) = match stored {
        Some(ledger) if ledger.record.database.as_ref().is_some_and(|it| it.id == id) => {
            return Ok(ledger);
        }
        Some(_) => (ErrorKind::Conflict, "is that of another database"),
        None => (ErrorKind::Gone, "is missing"),
    };
    Err(kind.error(format!("the object {path} {problem}; restore it from a copy")))
}
