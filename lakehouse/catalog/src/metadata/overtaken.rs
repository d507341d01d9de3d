//! Decides from the metadata alone whether a commit that has lost a race can be moved on top of the winners.
//! An append and a `replace` commute, because the first reads no rows and the second changes none. `rebase` does the rest.

use std::collections::{BTreeMap, BTreeSet};

use nilas_iceberg::maintenance::SNAPSHOT_MARK;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::changes::{Changes, Update};
use super::history::Snapshot;
use super::requirement::Requirement;
use super::{Metadata, or_default};

/// In the summary of a moved snapshot: the name of the manifest list that its writer sent.
pub(crate) const REBASED_FROM: &str = "nilas.rebased-from";
/// For those that are moved, and for those that they pass.
const SNAPSHOTS_MAX: usize = 1000;

/// A snapshot whose members can be read and changed.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) struct ParsedSnapshot {
    pub(crate) snapshot_id: i64,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) parent_snapshot_id: Option<i64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) sequence_number: Option<i64>,
    pub(crate) timestamp_ms: i64,
    pub(crate) manifest_list: String,
    #[serde(default, deserialize_with = "or_default")]
    pub(crate) summary: BTreeMap<String, String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) first_row_id: Option<i64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) added_rows: Option<i64>,
    #[serde(flatten)]
    other: BTreeMap<String, Value>,
}

/// The snapshots of a commit, and where they are to go.
pub(crate) struct Overtaken {
    /// Each is the parent of the next.
    pub(crate) snapshots: Vec<ParsedSnapshot>,
    /// Absent if there is none, or it has expired.
    pub(crate) old_parent: Option<ParsedSnapshot>,
    pub(crate) new_parent: Option<ParsedSnapshot>,
    pub(crate) counters: Counters,
    requirements: Vec<Requirement>,
}

/// What a table's next snapshot takes its numbers from.
#[derive(Clone, Copy)]
pub(crate) struct Counters {
    pub(crate) format_version: u8,
    pub(crate) last_sequence_number: i64,
    pub(crate) next_row_id: i64,
}

impl ParsedSnapshot {
    pub(crate) fn has_operation(&self, operation: &str) -> bool {
        self.summary.get("operation").is_some_and(|it| it == operation)
    }

    pub(crate) fn list_name(&self) -> &str {
        self.manifest_list.rsplit('/').next().unwrap_or_default()
    }
}

impl Snapshot {
    pub(super) fn parsed(&self) -> Option<ParsedSnapshot> {
        self.json.parse().ok()
    }

    /// Whether this is what the catalog has made of `sent`.
    pub(super) fn is_rebased_from(&self, sent: &Self) -> bool {
        let (Some(stored), Some(sent)) = (self.parsed(), sent.parsed()) else { return false };
        stored.summary.get(REBASED_FROM).is_some_and(|name| name == sent.list_name())
    }
}

impl Changes {
    /// `None` unless only snapshots that commute with this commit's are in its way.
    pub(crate) fn overtaken(&self, base: &Metadata) -> Option<Overtaken> {
        let snapshots: Vec<_> = self.snapshots().map(Snapshot::parsed).collect::<Option<_>>()?;
        let first = snapshots.first()?;
        let passes = self.commutes_with(&snapshots, base)?;
        let old_id = first.parent_snapshot_id;
        let mut requirements = self.requirements.clone();
        let new_id = match self.moved_branches(base, old_id)?[..] {
            [(branch, head)] => {
                if !base.has_only_between(passes, old_id?, head) {
                    return None;
                }
                for requirement in &mut requirements {
                    if let Requirement::Reference { r#ref, snapshot_id } = requirement
                        && r#ref.as_str() == branch
                        && *snapshot_id == old_id
                    {
                        *snapshot_id = Some(head);
                    }
                }
                Some(head)
            }
            // All branches share the sequence numbers and row IDs.
            [] if base.has_only_since(passes, first.sequence_number?) => old_id,
            _ => return None,
        };
        requirements.iter().try_for_each(|requirement| requirement.check(base)).ok()?;
        let new_parent = match new_id {
            Some(id) => Some(base.snapshot(id)?.parsed()?),
            None => None,
        };
        let old_parent = old_id.and_then(|id| base.snapshot(id)?.parsed());
        let Metadata { format_version, last_sequence_number, next_row_id, .. } = *base;
        let counters = Counters { format_version, last_sequence_number, next_row_id };
        Some(Overtaken { snapshots, old_parent, new_parent, counters, requirements })
    }

    /// The same commit with the snapshots of `moved`.
    pub(crate) fn rebased(&self, moved: Overtaken) -> Option<Self> {
        let (mut updates, mut snapshots) = (self.updates.clone(), moved.snapshots.iter());
        for update in &mut updates {
            if let Update::AddSnapshot { snapshot } = update {
                let json = serde_json::to_string(snapshots.next()?).ok()?;
                *snapshot = serde_json::from_str(&json).ok()?;
            }
        }
        Some(Self { identifier: None, requirements: moved.requirements, updates })
    }

    /// The operation of the snapshots that this commit can pass.
    fn commutes_with(&self, snapshots: &[ParsedSnapshot], base: &Metadata) -> Option<&'static str> {
        let has_format = |it: &ParsedSnapshot| {
            (it.sequence_number > Some(0)) == (base.format_version > 1)
                && (it.first_row_id.is_some() || base.format_version < 3)
        };
        let is_chain =
            snapshots.windows(2).all(|it| it[1].parent_snapshot_id == Some(it[0].snapshot_id));
        let depends_on_history = |update: &Update| {
            matches!(
                update,
                Update::UpgradeFormatVersion { .. }
                    | Update::RemoveSnapshots { .. }
                    | Update::RemoveSnapshotRef { .. }
                    | Update::SetPartitionStatistics { .. }
            )
        };
        if snapshots.len() > SNAPSHOTS_MAX
            || !is_chain
            || !snapshots.iter().all(has_format)
            || self.updates.iter().any(depends_on_history)
        {
            return None;
        }
        if snapshots.iter().all(|it| it.has_operation("append")) {
            return Some("replace");
        }
        let [Update::AddSnapshot { snapshot }, Update::SetSnapshotRef(_)] = &self.updates[..]
        else {
            return None;
        };
        let is_maintenance = snapshots[0].has_operation("replace")
            && snapshots[0].summary.contains_key(SNAPSHOT_MARK);
        (is_maintenance && snapshot.schema_id() == Some(base.current_schema_id)).then_some("append")
    }

    /// The references that this commit sets and that have left `parent`, with their heads.
    /// `None` if it sets one to a snapshot that is not its own, as a rollback does.
    fn moved_branches(&self, base: &Metadata, parent: Option<i64>) -> Option<Vec<(&str, i64)>> {
        let own: BTreeSet<i64> = self.snapshots().map(Snapshot::id).collect();
        let mut moved = BTreeSet::new();
        for update in &self.updates {
            if let Update::SetSnapshotRef(named) = update
                && let Some(head) = base.refs.get(&named.ref_name)
            {
                if !own.contains(&named.reference.snapshot_id) {
                    return None;
                }
                if Some(head.snapshot_id) != parent {
                    moved.insert((named.ref_name.as_str(), head.snapshot_id));
                }
            }
        }
        Some(Vec::from_iter(moved))
    }
}

impl Metadata {
    /// Whether `head` descends from `ancestor` only by snapshots with this operation.
    fn has_only_between(&self, operation: &str, ancestor: i64, head: i64) -> bool {
        let parent = |id: &i64| {
            let snapshot = self.snapshot(*id)?.parsed()?;
            snapshot.parent_snapshot_id.filter(|_| snapshot.has_operation(operation))
        };
        std::iter::successors(Some(head), parent).take(SNAPSHOTS_MAX).any(|id| id == ancestor)
    }

    /// Whether this sequence number is taken, and all snapshots from it on have this operation.
    fn has_only_since(&self, operation: &str, sequence_number: i64) -> bool {
        let mut since = self.snapshots.iter().filter(|it| it.sequence_number() >= sequence_number);
        sequence_number <= self.last_sequence_number
            && since.all(|it| it.parsed().is_some_and(|it| it.has_operation(operation)))
    }
}
