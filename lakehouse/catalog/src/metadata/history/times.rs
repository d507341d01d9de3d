//! The times from which grace periods count.
//!
//! Iceberg's metadata says when a snapshot was written, by its writer's clock. It does not say when a tag was set or
//! dropped. Where that leaves a snapshot's use unrecorded, the catalog adds its own time as a table property.

use std::collections::BTreeSet;

use nilas_iceberg::maintenance::{DELETION_LIST_PREFIX, REFERENCED_PREFIX, RETIRED_PREFIX};
use serde_json::Value;

use super::{CLOCK_SKEW_MAX_MS, MAIN_BRANCH, Metadata, Snapshot};

/// A time in the metadata stands for the commit's if it is at most this much earlier.
const PRECISION_MS: i64 = 60_000;

impl Metadata {
    /// The snapshots of `base` that are gone.
    pub(crate) fn removed_snapshots(&self, base: &Self) -> Vec<i64> {
        // Commits append, so nothing was removed if the last snapshot is still in its place.
        let last = base.snapshots.len().saturating_sub(1);
        if self.snapshots.get(last).map(Snapshot::id) == base.snapshots.last().map(Snapshot::id) {
            return Vec::new();
        }
        let kept: BTreeSet<i64> = self.snapshots.iter().map(Snapshot::id).collect();
        base.snapshots.iter().map(Snapshot::id).filter(|id| !kept.contains(id)).collect()
    }

    /// Records which references this commit to `base` has set, and which snapshots it has retired.
    pub(crate) fn record_times(&mut self, base: &Self, removed: &[i64], now_ms: i64) {
        let is_recent = |time_ms: i64| time_ms >= now_ms - PRECISION_MS;
        let is_old = |id| self.snapshot(id).is_some_and(|it| !is_recent(it.numbers.timestamp_ms));
        let mut changes = Vec::new();
        for (name, old) in &base.refs {
            let head = self.refs.get(name).map(|it| it.snapshot_id);
            let is_recorded = match head {
                None => false,
                Some(id) if id == old.snapshot_id => true,
                Some(_) if name == MAIN_BRANCH => {
                    self.snapshot_log.last().is_some_and(|it| is_recent(it.timestamp_ms))
                }
                Some(id) => {
                    self.snapshot(id).and_then(Snapshot::parent_id) == Some(old.snapshot_id)
                        && !is_old(id)
                }
            };
            if !is_recorded && is_old(old.snapshot_id) {
                changes.push((format!("{RETIRED_PREFIX}{}", old.snapshot_id), true));
            }
            if head.is_none() {
                changes.push((format!("{REFERENCED_PREFIX}{name}"), false));
            }
        }
        for (name, new) in &self.refs {
            if name != MAIN_BRANCH && base.refs.get(name) != Some(new) {
                changes.push((format!("{REFERENCED_PREFIX}{name}"), is_old(new.snapshot_id)));
            }
        }
        changes.extend(removed.iter().map(|id| (format!("{RETIRED_PREFIX}{id}"), false)));
        for (property, is_set) in changes {
            if is_set {
                self.properties.insert(property, now_ms.to_string().into());
            } else {
                self.properties.remove(&property);
            }
        }
    }

    /// Whether a commit was made by a clock that was further ahead than any writer's may be.
    pub(crate) fn is_from_future(&self, now_ms: i64) -> bool {
        self.last_updated_ms > now_ms.saturating_add(CLOCK_SKEW_MAX_MS)
    }

    /// Moves all later times back to `now_ms`. Those of snapshots stay a millisecond apart, because Java's time travel
    /// takes the first of several with the same time.
    pub(crate) fn correct_times(&mut self, now_ms: i64) {
        let written = self.snapshots.iter().map(|it| it.numbers.timestamp_ms);
        let all = written.chain(self.snapshot_log.iter().map(|it| it.timestamp_ms));
        let later = Vec::from_iter(BTreeSet::from_iter(all.filter(|time_ms| *time_ms > now_ms)));
        let corrected =
            |time_ms: i64| time_ms.min(now_ms + later.partition_point(|it| *it <= time_ms) as i64);
        self.last_updated_ms = corrected(self.last_updated_ms);
        let logged_snapshots = self.snapshot_log.iter_mut().map(|it| &mut it.timestamp_ms);
        let logged_files = self.metadata_log.iter_mut().map(|it| &mut it.timestamp_ms);
        logged_snapshots.chain(logged_files).for_each(|time_ms| *time_ms = corrected(*time_ms));
        for snapshot in self.snapshots.iter_mut().filter(|it| it.numbers.timestamp_ms > now_ms) {
            if let Some(moved) = snapshot.with_time(corrected(snapshot.numbers.timestamp_ms)) {
                *snapshot = moved;
            }
        }
        let is_later = |text: &str| text.parse::<i64>().is_ok_and(|time_ms| time_ms > now_ms);
        for (mut name, mut value) in std::mem::take(&mut self.properties) {
            let is_time = name.starts_with(RETIRED_PREFIX) || name.starts_with(REFERENCED_PREFIX);
            if is_time && value.as_str().is_some_and(is_later) {
                value = now_ms.to_string().into();
            }
            let list = name.strip_prefix(DELETION_LIST_PREFIX).and_then(|it| it.split_once('-'));
            if let Some((_, rest)) = list.filter(|(time, _)| is_later(time)) {
                name = format!("{DELETION_LIST_PREFIX}{now_ms}-{rest}");
            }
            self.properties.insert(name, value);
        }
    }
}

impl Snapshot {
    fn with_time(&self, time_ms: i64) -> Option<Self> {
        let mut members: Value = self.json.parse().ok()?;
        *members.get_mut("timestamp-ms")? = time_ms.into();
        serde_json::from_str(&members.to_string()).ok()
    }
}
