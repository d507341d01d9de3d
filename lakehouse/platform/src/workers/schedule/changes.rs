//! Compares a table's metadata with a state that was seen earlier, without I/O.
//! Scheduled workers learn from this which commits have come since, or have been rolled back.

use std::collections::{BTreeMap, BTreeSet};

use nilas_iceberg::idempotency::{KEY, REPLACED_SNAPSHOT};
use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::shared::error::{ErrorKind, Result};
use crate::shared::tables::{Point, Schemas, Table};

/// A state of a table.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct Seen {
    pub uuid: String,
    pub snapshot_id: Option<i64>,
    timestamp_ms: i64,
    pub schema_id: Option<i64>,
    /// The time of the last entry in the log of snapshots.
    logged_ms: Option<i64>,
}

/// The parts of a table's metadata that show its changes. Format version 1 can lack any of them.
#[derive(Default, Deserialize)]
#[serde(default, rename_all = "kebab-case")]
pub(crate) struct Timeline {
    table_uuid: Option<String>,
    current_snapshot_id: Option<i64>,
    snapshots: Option<Vec<Snapshot>>,
    snapshot_log: Option<Vec<Snapshot>>,
    #[serde(flatten)]
    pub schemas: Schemas,
}

#[derive(Deserialize)]
#[serde(rename_all = "kebab-case")]
struct Snapshot {
    snapshot_id: i64,
    parent_snapshot_id: Option<i64>,
    sequence_number: Option<i64>,
    timestamp_ms: i64,
    summary: Option<BTreeMap<String, Value>>,
}

/// The commits that lie between two states, without compactions.
#[derive(Default)]
pub(crate) struct Difference<'a> {
    /// The `since` and `until` of the requests to `/delta` that return their rows.
    pub deltas: Vec<(Option<i64>, i64)>,
    /// The idempotency keys of those that were rolled back.
    pub undone_keys: Vec<&'a str>,
    pub added_keys: Vec<&'a str>,
}

impl Seen {
    pub(crate) fn point(&self) -> Point {
        Point { snapshot_id: self.snapshot_id, timestamp_ms: self.timestamp_ms }
    }
}

impl Snapshot {
    fn property(&self, name: &str) -> Option<&str> {
        self.summary.as_ref()?.get(name)?.as_str()
    }

    fn changes_rows(&self) -> bool {
        self.property("operation") != Some("replace")
    }
}

impl Timeline {
    pub(crate) fn of(table: &Table) -> Result<Timeline> {
        serde_json::from_slice(&table.metadata).map_err(|error| {
            ErrorKind::Unavailable.error(format!("the catalog sent invalid metadata: {error}"))
        })
    }

    pub(crate) fn seen(&self) -> Seen {
        let mut all = self.snapshots.iter().flatten();
        let head = all.find(|it| Some(it.snapshot_id) == self.current_snapshot_id);
        Seen {
            uuid: self.table_uuid.clone().unwrap_or_default(),
            snapshot_id: head.map(|it| it.snapshot_id),
            timestamp_ms: head.map_or(0, |it| it.timestamp_ms),
            schema_id: self.schemas.current_schema_id,
            logged_ms: self.snapshot_log.iter().flatten().map(|it| it.timestamp_ms).max(),
        }
    }

    /// The retained ancestors of a snapshot, from itself back.
    fn ancestors(&self, mut next: Option<i64>) -> Vec<&Snapshot> {
        let mut by_id: BTreeMap<i64, &Snapshot> =
            self.snapshots.iter().flatten().map(|it| (it.snapshot_id, it)).collect();
        let mut ancestors = Vec::new();
        while let Some(snapshot) = next.and_then(|id| by_id.remove(&id)) {
            next = snapshot.parent_snapshot_id;
            ancestors.push(snapshot);
        }
        ancestors
    }

    /// Whether the snapshot that was seen has left the history, although it cannot have expired.
    pub(crate) fn has_gone_back(&self, seen: &Seen) -> bool {
        let is_same = self.table_uuid.as_deref().unwrap_or_default() == seen.uuid;
        let Some(id) = seen.snapshot_id.filter(|_| is_same) else { return false };
        let main = self.ancestors(self.current_snapshot_id);
        main.iter().all(|it| it.snapshot_id != id)
            && main.last().is_none_or(|oldest| {
                oldest.timestamp_ms < seen.timestamp_ms
                    || oldest.sequence_number == Some(1)
                    || oldest.property(REPLACED_SNAPSHOT).is_some()
            })
    }

    /// `None` if it is another table, or if snapshots between the two states have expired.
    pub(crate) fn since(&self, seen: &Seen) -> Option<Difference<'_>> {
        if self.table_uuid.as_deref().unwrap_or_default() != seen.uuid {
            return None;
        }
        let main = self.ancestors(self.current_snapshot_id);
        let retained: BTreeSet<i64> = main.iter().map(|it| it.snapshot_id).collect();
        let mut undone = self.ancestors(seen.snapshot_id);
        undone.truncate(undone.iter().take_while(|it| !retained.contains(&it.snapshot_id)).count());
        let mut base = undone.last().map_or(seen.snapshot_id, |it| it.parent_snapshot_id);
        let added =
            Vec::from_iter(main.iter().copied().take_while(|it| Some(it.snapshot_id) != base));
        let mut difference = Difference {
            deltas: Vec::new(),
            undone_keys: undone.iter().filter_map(|it| it.property(KEY)).collect(),
            added_keys: added.iter().filter_map(|it| it.property(KEY)).collect(),
        };
        if undone.iter().any(|it| it.changes_rows()) {
            difference.deltas.push((base, undone[0].snapshot_id));
        }
        let mut later = &added[..];
        if base.is_some_and(|id| !retained.contains(&id)) {
            // An append names its own files, and a compaction changes no row, so neither needs its parent.
            let (oldest, rest) = added.split_last()?;
            match oldest.property("operation") {
                _ if oldest.parent_snapshot_id != base || !undone.is_empty() => return None,
                Some("append") => difference.deltas.push((base, oldest.snapshot_id)),
                Some("replace") => {}
                _ => return None,
            }
            (base, later) = (Some(oldest.snapshot_id), rest);
        }
        if later.iter().any(|it| it.changes_rows() || base.is_none()) {
            difference.deltas.push((base, later[0].snapshot_id));
        }
        let known = main.iter().chain(&undone).map(|it| it.snapshot_id).collect();
        self.add_passing(seen, known, &mut difference);
        Some(difference)
    }

    /// Adds the commits that have come and been rolled back since, which a run may have read meanwhile.
    fn add_passing<'a>(&'a self, seen: &Seen, mut known: BTreeSet<i64>, to: &mut Difference<'a>) {
        let since_ms = seen.logged_ms.unwrap_or(seen.timestamp_ms);
        for entry in self.snapshot_log.iter().flatten().rev() {
            if entry.timestamp_ms <= since_ms || known.contains(&entry.snapshot_id) {
                continue;
            }
            let mut passing = self.ancestors(Some(entry.snapshot_id));
            passing.truncate(passing.iter().take_while(|it| known.insert(it.snapshot_id)).count());
            to.deltas.extend(passing.last().map(|it| (it.parent_snapshot_id, entry.snapshot_id)));
            to.undone_keys.extend(passing.iter().filter_map(|it| it.property(KEY)));
        }
    }
}
