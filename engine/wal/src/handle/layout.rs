//! Adds the logs of attached streams to the layout, and removes them.
//!
//! A database that sleeps does both many times a day. So a log that returns gets its former number, since a store keeps a
//! fence for every number that it has seen. This is safe because terms are revisions of the layout, so each new term is above
//! all those of the removed log.

use std::cell::RefCell;
use std::collections::BTreeMap;

use nilas_durable::{Log, LogError, Objects};
use nilas_ec::{Durability, LogName, StreamId};

use super::{Entry, Streams};
use crate::archive::{MARKER_BYTES_MAX, MARKER_NAME, Marker};

/// The limit that `Local::put_log` enforces.
const NAMED_LOGS_MAX: usize = 1024;
/// The numbers that a shard remembers.
const KNOWN_LOGS_MAX: usize = 4096;

/// The logs that have been attached on a shard.
pub(super) type KnownLogs = RefCell<BTreeMap<LogName, StreamId>>;

impl Streams {
    /// Refuses what this node cannot do, before a running stream is replaced.
    pub(super) fn check_settings(&self, entry: &Entry) -> Result<(), LogError> {
        if entry.settings.durability == Some(Durability::Quorum)
            && self.local.shard.cluster.is_none()
        {
            let problem = "quorum durability needs a cluster; add [cluster], or choose local";
            return Err(LogError::Invalid(problem.to_owned()));
        }
        self.local.check_bucket(&entry.settings.location.bucket).map_err(LogError::Invalid)
    }

    /// Adds an entry's log if the layout lacks it, and sets its durability.
    pub(super) async fn add_log(&self, entry: &Entry) -> Result<(), LogError> {
        let former = self.known_logs.borrow().get(&entry.log).copied();
        if former.is_none() {
            self.probe(entry).await?;
        }
        let (name, choice) = (entry.log.clone(), entry.settings.durability);
        let adding =
            self.wal.0.mailboxes.run(0, move |first| async move {
                first.local.put_log(&name, choice, former).await
            });
        let Some(number) = adding.await.ok_or_else(stopping)??.find(&entry.log) else {
            return Err(LogError::Unavailable(format!(
                "a cluster has at most {NAMED_LOGS_MAX} WAL streams and block devices; remove one"
            )));
        };
        let mut known = self.known_logs.borrow_mut();
        if known.len() >= KNOWN_LOGS_MAX {
            known.clear();
        }
        known.insert(entry.log.clone(), number);
        Ok(())
    }

    /// Tests the origin's conditional writes, which takes many seconds at some. So it is done once for a bucket, and not
    /// for an archive that has had a stream: the first commit after a wake would wait for it.
    async fn probe(&self, entry: &Entry) -> Result<(), LogError> {
        let (location, choice) = (&entry.settings.location, entry.settings.durability);
        // This waits for the store of a node that is starting.
        match self.local.find_log(&entry.log).await {
            Err(LogError::NotFound) => {}
            result => return result.map(drop),
        }
        let objects = Objects::new(&self.local, location.bucket.clone());
        if let Ok(Some(stored)) =
            objects.get(&location.key(MARKER_NAME), None, MARKER_BYTES_MAX).await
            && Marker::decode(&stored.bytes, location).is_ok_and(|marker| marker.is_streamed)
        {
            return Ok(());
        }
        let (bucket, mut probed) = (&location.bucket, self.wal.0.probed_buckets.lock().await);
        if !probed.contains(bucket) {
            self.local.create_log(&entry.log, choice, bucket, &location.key("")).await?;
            probed.insert(bucket.clone());
        }
        Ok(())
    }

    /// Removes a log whose records are all in the bucket. Fails if it has a later term, which may have further records.
    pub(super) async fn remove_log(&self, log: &Log) -> Result<(), LogError> {
        let (number, term) = (log.stream(), log.term().term);
        let removing = self.wal.0.mailboxes.run(0, move |first| async move {
            let updating = first.local.update_layout(|layout| {
                // A log without a term was closed clean.
                if layout.active(number).is_none_or(|active| active.term == term) {
                    layout.logs.remove(&number);
                }
            });
            updating.await
        });
        if removing.await.ok_or_else(stopping)??.find(log.name()).is_some() {
            let problem = "the stream's log was taken over meanwhile; try again";
            return Err(LogError::Unavailable(problem.to_owned()));
        }
        Ok(())
    }
}

fn stopping() -> LogError {
    LogError::Unavailable("the node is stopping".to_owned())
}
