//! The retained snapshots of a table's `main`, in which `nilas-query` looks for idempotency keys.
//! Retries and `VACUUM` both decide by them whether a write could take effect twice.

use std::collections::BTreeMap;

use jiff::Timestamp;
use nilas_iceberg::idempotency::{KEY, REPLACED_SNAPSHOT, predecessor_id};
use serde::{Deserialize, Deserializer, Serialize};
use serde_json::Value;

use super::expired_keys::ExpiredKeys;
use super::{Schemas, Table};
use crate::shared::error::{ErrorKind, Result};

pub(crate) struct History {
    /// Format version 1 need not have one.
    pub table_uuid: Option<String>,
    pub(crate) schemas: Schemas,
    /// Newest first.
    snapshots: Vec<Snapshot>,
    expired: ExpiredKeys,
}

/// A place in a history: just after a snapshot, or else just before a time.
#[derive(Clone, Copy, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct Point {
    pub snapshot_id: Option<i64>,
    pub timestamp_ms: i64,
}

/// A snapshot that may have deleted or changed rows.
pub(crate) struct Removal<'a> {
    pub parent_id: Option<i64>,
    pub snapshot_id: i64,
    pub timestamp_ms: i64,
    key: Option<&'a str>,
}

impl<'a> Removal<'a> {
    /// The first part of its idempotency key. For a worker, that is the name of its position.
    pub(crate) fn author(&self) -> Option<&'a str> {
        Some(self.key?.split_once('/')?.0)
    }
}

#[derive(Deserialize)]
#[serde(rename_all = "kebab-case")]
struct Metadata {
    table_uuid: Option<String>,
    current_snapshot_id: Option<i64>,
    snapshots: Option<Vec<Snapshot>>,
    #[serde(flatten)]
    schemas: Schemas,
}

#[derive(Deserialize)]
#[serde(rename_all = "kebab-case")]
struct Snapshot {
    snapshot_id: i64,
    parent_snapshot_id: Option<i64>,
    sequence_number: Option<i64>,
    schema_id: Option<i64>,
    timestamp_ms: i64,
    #[serde(default, deserialize_with = "key_properties")]
    summary: Vec<(String, Value)>,
}

/// Drops the statistics, which would take most of a long history's memory.
fn key_properties<'de, D: Deserializer<'de>>(summary: D) -> Result<Vec<(String, Value)>, D::Error> {
    let all = Option::<BTreeMap<String, Value>>::deserialize(summary)?.unwrap_or_default();
    Ok(all
        .into_iter()
        .filter(|(name, _)| {
            [KEY, "operation", "added-records", REPLACED_SNAPSHOT].contains(&name.as_str())
        })
        .collect())
}

impl Snapshot {
    fn property(&self, name: &str) -> Option<&str> {
        self.summary.iter().find(|it| it.0 == name)?.1.as_str()
    }

    /// A `DELETE` that matches nothing stores its key in an append without rows.
    fn may_be_removal(&self) -> bool {
        self.property("operation") != Some("append")
            || self.property("added-records").is_none_or(|it| it == "0")
    }

    fn predecessor(&self) -> Option<i64> {
        predecessor_id(self.parent_snapshot_id, |name| self.property(name))
    }

    /// Some writers clear the parent's ID when they expire the parent.
    fn is_first(&self) -> bool {
        self.predecessor().is_none() && self.sequence_number <= Some(1)
    }
}

impl History {
    pub(crate) fn of(table: &Table) -> Result<History> {
        let metadata: Metadata = serde_json::from_slice(&table.metadata).map_err(|error| {
            ErrorKind::Unavailable.error(format!("the catalog sent invalid snapshots: {error}"))
        })?;
        let all = metadata.snapshots.into_iter().flatten();
        let mut by_id: BTreeMap<i64, Snapshot> = all.map(|it| (it.snapshot_id, it)).collect();
        let (mut snapshots, mut next) = (Vec::new(), metadata.current_snapshot_id);
        while let Some(snapshot) = next.and_then(|id| by_id.remove(&id)) {
            next = snapshot.predecessor();
            snapshots.push(snapshot);
        }
        let expired = next.map(|id| ExpiredKeys::of(table, id)).unwrap_or_default();
        Ok(History {
            table_uuid: metadata.table_uuid,
            schemas: metadata.schemas,
            snapshots,
            expired,
        })
    }

    /// The idempotency key with which a snapshot was committed.
    pub(crate) fn key_of(&self, snapshot_id: i64) -> Option<&str> {
        self.snapshots.iter().find(|it| it.snapshot_id == snapshot_id)?.property(KEY)
    }

    /// The schema with which each snapshot was written, by the snapshot's ID. Early writers do not say.
    pub(crate) fn schema_ids(&self) -> BTreeMap<i64, Option<i64>> {
        self.snapshots.iter().map(|it| (it.snapshot_id, it.schema_id)).collect()
    }

    /// The ID and time of the newest snapshot whose key starts with `prefix`.
    pub(crate) fn last_commit(&self, prefix: &str) -> Option<(i64, i64)> {
        let last = self
            .snapshots
            .iter()
            .find(|it| it.property(KEY).is_some_and(|key| key.starts_with(prefix)))?;
        Some((last.snapshot_id, last.timestamp_ms))
    }

    pub(crate) fn start(&self) -> Point {
        let timestamp_ms = self.snapshots.last().map_or(0, |it| it.timestamp_ms);
        Point { snapshot_id: None, timestamp_ms }
    }

    pub(crate) fn end(&self) -> Point {
        self.snapshots.first().map_or_else(Point::default, |it| Point {
            snapshot_id: Some(it.snapshot_id),
            timestamp_ms: it.timestamp_ms,
        })
    }

    fn index_of(&self, point: Point) -> Option<usize> {
        self.snapshots.iter().position(|it| Some(it.snapshot_id) == point.snapshot_id)
    }

    /// The later snapshots that may have deleted or changed rows, newest first.
    pub(crate) fn removals_after(&self, point: Point) -> Vec<Removal<'_>> {
        let count = self.index_of(point).unwrap_or_else(|| {
            let last = self.snapshots.iter().rposition(|it| it.timestamp_ms >= point.timestamp_ms);
            last.map_or(0, |it| it + 1)
        });
        let removals = self.snapshots[..count].iter().filter(|it| {
            !matches!(it.property("operation"), Some("append" | "replace"))
                || it.property(REPLACED_SNAPSHOT).is_some()
        });
        Vec::from_iter(removals.map(|it| Removal {
            parent_id: it.parent_snapshot_id,
            snapshot_id: it.snapshot_id,
            timestamp_ms: it.timestamp_ms,
            key: it.property(KEY),
        }))
    }

    /// Whether later snapshots may have expired.
    pub(crate) fn has_gap_after(&self, point: Point) -> bool {
        let Some(oldest) = self.snapshots.last() else { return false };
        let is_next = point.snapshot_id.is_some() && oldest.predecessor() == point.snapshot_id;
        let is_later = oldest.timestamp_ms > point.timestamp_ms;
        is_later && !is_next && !oldest.is_first() && self.index_of(point).is_none()
    }

    /// Whether a snapshot is missing although it cannot have expired.
    pub(crate) fn has_undone(&self, snapshot_id: i64, timestamp_ms: i64) -> bool {
        self.snapshots.iter().all(|it| it.snapshot_id != snapshot_id)
            && self.snapshots.last().is_none_or(|oldest| {
                oldest.timestamp_ms < timestamp_ms
                    || (oldest.predecessor().is_none() && oldest.sequence_number == Some(1))
            })
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.snapshots.is_empty()
    }

    pub(crate) fn keys(&self) -> impl Iterator<Item = &str> {
        self.snapshots.iter().filter_map(|it| it.property(KEY))
    }

    /// Whether a statement from `since` on, with a key under `own`, removed rows, and the last key under `others` is
    /// not one of `own`. The commit of an output ends a run, and so does not count.
    pub(crate) fn is_removal_overtaken(&self, own: &str, others: &str, since: Timestamp) -> bool {
        let has_key = |it: &Snapshot, prefix: &str| {
            it.property(KEY).is_some_and(|key| key.starts_with(prefix))
        };
        let recent =
            || self.snapshots.iter().take_while(|it| it.timestamp_ms >= since.as_millisecond());
        let last_own = recent().find(|it| has_key(it, own));
        last_own.is_some_and(|it| !has_key(it, &format!("{own}/output")))
            && recent().any(|it| has_key(it, own) && it.may_be_removal())
            && recent().find(|it| has_key(it, others)).is_some_and(|it| !has_key(it, own))
    }

    /// Whether every key from `since` on is still honoured, even if [`Self::keys`] lacks it.
    pub(crate) fn honours_keys_since(&self, since: Timestamp) -> bool {
        self.is_complete_since(since)
            || self.expired.since_ms.is_some_and(|it| it < since.as_millisecond())
    }

    /// Whether an expired commit from `since` on had a key and removed rows.
    pub(crate) fn has_expired_removal(&self, since: Timestamp) -> bool {
        self.expired.removal_ms.is_some_and(|it| it >= since.as_millisecond())
    }

    /// Whether it certainly has every snapshot that was committed from `since` on.
    pub(crate) fn is_complete_since(&self, since: Timestamp) -> bool {
        let oldest = self.snapshots.last();
        oldest.is_none_or(|it| it.is_first() || it.timestamp_ms < since.as_millisecond())
    }

    /// The time of the oldest snapshot that must stay for that to hold: the last one before `since`, or else the first.
    pub(crate) fn oldest_needed_ms(&self, since: Timestamp) -> Option<i64> {
        let before = self.snapshots.iter().find(|it| it.timestamp_ms < since.as_millisecond());
        before.or(self.snapshots.last()).map(|it| it.timestamp_ms)
    }
}
