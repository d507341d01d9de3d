//! What a record says about the tables that a worker writes and follows.

use std::collections::BTreeSet;

use super::{Cron, OutputMode, Record, Trigger};
use crate::shared::cloud_event::COMMIT_TYPE;
use crate::shared::tables::TableName;

impl Record {
    pub(crate) fn cron(&self) -> Option<&Cron> {
        self.triggers.iter().find_map(|trigger| match trigger {
            Trigger::Cron(cron) => Some(cron),
            _ => None,
        })
    }

    pub(crate) fn is_scheduled(&self) -> bool {
        self.cron().is_some()
    }

    pub(crate) fn has_queue_trigger(&self) -> bool {
        self.triggers.iter().any(|it| matches!(it, Trigger::Queue { .. }))
    }

    /// Whether it has a trigger on commits or on a queue.
    pub(crate) fn is_subscriber(&self) -> bool {
        let is_commit = |it: &Trigger| matches!(it, Trigger::Event { event_type, .. } if event_type == COMMIT_TYPE);
        self.has_queue_trigger() || self.triggers.iter().any(is_commit)
    }

    pub(crate) fn writes_only_outputs(&self) -> bool {
        let grants = &self.grants;
        grants.write.is_empty() && grants.queues.is_empty() && grants.databases.is_empty()
    }

    /// The outputs' tables in which an edit by hand marks the worker.
    pub(crate) fn guarded_outputs(&self) -> impl Iterator<Item = &TableName> {
        let tables = self.outputs.values().map(|it| &it.table);
        tables.filter(|it| self.time_columns.get(*it) != Some(&None))
    }

    pub(crate) fn has_mode(&self, mode: OutputMode) -> bool {
        self.outputs.values().any(|output| output.mode == mode)
    }

    pub(crate) fn writes_tables(&self) -> bool {
        self.written_tables().next().is_some()
    }

    /// For a message.
    pub(crate) fn written_names(&self) -> String {
        Vec::from_iter(BTreeSet::from_iter(self.written_tables().map(TableName::to_string)))
            .join(", ")
    }

    /// Whether a second run of an interval could add its rows again.
    pub(crate) fn adds_rows(&self) -> bool {
        self.has_mode(OutputMode::Append) || !self.grants.write.is_empty()
    }

    /// The tables whose commits can make its intervals stale. Its own commits would do so without end.
    pub(crate) fn followed_tables(&self) -> impl Iterator<Item = &TableName> {
        let has_position = self.is_scheduled() && self.writes_tables();
        self.grants.read.iter().filter(move |name| {
            has_position
                && !name.is_system()
                && self.time_columns.get(*name) != Some(&None)
                && self.written_tables().all(|it| it != *name)
        })
    }
}
