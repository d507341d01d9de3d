//! Decides which snapshots of a table are news. Whoever applies them in order, and reads the whole table at each reset,
//! has the table's current rows.

use std::collections::BTreeMap;

use nilas_iceberg::metadata::{Operation, Snapshot, TableMetadata};

/// A snapshot that the feed has recorded. It may have expired since.
#[derive(Clone, Copy, PartialEq)]
pub(super) struct Recorded {
    pub snapshot_id: i64,
    pub sequence_number: i64,
    pub timestamp_ms: i64,
}

/// What the feed knows of a table.
pub(super) struct Known {
    /// Under this name or, after a rename, under another.
    pub last: Option<Recorded>,
    /// Whether the name belonged to another table before.
    pub replaces_another: bool,
    /// Of a table that is seen for the first time, commits before this time are not news.
    pub feed_started_ms: i64,
}

pub(super) struct News<'a> {
    /// Oldest first.
    pub snapshots: Vec<&'a Snapshot>,
    /// Whether the first of them cannot be applied as a change to what was reported before.
    pub is_reset: bool,
}

pub(super) fn news<'a>(metadata: &'a TableMetadata, known: &Known) -> News<'a> {
    let mut main = ancestors(metadata);
    let (start, is_reset) = match known.last {
        Some(last) => match index_with_rows_of(metadata, &main, last.snapshot_id) {
            Some(index) if known.replaces_another => (index, true),
            Some(index) => (index + 1, false),
            // VACUUM after OPTIMIZE expires the last commit of a quiet table at once, but no row has changed.
            None if main.first().is_some_and(|oldest| compacts(oldest, last)) => {
                (0, known.replaces_another)
            }
            None => {
                // After a rollback this is its target. Format version 1 has only the times.
                let age = (last.sequence_number, last.timestamp_ms);
                let older =
                    main.iter().rposition(|it| (it.sequence_number, it.timestamp_ms) <= age);
                (older.unwrap_or(0), true)
            }
        },
        None if known.replaces_another => (0, true),
        None => {
            let old = main.iter().take_while(|it| it.timestamp_ms < known.feed_started_ms).count();
            (old, old == 0 && main.first().is_some_and(|oldest| oldest.parent_id.is_some()))
        }
    };
    News { snapshots: main.split_off(start), is_reset }
}

/// The index in `main` of a snapshot. A fast-forward abandons the compactions since its branch began; for one of those,
/// it is the index of the ancestor with the same rows.
pub(crate) fn index_with_rows_of(
    metadata: &TableMetadata,
    main: &[&Snapshot],
    id: i64,
) -> Option<usize> {
    let same_rows = std::iter::successors(Some(id), |id| {
        let snapshot = metadata.snapshots.iter().find(|it| it.id == *id)?;
        snapshot.parent_id.filter(|_| snapshot.summary.operation == Some(Operation::Replace))
    });
    same_rows.take(metadata.snapshots.len()).find_map(|id| main.iter().position(|it| it.id == id))
}

fn compacts(snapshot: &Snapshot, parent: Recorded) -> bool {
    snapshot.parent_id == Some(parent.snapshot_id)
        && snapshot.summary.operation == Some(Operation::Replace)
}

/// The retained history of `main`, oldest first.
pub(crate) fn ancestors(metadata: &TableMetadata) -> Vec<&Snapshot> {
    let mut by_id: BTreeMap<i64, &Snapshot> =
        metadata.snapshots.iter().map(|it| (it.id, it)).collect();
    let (mut ancestors, mut next) = (Vec::new(), metadata.current_snapshot_id);
    // Removing each ends the walk also in damaged metadata whose parents form a cycle.
    while let Some(snapshot) = next.and_then(|id| by_id.remove(&id)) {
        ancestors.push(snapshot);
        next = snapshot.parent_id;
    }
    ancestors.reverse();
    ancestors
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use serde_json::json;

    use super::*;

    /// Each snapshot's ID is also its time.
    fn metadata(parents: &BTreeMap<i64, Option<i64>>, current: i64) -> TableMetadata {
        let snapshots = parents.iter().map(|(id, parent)| {
            json!({"snapshot-id": id, "parent-snapshot-id": parent, "timestamp-ms": id, "manifest-list": "s3://b/l"})
        });
        let document = json!({
            "format-version": 1, "location": "s3://b/t", "schema": {"type": "struct", "fields": []},
            "current-snapshot-id": current, "snapshots": Vec::from_iter(snapshots),
        });
        TableMetadata::parse("", document.to_string().as_bytes()).unwrap()
    }

    fn known(last: Option<i64>) -> Known {
        let last =
            last.map(|id| Recorded { snapshot_id: id, sequence_number: 0, timestamp_ms: id });
        Known { last, replaces_another: false, feed_started_ms: 0 }
    }

    #[test]
    fn news_starts_after_the_position_or_at_the_reset() {
        // 3 was rolled back and has expired, and 6 is on a branch.
        let table = metadata(
            &[(1, None), (2, Some(1)), (4, Some(2)), (5, Some(4)), (6, Some(5))].into(),
            5,
        );
        for (known, ids, is_reset) in [
            (known(Some(5)), &[][..], false),
            (known(Some(2)), &[4, 5], false),
            (known(Some(3)), &[2, 4, 5], true),
            (known(None), &[1, 2, 4, 5], false),
            (Known { feed_started_ms: 3, ..known(None) }, &[4, 5], false),
            (Known { replaces_another: true, ..known(Some(5)) }, &[5], true),
        ] {
            let news = news(&table, &known);
            assert_eq!(Vec::from_iter(news.snapshots.iter().map(|it| it.id)), ids);
            assert_eq!(news.is_reset, is_reset);
        }
    }

    proptest! {
        #[test]
        fn a_follower_can_apply_every_entry_and_ends_at_the_current_snapshot(
            steps in prop::collection::vec((0..6, any::<prop::sample::Index>(), any::<bool>()), 1..40),
        ) {
            let (mut parents, mut current) = (BTreeMap::from([(1, None)]), 1);
            let (mut last, mut was_disturbed) = (None, false);
            for (id, (action, index, is_observed)) in (2..).zip(steps) {
                let chosen = *parents.keys().nth(index.index(parents.len())).unwrap();
                was_disturbed |= action < 2;
                match action {
                    0 => current = chosen,
                    1 => parents.retain(|id, _| *id != chosen || *id == current),
                    _ => parents.extend([(id, Some(std::mem::replace(&mut current, id)))]),
                }
                if !is_observed {
                    continue;
                }
                let table = metadata(&parents, current);
                let News { snapshots, is_reset } = news(&table, &known(last));
                prop_assert!(std::mem::take(&mut was_disturbed) || !is_reset);
                for (index, snapshot) in snapshots.iter().enumerate() {
                    if index > 0 || !is_reset {
                        prop_assert_eq!(snapshot.parent_id, last);
                        prop_assert!(last.is_none_or(|id| parents.contains_key(&id)));
                    }
                    last = Some(snapshot.id);
                }
                prop_assert_eq!(last, Some(current));
            }
        }
    }
}
