//! What a record says about running an interval late, or a second time.

use super::{OutputMode, Record, Trigger};
use crate::shared::tables::TableName;

impl Record {
    pub(crate) fn is_scheduled(&self) -> bool {
        self.triggers.iter().any(|it| matches!(it, Trigger::Cron(_)))
    }

    pub(crate) fn has_mode(&self, mode: OutputMode) -> bool {
        self.outputs.values().any(|output| output.mode == mode)
    }

    pub(crate) fn writes_tables(&self) -> bool {
        self.written_tables().next().is_some()
    }

    /// Whether a second run of an interval could add its rows again.
    pub(crate) fn adds_rows(&self) -> bool {
        self.has_mode(OutputMode::Append) || !self.grants.write.is_empty()
    }

    /// Whether the grants suggest a running total, in the worker or in a receiver of its messages.
    pub(crate) fn may_count_twice(&self) -> bool {
        let grants = &self.grants;
        !grants.queues.is_empty() || self.written_tables().any(|it| grants.read.contains(it))
    }

    /// Whether nothing in the record speaks against running an interval again.
    pub(crate) fn can_repeat(&self) -> bool {
        !self.adds_rows() && !self.may_count_twice()
    }

    /// Whether stale intervals run again by themselves. Grants alone cannot allow that, since any program may change
    /// its state and emit events.
    pub(crate) fn can_follow(&self) -> bool {
        let has_only_outputs = !self.outputs.is_empty() && self.grants.databases.is_empty();
        self.follow_redo && has_only_outputs && self.can_repeat()
    }

    /// Whether its tables hold rows of every interval, and not only those of the last.
    pub(crate) fn keeps_intervals(&self) -> bool {
        self.adds_rows() || self.outputs.values().any(|it| it.mode != OutputMode::Replace)
    }

    /// Whether it runs the intervals that it has missed, whatever its `catchup` is.
    pub(crate) fn fills_holes(&self) -> bool {
        self.keeps_intervals() && !self.adds_rows()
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
