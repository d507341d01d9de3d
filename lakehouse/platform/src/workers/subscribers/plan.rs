//! Chooses a subscriber's next commit from its position and the table's history, without I/O.
//! Whoever applies the steps in order, and reads the whole table at each reset, has the table's rows.
//! Whether the changes of a step can be read is for `/delta` to say (`commits`).

use std::collections::BTreeMap;

use nilas_iceberg::metadata::{Operation, Snapshot, TableMetadata};
use serde::{Deserialize, Serialize};

use crate::shared::tables::{Column, Schemas};
use crate::workers::feed::{ancestors, index_with_rows_of};

/// The state of a table that a subscriber has handled.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Mark {
    pub table_uuid: String,
    /// `None` if it has got no rows yet.
    pub snapshot_id: Option<i64>,
    pub timestamp_ms: i64,
    /// Rises at each reset. It is part of the events' IDs, so a snapshot that returns gets new idempotency keys.
    pub epoch: i64,
}

impl Mark {
    /// A state from which only a reset leads on.
    pub(crate) fn unknown(table_uuid: &str, epoch: i64) -> Mark {
        Mark { table_uuid: table_uuid.to_owned(), snapshot_id: Some(-1), timestamp_ms: 0, epoch }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum StepKind {
    /// What the snapshot changed.
    Change,
    /// All its rows, for a subscriber that has none.
    First,
    /// All its rows, in place of those that the subscriber has.
    Reset,
}

#[derive(Clone, Copy)]
pub(super) struct Step<'a> {
    pub snapshot: &'a Snapshot,
    pub kind: StepKind,
    /// Whether it reaches the goal.
    pub is_last: bool,
}

/// The metadata of a table that is subscribed to.
pub(super) struct Source {
    pub table: TableMetadata,
    /// By the snapshot's ID.
    pub schema_ids: BTreeMap<i64, Option<i64>>,
    pub schemas: Schemas,
}

/// The retained history of a table's `main`.
pub(super) struct Branch<'a> {
    pub table_uuid: &'a str,
    /// Oldest first.
    pub snapshots: Vec<&'a Snapshot>,
    source: &'a Source,
}

impl<'a> Branch<'a> {
    pub(crate) fn of(source: &'a Source) -> Branch<'a> {
        Branch { table_uuid: source.table.identity(), snapshots: ancestors(&source.table), source }
    }

    /// Whether a snapshot was written with the schema of the mark's. `None` if the history does not tell.
    pub(crate) fn has_schema_of(&self, mark: &Mark, snapshot: &Snapshot) -> Option<bool> {
        let schema_of = |id: i64| *self.source.schema_ids.get(&id)?;
        Some(schema_of(mark.snapshot_id?)? == schema_of(snapshot.id)?)
    }

    /// A column that has been replaced since the last commit that changed rows.
    pub(crate) fn replaced_column(&self) -> Option<&Column> {
        let last = self.snapshots.iter().rfind(|it| !is_compaction(it))?;
        self.source.schemas.replaced_column(*self.source.schema_ids.get(&last.id)?)
    }

    pub(crate) fn mark(&self, snapshot: Option<&Snapshot>, epoch: i64) -> Mark {
        Mark {
            table_uuid: self.table_uuid.to_owned(),
            snapshot_id: snapshot.map(|it| it.id),
            timestamp_ms: snapshot.map_or(0, |it| it.timestamp_ms),
            epoch,
        }
    }

    pub(crate) fn index_of(&self, mark: &Mark) -> Option<usize> {
        let id = mark.snapshot_id.filter(|_| mark.table_uuid == self.table_uuid)?;
        self.snapshots.iter().position(|it| it.id == id)
    }

    /// The index of the snapshot after `mark`, or `None` if the history does not lead from there.
    pub(crate) fn index_after(&self, mark: &Mark) -> Option<usize> {
        let id = mark.snapshot_id.filter(|_| mark.table_uuid == self.table_uuid);
        if let Some(index) =
            id.and_then(|id| index_with_rows_of(&self.source.table, &self.snapshots, id))
        {
            return Some(index + 1);
        }
        let is_continued = self.snapshots.first().is_some_and(|oldest| {
            mark.table_uuid == self.table_uuid && oldest.parent_id == mark.snapshot_id
        });
        (mark.snapshot_id.is_none() || is_continued).then_some(0)
    }

    /// The newest state with the same rows, so that a quiet table's older snapshots can expire.
    pub(crate) fn past_compactions(&self, mark: Mark) -> Mark {
        let next = self.index_after(&mark).filter(|_| mark.snapshot_id.is_some());
        let later = &self.snapshots[next.unwrap_or(self.snapshots.len())..];
        // Passing a change of the schema would hide a replaced column from `/delta`.
        let is_same =
            |it: &&Snapshot| is_compaction(it) && self.has_schema_of(&mark, it) != Some(false);
        match later.iter().copied().take_while(is_same).last() {
            Some(last) => self.mark(Some(last), mark.epoch),
            None => mark,
        }
    }

    /// The state before the commits from a time on.
    pub(crate) fn before(&self, since_ms: i64, epoch: i64) -> Mark {
        let older =
            self.snapshots.iter().copied().take_while(|it| it.timestamp_ms < since_ms).last();
        if older.is_none() && self.snapshots.first().is_some_and(|it| it.parent_id.is_some()) {
            return Mark::unknown(self.table_uuid, epoch);
        }
        self.mark(older, epoch)
    }

    /// The first step from `mark` towards the snapshot with the index `goal`, or else towards the current one.
    /// With `wants_existing`, a subscriber without rows gets them in one step.
    pub(crate) fn step(
        &self,
        mark: &Mark,
        goal: Option<usize>,
        wants_existing: bool,
    ) -> Option<Step<'a>> {
        let goal = goal.or(self.snapshots.len().checked_sub(1))?;
        let change_from =
            |start: usize| (start..=goal).find(|it| !is_compaction(self.snapshots[*it]));
        let (index, kind) = match (mark.snapshot_id, self.index_after(mark)) {
            (None, _) => (if wants_existing { goal } else { 0 }, StepKind::First),
            (_, None) => (goal, StepKind::Reset),
            (_, Some(next)) => (change_from(next)?, StepKind::Change),
        };
        Some(Step {
            snapshot: self.snapshots[index],
            kind,
            is_last: change_from(index + 1).is_none(),
        })
    }
}

fn is_compaction(snapshot: &Snapshot) -> bool {
    snapshot.summary.operation == Some(Operation::Replace)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use serde_json::{Value, json};

    use super::*;

    fn snapshot(id: i64, parent: Option<i64>, operation: &str) -> Value {
        json!({"snapshot-id": id, "parent-snapshot-id": parent, "timestamp-ms": id,
            "manifest-list": "s3://b/l", "summary": {"operation": operation}})
    }

    fn metadata(snapshots: &BTreeMap<i64, Value>, current: i64) -> Source {
        let document = json!({
            "format-version": 1, "location": "s3://b/t", "schema": {"type": "struct", "fields": []},
            "current-snapshot-id": current, "snapshots": Vec::from_iter(snapshots.values()),
        });
        let table = TableMetadata::parse("", document.to_string().as_bytes()).unwrap();
        Source { table, schema_ids: BTreeMap::new(), schemas: Schemas::default() }
    }

    #[test]
    fn a_fast_forward_past_a_compaction_is_a_change_and_no_reset() {
        let snapshots = BTreeMap::from([
            (1, snapshot(1, None, "append")),
            (2, snapshot(2, Some(1), "append")),
            (3, snapshot(3, Some(1), "replace")),
        ]);
        let table = metadata(&snapshots, 2);
        let main = Branch::of(&table);
        let mark = Mark { snapshot_id: Some(3), ..main.mark(None, 0) };
        let step = main.step(&mark, None, false).unwrap();
        assert_eq!((step.snapshot.id, step.kind), (2, StepKind::Change));
    }

    proptest! {
        /// A table's rows are modelled as the list of the commits that changed them.
        #[test]
        fn a_subscriber_has_the_rows_of_its_position_whichever_jobs_it_gets(
            actions in prop::collection::vec((0..9_usize, any::<prop::sample::Index>()), 1..60),
            wants_existing in any::<bool>(),
        ) {
            let (mut snapshots, mut current) = (BTreeMap::from([(1, snapshot(1, None, "append"))]), 1);
            let mut rows = BTreeMap::from([(1_i64, vec![1_i64])]);
            let mut mark = Branch::of(&metadata(&snapshots, current)).mark(None, 0);
            let (mut copy, mut was_disturbed) = (Vec::new(), false);
            for (id, (action, index)) in (2_i64..).zip(actions) {
                let chosen = *snapshots.keys().nth(index.index(snapshots.len())).unwrap();
                was_disturbed |= action < 2;
                match action {
                    0 => current = chosen,
                    1 => snapshots.retain(|id, _| *id >= chosen || *id == current),
                    2..=5 => {
                        let operation = ["replace", "append", "append", "overwrite"][action - 2];
                        snapshots.insert(id, snapshot(id, Some(current), operation));
                        let changed = rows[&current].iter().copied().chain((action > 2).then_some(id)).collect();
                        rows.insert(id, changed);
                        current = id;
                    }
                    _ => {
                        let table = metadata(&snapshots, current);
                        let main = Branch::of(&table);
                        let goal = (action > 6).then(|| index.index(main.snapshots.len()));
                        while let Some(step) = main.step(&mark, goal, wants_existing) {
                            let all = &rows[&step.snapshot.id];
                            match step.kind {
                                StepKind::Change => copy.push(step.snapshot.id),
                                StepKind::First => copy.extend(all),
                                StepKind::Reset => copy.clone_from(all),
                            }
                            prop_assert!(was_disturbed || step.kind != StepKind::Reset);
                            mark = main.past_compactions(main.mark(Some(step.snapshot), 0));
                            prop_assert_eq!(&copy, &rows[&mark.snapshot_id.unwrap()]);
                            prop_assert_eq!(step.is_last, main.step(&mark, goal, false).is_none());
                        }
                        prop_assert!(goal.is_some() || copy == rows[&current]);
                    }
                }
            }
        }
    }
}
