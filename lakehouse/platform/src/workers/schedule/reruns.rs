//! What a record says about running an interval late, or a second time.

use crate::shared::record::{OutputMode, Record};

impl Record {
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
}
