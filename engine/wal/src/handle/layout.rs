//! Adds the logs of attached streams to the layout, and removes them.
//!
//! A database that sleeps does both many times a day. So a log that returns gets its former number: a store keeps a fence
//! for every number that it has seen, and a new log needs a probe of the origin. This is safe because terms are revisions of
//! the layout, so each new term is above all those of the removed log.

use std::cell::RefCell;
use std::collections::BTreeMap;

use nilas_durable::{Durability, Log, LogError, LogName, StreamId};

use super::{Entry, Streams};
use crate::StreamSettings;

/// The numbers that a shard remembers.
const KNOWN_LOGS_MAX: usize = 4096;

/// The logs that have been attached on a shard.
pub(super) type KnownLogs = RefCell<BTreeMap<LogName, StreamId>>;

impl Streams {
    /// Refuses what this node cannot do, before a running stream is replaced.
    pub(super) fn check_settings(&self, settings: &StreamSettings) -> Result<(), LogError> {
        if settings.durability == Durability::Quorum && self.local.shard.cluster.is_none() {
            let problem = "quorum durability needs a cluster; add [cluster], or choose local";
            return Err(LogError::Invalid(problem.to_owned()));
        }
        self.local.check_bucket(&settings.location.bucket).map_err(LogError::Invalid)
    }

    /// Adds an entry's log if the layout lacks it, and sets its durability.
    pub(super) async fn add_log(&self, entry: &Entry) -> Result<(), LogError> {
        let known = self.known_logs.borrow().get(&entry.log).copied();
        let Some(number) = known else { return self.create_log(entry).await };
        let (name, tolerate) = (entry.log.clone(), entry.settings.durability.tolerance());
        let adding = self.wal.0.mailboxes.run(0, move |first| async move {
            let updating = first.local.update_layout(|layout| {
                let number = layout.find(&name).unwrap_or(number);
                let log = layout.logs.entry(number).or_default();
                (log.name, log.tolerate) = (Some(name.clone()), tolerate);
            });
            updating.await
        });
        adding.await.ok_or_else(stopping)??;
        Ok(())
    }

    async fn create_log(&self, entry: &Entry) -> Result<(), LogError> {
        let StreamSettings { location, durability, .. } = &entry.settings;
        let (bucket, prefix) = (&location.bucket, location.key(""));
        let number = self.local.create_log(&entry.log, *durability, bucket, &prefix).await?;
        let mut known = self.known_logs.borrow_mut();
        if known.len() >= KNOWN_LOGS_MAX {
            known.clear();
        }
        known.insert(entry.log.clone(), number);
        Ok(())
    }

    /// Removes a log whose records are all in the bucket. Fails if it has a later term, which may have further records.
    pub(super) async fn remove_log(&self, log: &Log) -> Result<(), LogError> {
        let (number, term) = (log.stream(), log.term().term);
        let removing = self.wal.0.mailboxes.run(0, move |first| async move {
            let updating = first.local.update_layout(|layout| {
                if layout.active(number).is_some_and(|active| active.term == term) {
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
