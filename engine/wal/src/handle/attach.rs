//! Streams that are added and removed at run time.
//!
//! The node stores nothing about such a stream but its log. After a restart, the log keeps the acknowledged WAL until the
//! location is attached or detached again. Detaching needs no server: it stops receiving, uploads, and only then removes
//! the log. So **if the layout has no log for a location, the bucket has all WAL that was acknowledged for it**.
//!
//! In a cluster, any member takes these requests. Only the log's owner keeps an entry, and no member stands by.

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use nilas_durable::LogError;
use nilas_ec::{Durability, LogName};
use nilas_net::postgres::ConnectionString;
use tokio::sync::Notify;

use super::entry::Entry;
use super::forward::Call;
use super::{RequestError, Streams, Wal, log_name};
use crate::archive::Location;
use crate::{Connector, Report, StreamSettings};

/// The streams that a node receives. Each holds its open segment in memory.
const STREAMS_MAX: usize = 256;
/// How long a request waits for an earlier one of the same location.
const QUEUE_TIME_MAX: Duration = Duration::from_secs(20);

impl Wal {
    /// Starts a stream, or changes how an attached one connects. Returns once its log is open, without waiting for
    /// Postgres. If another member is receiving the location's WAL, the stream stays there, and the report has no positions.
    pub async fn attach(&self, settings: StreamSettings) -> Result<Report, RequestError> {
        let location = settings.location.clone();
        let entry = Entry::attached(settings);
        self.at_home(&location, |streams, _| async move { streams.attach(entry).await }).await
    }

    /// The location of a stream on this node.
    pub fn location_of(&self, name: &str) -> Option<Location> {
        let entries = self.entries();
        let entry = entries.iter().find(|entry| entry.settings.name == name)?;
        Some(entry.settings.location.clone())
    }

    /// Stops an attached stream, uploads its WAL and removes its log, also if only the log is left. Success shows that the
    /// bucket has all acknowledged WAL. After a failed upload, the stream remains and keeps trying to upload.
    pub async fn detach(&self, name: &str, location: &Location) -> Result<(), RequestError> {
        let name = name.to_owned();
        self.at_home(
            location,
            |streams, location| async move { streams.detach(name, &location).await },
        )
        .await
    }
}

impl Streams {
    async fn attach(&self, wanted: Entry) -> Result<Report, RequestError> {
        let _change = self.begin_change(&wanted.log).await?;
        self.check_settings(&wanted).map_err(log_failure)?;
        let current = self.entry(&wanted.log);
        let entry = match current.filter(|it| it.is_attached && it.is_like(&wanted)) {
            Some(entry) if self.find(&entry).is_some() => return Ok(entry.report()),
            Some(entry) => entry,
            None => self.insert(wanted)?,
        };
        let opening = async {
            self.add_log(&entry).await?;
            self.local.acquire_log(&entry.log).await
        };
        match opening.await.inspect_err(|_| self.remove(&entry)) {
            Ok(_) => Ok(entry.report()),
            Err(busy @ LogError::Busy { .. }) => {
                self.remote_report(&entry).await.ok_or_else(|| log_failure(busy))
            }
            Err(error) => Err(log_failure(error)),
        }
    }

    pub(super) async fn detach(
        &self,
        name: String,
        location: &Location,
    ) -> Result<(), RequestError> {
        let log_name = log_name(location);
        let _change = self.begin_change(&log_name).await?;
        let entry = match self.entry(&log_name) {
            Some(entry) if entry.is_attached && entry.settings.name == name => entry,
            _ => self.insert(entry_without_server(name, location))?,
        };
        entry.begin_detaching();
        if let Some(stream) = self.find(&entry) {
            stream.stop_receiving();
        }
        let log = match self.local.acquire_log(&log_name).await.inspect_err(|_| self.remove(&entry))
        {
            Ok(log) => log,
            Err(LogError::NotFound) => return Ok(()),
            Err(busy @ LogError::Busy { .. }) => {
                let result = self.forward(location, Call::Detach).await;
                return result.unwrap_or_else(|| Err(log_failure(busy)));
            }
            Err(error) => return Err(log_failure(error)),
        };
        // A stream that cannot read its archive cannot flush, and need not if it has no record.
        let is_recovered = self.find(&entry).is_some_and(|stream| stream.is_recovered.get());
        if is_recovered || log.start() < log.end() {
            self.flush(&entry).await?;
        }
        self.remove_log(&log).await.map_err(log_failure)?;
        self.remove(&entry);
        tracing::info!(stream = &entry.settings.name, "detached; {location} has all its WAL");
        Ok(())
    }

    /// Adds an entry in place of the attached one of its location.
    fn insert(&self, entry: Entry) -> Result<Arc<Entry>, RequestError> {
        let mut entries = self.wal.entries();
        for other in entries.iter() {
            check_conflict(&entry, other).map_err(RequestError::Invalid)?;
        }
        let others = entries.iter().filter(|other| other.log != entry.log).count();
        if others >= STREAMS_MAX && !entry.is_detaching() {
            return Err(RequestError::Unavailable(format!(
                "a node receives at most {STREAMS_MAX} WAL streams; detach one, or use another node"
            )));
        }
        let entry = Arc::new(entry);
        entries.retain(|other| other.log != entry.log);
        entries.push(Arc::clone(&entry));
        self.close(&entry.log);
        Ok(entry)
    }

    fn remove(&self, entry: &Entry) {
        self.wal.entries().retain(|other| other.log != entry.log);
        self.close(&entry.log);
    }

    /// Ends a stream. Its records stay in the store.
    fn close(&self, log: &LogName) {
        if let Some(stream) = self.open.borrow_mut().remove(log) {
            stream.log.close();
        }
    }

    /// Forgets this shard's attached streams whose logs another member has taken over or removed.
    pub(super) fn remove_moved_entries(&self) {
        let (node, view) = (&self.local.node, self.local.view());
        let is_owned = |log: &LogName| {
            let term = view.layout.find(log).and_then(|id| view.layout.active(id));
            term.is_some_and(|term| term.owner.store == node.superblock.store)
        };
        let has_moved = |entry: &&Arc<Entry>| {
            entry.is_attached
                && node.home_shard(&entry.log) == self.local.shard.id.index()
                && !self.changes.logs.borrow().contains(&entry.log)
                && self.find(entry).is_none_or(|stream| stream.log.is_closed())
                && !is_owned(&entry.log)
        };
        let moved: Vec<_> = self.wal.entries().iter().filter(has_moved).cloned().collect();
        for entry in moved {
            self.remove(&entry);
        }
    }

    async fn begin_change(&self, log: &LogName) -> Result<Change<'_>, RequestError> {
        let changes = &self.changes;
        let waiting = async {
            while !changes.logs.borrow_mut().insert(log.clone()) {
                changes.ended.notified().await;
            }
            Change { changes, log: log.clone() }
        };
        self.local.shard.reactor.timeout(QUEUE_TIME_MAX, waiting).await.map_err(|_| {
            let problem = "an earlier request for this location is still running; check that the \
                origin responds, and try again";
            RequestError::Unavailable(problem.to_owned())
        })
    }
}

/// The logs that are being attached or detached on a shard.
#[derive(Default)]
pub(super) struct Changes {
    logs: RefCell<BTreeSet<LogName>>,
    ended: Notify,
}

/// Excludes other changes of a log until it is dropped.
struct Change<'a> {
    changes: &'a Changes,
    log: LogName,
}

impl Drop for Change<'_> {
    fn drop(&mut self) {
        self.changes.logs.borrow_mut().remove(&self.log);
        self.changes.ended.notify_waiters();
    }
}

fn check_conflict(entry: &Entry, other: &Entry) -> Result<(), String> {
    let StreamSettings { name, location, .. } = &other.settings;
    match (entry.settings.name == *name, entry.log == other.log) {
        (false, false) => Ok(()),
        _ if !other.is_attached => Err(format!(
            "the stream {name} for {location} is a [[wal]] entry; change it in the configuration"
        )),
        (true, true) => Ok(()),
        (false, true) if other.is_detaching() => Ok(()),
        _ => Err(format!(
            "the stream {name} is attached for {location}; use that name and location together, or \
             neither"
        )),
    }
}

/// An entry that only uploads what a log holds.
pub(super) fn entry_without_server(name: String, location: &Location) -> Entry {
    let entry = Entry::attached(StreamSettings {
        name,
        connector: Connector::new(ConnectionString::single("", 0, "", None), None),
        slot: String::new(),
        location: location.clone(),
        durability: Some(Durability::default()),
    });
    entry.begin_detaching();
    entry
}

fn log_failure(error: LogError) -> RequestError {
    match error {
        LogError::Invalid(problem) => RequestError::Invalid(problem),
        LogError::Busy { owner } => {
            RequestError::Unavailable(format!("node {owner} runs this stream; use that node"))
        }
        error => RequestError::Unavailable(error.to_string()),
    }
}
