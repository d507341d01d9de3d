//! The retained snapshots of a table's `main`, in which `nilas-query` looks for idempotency keys.
//! Retries and `VACUUM` both decide by them whether a write could take effect twice.

use std::collections::BTreeMap;

use jiff::Timestamp;
use nilas_iceberg::idempotency::{KEY, REPLACED_SNAPSHOT, predecessor_id};
use serde::{Deserialize, Deserializer};
use serde_json::Value;

use super::expired_keys::ExpiredKeys;
use super::{Schemas, Table};
use crate::shared::error::{ErrorKind, Result};

pub struct History {
    /// Format version 1 need not have one.
    pub table_uuid: Option<String>,
    pub(crate) schemas: Schemas,
    /// Newest first.
    snapshots: Vec<Snapshot>,
    expired: ExpiredKeys,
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
}

impl History {
    pub fn of(table: &Table) -> Result<History> {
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
    pub fn key_of(&self, snapshot_id: i64) -> Option<&str> {
        self.snapshots.iter().find(|it| it.snapshot_id == snapshot_id)?.property(KEY)
    }

    /// The schema with which each snapshot was written, by the snapshot's ID. Early writers do not say.
    pub fn schema_ids(&self) -> BTreeMap<i64, Option<i64>> {
        self.snapshots.iter().map(|it| (it.snapshot_id, it.schema_id)).collect()
    }

    /// The ID and time of the newest snapshot whose key starts with `prefix`.
    pub fn last_commit(&self, prefix: &str) -> Option<(i64, i64)> {
        let last = self
            .snapshots
            .iter()
            .find(|it| it.property(KEY).is_some_and(|key| key.starts_with(prefix)))?;
        Some((last.snapshot_id, last.timestamp_ms))
    }

    /// The ID, time and key of each snapshot that may have deleted or changed rows, newest first.
    pub fn removals(&self) -> impl Iterator<Item = (i64, i64, Option<&str>)> {
        let removals = self.snapshots.iter().filter(|it| {
            !matches!(it.property("operation"), Some("append" | "replace"))
                || it.property(REPLACED_SNAPSHOT).is_some()
        });
        removals.map(|it| (it.snapshot_id, it.timestamp_ms, it.property(KEY)))
    }

    /// Whether a snapshot is missing although it cannot have expired.
    pub fn has_undone(&self, snapshot_id: i64, timestamp_ms: i64) -> bool {
        self.snapshots.iter().all(|it| it.snapshot_id != snapshot_id)
            && self.snapshots.last().is_none_or(|oldest| {
                oldest.timestamp_ms < timestamp_ms
                    || (oldest.predecessor().is_none() && oldest.sequence_number == Some(1))
            })
    }

    pub fn is_empty(&self) -> bool {
        self.snapshots.is_empty()
    }

    pub fn keys(&self) -> impl Iterator<Item = &str> {
        self.snapshots.iter().filter_map(|it| it.property(KEY))
    }

    /// Whether a statement from `since` on, with a key under `own`, removed rows, and the last key under `others` is
    /// not one of `own`. The commit of an output ends a run, and so does not count.
    pub fn is_removal_overtaken(&self, own: &str, others: &str, since: Timestamp) -> bool {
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
    pub fn honours_keys_since(&self, since: Timestamp) -> bool {
        self.is_complete_since(since)
            || self.expired.since_ms.is_some_and(|it| it < since.as_millisecond())
    }

    /// Whether an expired commit from `since` on had a key and removed rows.
    pub fn has_expired_removal(&self, since: Timestamp) -> bool {
        self.expired.removal_ms.is_some_and(|it| it >= since.as_millisecond())
    }

    /// Whether it certainly has every snapshot that was committed from `since` on.
    pub fn is_complete_since(&self, since: Timestamp) -> bool {
        self.snapshots.last().is_none_or(|oldest| {
            // Some writers clear the parent's ID when they expire the parent.
            let is_first = oldest.predecessor().is_none() && oldest.sequence_number <= Some(1);
            is_first || oldest.timestamp_ms < since.as_millisecond()
        })
    }

    /// The time of the oldest snapshot that must stay for that to hold: the last one before `since`, or else the first.
    pub fn oldest_needed_ms(&self, since: Timestamp) -> Option<i64> {
        let before = self.snapshots.iter().find(|it| it.timestamp_ms < since.as_millisecond());
        before.or(self.snapshots.last()).map(|it| it.timestamp_ms)
    }
}
