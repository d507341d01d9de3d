//! The columns of the tables `"name$refs"` and `"name$history"`. Their names follow Spark and Trino.

use std::collections::BTreeMap;
use std::sync::Arc;

use datafusion::arrow::array::{
    ArrayRef, BooleanArray, Int64Array, StringArray, TimestampMillisecondArray,
};
use iceberg::spec::{MAIN_BRANCH, SnapshotReference, SnapshotRetention};
use iceberg::util::snapshot::ancestors_of;
use nilas_base::HashSet;

use crate::lakehouse::Table;

/// The branches and tags, by name.
pub(super) fn refs(table: &Table) -> Vec<(&'static str, ArrayRef)> {
    let mut refs = BTreeMap::clone(&table.refs);
    // Format version 1 may have a current snapshot and no references.
    if let Some(current) = table.metadata.current_snapshot_id() {
        let main = SnapshotReference::new(current, SnapshotRetention::branch(None, None, None));
        refs.entry(MAIN_BRANCH.into()).or_insert(main);
    }
    let limits = |reference: &SnapshotReference| match reference.retention {
        SnapshotRetention::Tag { max_ref_age_ms } => [max_ref_age_ms, None, None],
        SnapshotRetention::Branch {
            max_ref_age_ms,
            min_snapshots_to_keep,
            max_snapshot_age_ms,
        } => [max_ref_age_ms, min_snapshots_to_keep.map(i64::from), max_snapshot_age_ms],
    };
    let limit = |index: usize| -> ArrayRef {
        Arc::new(Int64Array::from_iter(refs.values().map(|it| limits(it)[index])))
    };
    let kinds = refs.values().map(|it| if it.is_branch() { "BRANCH" } else { "TAG" });
    let ids = refs.values().map(|reference| reference.snapshot_id);
    vec![
        ("name", Arc::new(StringArray::from_iter_values(refs.keys()))),
        ("type", Arc::new(StringArray::from_iter_values(kinds))),
        ("snapshot_id", Arc::new(Int64Array::from_iter_values(ids))),
        ("max_reference_age_in_ms", limit(0)),
        ("min_snapshots_to_keep", limit(1)),
        ("max_snapshot_age_in_ms", limit(2)),
    ]
}

/// Each change of the current snapshot, oldest first.
pub(super) fn history(table: &Table) -> Vec<(&'static str, ArrayRef)> {
    let (metadata, log) = (&table.metadata, table.metadata.history());
    let head = metadata.current_snapshot_id().into_iter();
    let ancestors = head.flat_map(|id| ancestors_of(metadata, id)).take(metadata.snapshots().len());
    let ancestors: HashSet<i64> = ancestors.map(|snapshot| snapshot.snapshot_id()).collect();
    let times = TimestampMillisecondArray::from_iter_values(log.iter().map(|it| it.timestamp_ms));
    let ids = || log.iter().map(|entry| entry.snapshot_id);
    let parents = ids().map(|id| metadata.snapshot_by_id(id)?.parent_snapshot_id());
    let is_ancestor: BooleanArray = ids().map(|id| Some(ancestors.contains(&id))).collect();
    vec![
        ("made_current_at", Arc::new(times.with_timezone("UTC"))),
        ("snapshot_id", Arc::new(Int64Array::from_iter_values(ids()))),
        ("parent_id", Arc::new(Int64Array::from_iter(parents))),
        ("is_current_ancestor", Arc::new(is_ancestor)),
    ]
}
