//! Snapshots, the branches and tags that name them, and the log of the main branch.
//! A refusal that another commit can have caused is a conflict, so that the client tries again.

mod times;

use std::collections::{BTreeMap, BTreeSet};

use serde::de::Error;
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use serde_json::Value;

use super::{Metadata, NO_SNAPSHOT_ID, Verbatim};
use crate::error::{Kind, Result, bad_request};

pub(super) const MAIN_BRANCH: &str = "main";
/// Java's writers refuse to commit after a snapshot from the future, so one wrong clock could block them for years.
const CLOCK_SKEW_MAX_MS: i64 = 3_600_000;
const OPERATIONS: [&str; 4] = ["append", "replace", "overwrite", "delete"];

#[derive(Clone, Debug, PartialEq)]
pub(super) struct Snapshot {
    numbers: SnapshotNumbers,
    pub(super) json: Verbatim,
}

#[derive(Clone, Copy, Debug, PartialEq, Deserialize)]
#[serde(rename_all = "kebab-case")]
struct SnapshotNumbers {
    snapshot_id: i64,
    parent_snapshot_id: Option<i64>,
    sequence_number: Option<i64>,
    timestamp_ms: i64,
    schema_id: Option<i32>,
    first_row_id: Option<i64>,
    added_rows: Option<i64>,
}

/// What a new snapshot must have as well.
#[derive(Deserialize)]
#[serde(rename_all = "kebab-case")]
struct SnapshotContent {
    manifest_list: String,
    summary: BTreeMap<String, String>,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(super) struct Reference {
    pub(super) snapshot_id: i64,
    r#type: ReferenceType,
    #[serde(skip_serializing_if = "Option::is_none")]
    min_snapshots_to_keep: Option<i32>,
    #[serde(skip_serializing_if = "Option::is_none")]
    max_snapshot_age_ms: Option<i64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    max_ref_age_ms: Option<i64>,
}

#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
enum ReferenceType {
    Branch,
    Tag,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(super) struct LoggedSnapshot {
    timestamp_ms: i64,
    snapshot_id: i64,
}

/// A snapshot's table statistics or partition statistics.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(super) struct StatisticsFile {
    pub(super) snapshot_id: i64,
    pub(super) statistics_path: String,
    file_size_in_bytes: i64,
    #[serde(flatten)]
    pub(super) other: BTreeMap<String, Value>,
}

impl Snapshot {
    pub(super) fn id(&self) -> i64 {
        self.numbers.snapshot_id
    }

    pub(super) fn parent_id(&self) -> Option<i64> {
        self.numbers.parent_snapshot_id
    }

    pub(super) fn sequence_number(&self) -> i64 {
        self.numbers.sequence_number.unwrap_or_default()
    }

    pub(super) fn schema_id(&self) -> Option<i32> {
        self.numbers.schema_id
    }

    fn check(&self, now_ms: i64) -> Result<(), String> {
        // Unknown members are kept, so they too must be within what a parser accepts.
        let content = self.json.parse::<Value>().and_then(SnapshotContent::deserialize);
        let SnapshotContent { manifest_list, summary } = content.map_err(|it| it.to_string())?;
        if !summary.get("operation").is_some_and(|it| OPERATIONS.contains(&it.as_str())) {
            return Err(format!("its summary needs an operation, one of {OPERATIONS:?}"));
        }
        if manifest_list.is_empty() || self.id() == NO_SNAPSHOT_ID {
            return Err("it needs a manifest list and an ID".to_owned());
        }
        if self.numbers.timestamp_ms > now_ms.saturating_add(CLOCK_SKEW_MAX_MS) {
            return Err("its timestamp-ms is in the future; correct the writer's clock".to_owned());
        }
        Ok(())
    }
}

impl Reference {
    pub(super) fn branch(snapshot_id: i64) -> Self {
        Self {
            snapshot_id,
            r#type: ReferenceType::Branch,
            min_snapshots_to_keep: None,
            max_snapshot_age_ms: None,
            max_ref_age_ms: None,
        }
    }
}

impl Metadata {
    /// Known if the table's UUID is of version 7.
    pub(crate) fn created_ms(&self) -> Option<i64> {
        let uuid = self.table_uuid.filter(|it| it.get_version_num() == 7)?;
        Some((uuid.as_u64_pair().0 >> 16).cast_signed())
    }

    pub(crate) fn newest_snapshot_ms(&self) -> Option<i64> {
        self.snapshots.iter().map(|it| it.numbers.timestamp_ms).max()
    }

    pub(super) fn current_snapshot_id(&self) -> Option<i64> {
        self.refs.get(MAIN_BRANCH).map(|main| main.snapshot_id)
    }

    pub(super) fn snapshot(&self, id: i64) -> Option<&Snapshot> {
        self.snapshots.iter().rfind(|snapshot| snapshot.id() == id)
    }

    pub(super) fn add_snapshot(&mut self, snapshot: &Snapshot, now_ms: i64) -> Result<()> {
        let (id, numbers) = (snapshot.id(), snapshot.numbers);
        let invalid =
            |problem: &str| bad_request(format!("the snapshot {id} is invalid: {problem}"));
        let stale = |what: &str| {
            Kind::CommitFailed
                .error(format!("another commit has taken the {what} of the snapshot {id}"))
        };
        // If the table is ahead of this clock already, a refusal would stop all its writers. They get a minute more.
        let table_ms = self.last_updated_ms.saturating_sub(CLOCK_SKEW_MAX_MS - 60_000);
        snapshot.check(now_ms.max(table_ms)).map_err(|problem| invalid(&problem))?;
        if self.snapshot(id).is_some() || numbers.parent_snapshot_id == Some(id) {
            return Err(invalid("its ID is in use"));
        }
        if numbers.schema_id.is_some_and(|id| self.schemas.iter().all(|it| it.schema_id != id)) {
            return Err(invalid("the table has no schema with its schema-id"));
        }
        let sequence_number = numbers.sequence_number.unwrap_or_default();
        if sequence_number < 0 || (self.format_version == 1 && sequence_number > 0) {
            return Err(invalid("its sequence number must be positive, or 0 in format version 1"));
        }
        // A snapshot without a parent shares no files with others. Clients cannot retry such a replacement.
        let is_ordered = self.format_version > 1 && numbers.parent_snapshot_id.is_some();
        if is_ordered && sequence_number <= self.last_sequence_number {
            return Err(stale("sequence number"));
        }
        if self.format_version >= 3 {
            let rows = numbers.first_row_id.zip(numbers.added_rows.filter(|rows| *rows >= 0));
            let (first, added) =
                rows.ok_or_else(|| invalid("format version 3 needs first-row-id and added-rows"))?;
            if first < self.next_row_id {
                return Err(stale("row IDs"));
            }
            self.next_row_id =
                first.checked_add(added).ok_or_else(|| invalid("its row IDs overflow"))?;
        }
        self.last_sequence_number = self.last_sequence_number.max(sequence_number);
        self.snapshots.push(snapshot.clone());
        Ok(())
    }

    pub(super) fn set_reference(&mut self, name: &str, reference: &Reference) -> Result<()> {
        let id = reference.snapshot_id;
        if self.snapshot(id).is_none() {
            return Err(bad_request(format!("{name} cannot name the unknown snapshot {id}")));
        }
        let keeps_history =
            reference.min_snapshots_to_keep.is_some() || reference.max_snapshot_age_ms.is_some();
        if reference.r#type == ReferenceType::Tag && (name == MAIN_BRANCH || keeps_history) {
            return Err(bad_request("only a branch can be named main or retain earlier snapshots"));
        }
        let limits = [
            reference.min_snapshots_to_keep.map(i64::from),
            reference.max_snapshot_age_ms,
            reference.max_ref_age_ms,
        ];
        if limits.into_iter().flatten().any(|limit| limit <= 0) {
            return Err(bad_request(format!("the retention of {name} must be positive")));
        }
        self.refs.insert(name.to_owned(), reference.clone());
        Ok(())
    }

    pub(super) fn remove_snapshots(&mut self, ids: &BTreeSet<i64>) {
        self.snapshots.retain(|snapshot| !ids.contains(&snapshot.id()));
        self.statistics.retain(|file| !ids.contains(&file.snapshot_id));
        self.partition_statistics.retain(|file| !ids.contains(&file.snapshot_id));
        // With a gap in the log, time travel would read the snapshot before the gap.
        if let Some(gap) = self.snapshot_log.iter().rposition(|it| ids.contains(&it.snapshot_id)) {
            self.snapshot_log.drain(..=gap);
        }
    }

    /// Completes a commit to `base`. Its times never go back, because readers refuse logs that are out of order.
    pub(super) fn close_history(&mut self, base: &Self, now_ms: i64) -> Result<()> {
        let kept: BTreeSet<i64> = self.snapshots.iter().map(Snapshot::id).collect();
        for (name, reference) in &self.refs {
            let id = reference.snapshot_id;
            let was_dangling =
                || base.refs.get(name) == Some(reference) && base.snapshot(id).is_none();
            // An expiry carries no requirement against a tag or a rollback that came after it was planned.
            if !kept.contains(&id) && !was_dangling() {
                let message = format!("the snapshot {id} cannot be removed while {name} names it");
                return Err(Kind::CommitFailed.error(message));
            }
        }
        let mut logged_ms = self.snapshot_log.last().map_or(0, |entry| entry.timestamp_ms);
        let head = self.current_snapshot_id().filter(|id| Some(*id) != base.current_snapshot_id());
        if let Some(snapshot_id) = head {
            let added = self.snapshot(snapshot_id).filter(|_| base.snapshot(snapshot_id).is_none());
            logged_ms = added.map_or(now_ms, |it| it.numbers.timestamp_ms).max(logged_ms);
            self.snapshot_log.push(LoggedSnapshot { timestamp_ms: logged_ms, snapshot_id });
        }
        self.last_updated_ms = now_ms.max(logged_ms).max(base.last_updated_ms);
        Ok(())
    }
}

impl Serialize for Snapshot {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        self.json.serialize(serializer)
    }
}

impl<'de> Deserialize<'de> for Snapshot {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let json = Verbatim::deserialize(deserializer)?;
        Ok(Self { numbers: json.parse().map_err(Error::custom)?, json })
    }
}
