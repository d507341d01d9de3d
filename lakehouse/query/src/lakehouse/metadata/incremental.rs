//! Derives a table's metadata from its previous version, if the two documents differ by one commit to `main`.
//! `iceberg` buffers a whole document before it reads it, so each commit would otherwise pay for all earlier snapshots.
//!
//! Nothing is assumed of the catalog: each member must have the same bytes as before, or agree with the result. Only
//! the times of the metadata files cannot be set. They are those of their snapshots, and at most a second off.

use std::collections::BTreeMap;

use bytes::Bytes;
use iceberg::TableUpdate;
use iceberg::spec::{MAIN_BRANCH, MetadataLog, SnapshotLog, SnapshotReference, TableMetadata};
use serde::de::DeserializeOwned;
use serde_json::value::RawValue;
use serde_json::{Value, json};

const TIME_ERROR_MS_MAX: u64 = 1000;
/// The members that a commit changes.
const CHANGING: [&str; 8] = [
    "current-snapshot-id",
    "last-sequence-number",
    "last-updated-ms",
    "metadata-log",
    "next-row-id",
    "refs",
    "snapshot-log",
    "snapshots",
];

/// The JSON of each member of a metadata document.
pub(in crate::lakehouse) struct Members(BTreeMap<String, Bytes>);

impl Members {
    pub(super) fn parse(json: &Bytes) -> serde_json::Result<Self> {
        let members: BTreeMap<String, &RawValue> = serde_json::from_slice(json)?;
        let slices =
            members.into_iter().map(|(name, value)| (name, json.slice_ref(value.get().as_bytes())));
        Ok(Self(slices.collect()))
    }

    /// An absent member is read as null.
    pub(super) fn get<T: DeserializeOwned>(&self, name: &str) -> serde_json::Result<T> {
        serde_json::from_slice(self.0.get(name).map_or(&b"null"[..], |json| &json[..]))
    }

    fn lasting(&self) -> impl Iterator<Item = (&String, &Bytes)> {
        self.0.iter().filter(|(name, _)| !CHANGING.contains(&name.as_str()))
    }

    /// The one item that a list has gained at its end.
    fn appended<T: DeserializeOwned>(&self, old: &Self, name: &str) -> Option<T> {
        let known = old.0.get(name)?.strip_suffix(b"]")?.trim_ascii_end();
        let item = self.0.get(name)?.strip_prefix(known)?.strip_prefix(b",")?.strip_suffix(b"]")?;
        serde_json::from_slice(item).ok()
    }

    /// The metadata of this document, if it follows from `previous`, which is that of `old`.
    pub(super) fn follow(&self, old: &Self, previous: &TableMetadata) -> Option<TableMetadata> {
        let mut refs: BTreeMap<String, SnapshotReference> = self.get("refs").ok()?;
        let mut old_refs: BTreeMap<String, SnapshotReference> = old.get("refs").ok()?;
        let (main, _) = refs.remove(MAIN_BRANCH).zip(old_refs.remove(MAIN_BRANCH))?;
        if refs != old_refs || !self.lasting().eq(old.lasting()) {
            return None;
        }
        let snapshot: Value = self.appended(old, "snapshots")?;
        let logged: SnapshotLog = self.appended(old, "snapshot-log")?;
        let files: Vec<MetadataLog> = self.get("metadata-log").ok()?;
        let update: TableUpdate =
            serde_json::from_value(json!({"action": "add-snapshot", "snapshot": snapshot})).ok()?;
        let builder = previous.clone().into_builder(Some(files.last()?.metadata_file.clone()));
        let next =
            update.apply(builder).ok()?.set_ref(MAIN_BRANCH, main).ok()?.build().ok()?.metadata;

        let number = |name: &str| self.get::<i64>(name).ok();
        let agrees = next.history().split_last() == Some((&logged, previous.history()))
            && next
                .metadata_log()
                .iter()
                .map(|it| &it.metadata_file)
                .eq(files.iter().map(|it| &it.metadata_file))
            && number("current-snapshot-id") == next.current_snapshot_id()
            && number("last-sequence-number") == Some(next.last_sequence_number())
            && number("next-row-id").unwrap_or(0) as u64 == next.next_row_id()
            && number("last-updated-ms")?.abs_diff(next.last_updated_ms()) <= TIME_ERROR_MS_MAX;
        agrees.then_some(next)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const MINUTE_MS: i64 = 60_000;

    fn document(version: u8, commits: i64) -> Value {
        let snapshots = (1..=commits).map(|id| {
            let mut snapshot = json!({
                "snapshot-id": id, "parent-snapshot-id": id - 1, "sequence-number": id, "schema-id": 0,
                "timestamp-ms": id * MINUTE_MS, "manifest-list": "s3://b/l", "summary": {"operation": "append"},
            });
            if version == 3 {
                snapshot["first-row-id"] = json!(id - 1);
                snapshot["added-rows"] = json!(1);
            }
            snapshot
        });
        let log =
            (1..=commits).map(|id| json!({"snapshot-id": id, "timestamp-ms": id * MINUTE_MS}));
        let files = (1..commits)
            .map(|id| json!({"metadata-file": id.to_string(), "timestamp-ms": id * MINUTE_MS}));
        json!({
            "format-version": version, "table-uuid": "9c12d441-03fe-4693-9a96-a0705ddf69c1", "location": "s3://b/t",
            "last-column-id": 0, "current-schema-id": 0, "schemas": [{"type": "struct", "schema-id": 0, "fields": []}],
            "last-partition-id": 999, "default-spec-id": 0, "partition-specs": [{"spec-id": 0, "fields": []}],
            "default-sort-order-id": 0, "sort-orders": [{"order-id": 0, "fields": []}],
            "last-sequence-number": commits, "last-updated-ms": commits * MINUTE_MS, "current-snapshot-id": commits,
            "next-row-id": (version == 3).then_some(commits),
            "refs": {"main": {"snapshot-id": commits, "type": "branch"}, "v": {"snapshot-id": 1, "type": "tag"}},
            "snapshots": Value::from_iter(snapshots), "snapshot-log": Value::from_iter(log),
            "metadata-log": Value::from_iter(files),
        })
    }

    fn follow(old: &Value, new: &Value) -> Option<TableMetadata> {
        let members = |it: &Value| Members::parse(&it.to_string().into()).unwrap();
        members(new).follow(&members(old), &serde_json::from_value(old.clone()).unwrap())
    }

    proptest! {
        #[test]
        fn derived_metadata_equals_parsed_metadata(
            version in 2..=3_u8,
            number in 0..5_i64,
            edited in prop::sample::select(vec![
                "/last-column-id", "/last-sequence-number", "/last-updated-ms", "/current-snapshot-id", "/next-row-id",
                "/refs/main/snapshot-id", "/refs/v/snapshot-id", "/snapshots/0/sequence-number",
                "/snapshots/2/sequence-number", "/snapshots/2/parent-snapshot-id", "/snapshot-log/0/snapshot-id",
                "/snapshot-log/2/timestamp-ms",
            ]),
        ) {
            let parse = |it: &Value| serde_json::from_value::<TableMetadata>(it.clone()).unwrap();
            let (old, mut new) = (document(version, 2), document(version, 3));
            prop_assert_eq!(follow(&old, &new), Some(parse(&new)));
            prop_assert_eq!(follow(&old, &document(version, 4)), None);
            *new.pointer_mut(edited).unwrap() = number.into();
            if let Some(derived) = follow(&old, &new) {
                prop_assert_eq!(derived, parse(&new));
            }
        }
    }
}
