//! What the last pass found in a table, and when the table is due again. There is no I/O here.
//! A record never says that work is in progress, so no crash can leave a table stuck.

use serde::{Deserialize, Serialize};

/// An unchanged table whose passes keep failing is tried at most this many intervals apart.
const RETRY_INTERVALS_MAX: i64 = 30;
/// A longer wait for the next try was set by a clock that was ahead.
const RETRY_WAIT_MAX_MS: i64 = 86_400_000;

/// The member names are those in the responses of `nilas-query`. `None` is unknown.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(super) struct Figures {
    pub data_files: Option<u64>,
    pub small_files: Option<u64>,
    pub data_bytes: Option<u64>,
    pub snapshots: Option<u64>,
    pub history_since_ms: Option<i64>,
    pub reclaimable_bytes: Option<u64>,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Record {
    /// The metadata file before the pass. A pass that commits is thus followed by another.
    pub metadata_location: String,
    /// When the pass ended.
    pub checked_ms: i64,
    /// The end of the last pass without problems.
    pub maintained_ms: Option<i64>,
    /// When there is work even without a commit.
    pub due_ms: Option<i64>,
    /// The table's property turns maintenance off.
    pub is_off: bool,
    pub is_daily: bool,
    /// Compaction is unfinished, or waits for the table to become quiet.
    pub is_unsettled: bool,
    /// Another table or catalog used, or may have used, files in its folders.
    pub is_shared: bool,
    pub figures: Figures,
    /// What keeps due work from being done.
    pub problems: Vec<String>,
    /// Since when every pass has had problems.
    pub blocked_since_ms: Option<i64>,
    /// What limits maintenance by design.
    pub notes: Vec<String>,
}

impl Record {
    pub(crate) fn is_due(&self, metadata_location: &str, now_ms: i64) -> bool {
        self.is_daily
            || self.metadata_location != metadata_location
            || self.due_ms.is_some_and(|due_ms| {
                due_ms <= now_ms
                    || (!self.problems.is_empty() && due_ms - now_ms > RETRY_WAIT_MAX_MS)
            })
    }

    pub(crate) fn make_due_by(&mut self, time_ms: i64) {
        self.due_ms = Some(self.due_ms.map_or(time_ms, |due_ms| due_ms.min(time_ms)));
    }

    /// Completes the record of a pass that has just ended.
    pub(crate) fn follow(&mut self, previous: &Record, now_ms: i64, interval_ms: i64) {
        // The later record wins in the ledger, also if the previous one came from a clock that is ahead.
        self.checked_ms = now_ms.max(previous.checked_ms.saturating_add(1));
        self.maintained_ms = previous.maintained_ms;
        if !self.problems.is_empty() {
            let since_ms = previous.blocked_since_ms.unwrap_or(now_ms).min(now_ms);
            self.blocked_since_ms = Some(since_ms);
            // Waiting as long as it has been blocked doubles the pause each time.
            let pause_ms = (now_ms - since_ms).clamp(0, RETRY_INTERVALS_MAX * interval_ms);
            self.due_ms = Some(now_ms + pause_ms);
        } else if !self.is_off {
            self.maintained_ms = Some(now_ms);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_settled_table_is_due_only_after_a_commit_or_at_its_time() {
        let mut record = Record { metadata_location: "1".into(), ..Record::default() };
        record.follow(&Record::default(), 100, 10);
        assert!(!record.is_due("1", i64::MAX) && record.is_due("2", 100));
        record.make_due_by(500);
        record.make_due_by(900);
        assert!(!record.is_due("1", 499) && record.is_due("1", 500));
    }

    #[test]
    fn failures_back_off_and_stay_overdue_until_a_pass_succeeds() {
        let mut previous = Record { maintained_ms: Some(5), ..Record::default() };
        for (now_ms, due_ms) in [(100, 100), (110, 120), (120, 140), (9000, 9300)] {
            let mut record = Record { problems: vec!["starved".into()], ..Record::default() };
            record.follow(&previous, now_ms, 10);
            assert_eq!((record.due_ms, record.blocked_since_ms), (Some(due_ms), Some(100)));
            assert_eq!(record.maintained_ms, Some(5));
            previous = record;
        }
        assert!(!previous.is_due("", 9299) && previous.is_due("", -RETRY_WAIT_MAX_MS));
        let mut record = Record::default();
        record.follow(&previous, 8000, 10);
        assert_eq!((record.maintained_ms, record.blocked_since_ms), (Some(8000), None));
        assert!(record.checked_ms > previous.checked_ms);
    }
}
