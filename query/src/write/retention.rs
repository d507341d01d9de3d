//! Decides which snapshots and references have expired, by the snapshot retention policy of the
//! Iceberg specification: a branch's own settings first, then the table's `history.expire.*`.

use std::collections::BTreeMap;

use iceberg::spec::{MAIN_BRANCH, SnapshotReference, SnapshotRetention, TableMetadataRef};
use iceberg::util::snapshot::ancestors_of;
use nilas_base::HashSet;

use crate::error::Result;

/// What the retention policy no longer keeps.
pub struct Expired {
    /// Branches and tags.
    pub references: Vec<String>,
    /// Snapshots, in ascending order.
    pub snapshot_ids: Vec<i64>,
}

/// Applies the policy at `now_ms`.
pub fn expired(
    metadata: &TableMetadataRef,
    references: &BTreeMap<String, SnapshotReference>,
    now_ms: i64,
) -> Result<Expired> {
    let properties = metadata.table_properties();
    let (age_default_ms, count_default) =
        (properties.max_snapshot_age_ms()?, properties.min_snapshots_to_keep()?);
    let mut references = references.clone();
    // Version 1 may have a current snapshot and no references.
    if let Some(current) = metadata.current_snapshot_id() {
        let main = SnapshotReference::new(current, SnapshotRetention::branch(None, None, None));
        references.entry(MAIN_BRANCH.into()).or_insert(main);
    }
    let mut kept: HashSet<i64> = metadata.current_snapshot_id().into_iter().collect();
    let (mut reachable, mut expired_references) = (HashSet::default(), Vec::new());
    for (name, SnapshotReference { snapshot_id, retention }) in references {
        let (SnapshotRetention::Branch { max_ref_age_ms, .. }
        | SnapshotRetention::Tag { max_ref_age_ms }) = retention;
        let age_ms = metadata
            .snapshot_by_id(snapshot_id)
            .map_or(0, |head| now_ms.saturating_sub(head.timestamp_ms()));
        if name != MAIN_BRANCH && age_ms > max_ref_age_ms.unwrap_or(properties.max_ref_age_ms()?) {
            expired_references.push(name);
            continue;
        }
        kept.insert(snapshot_id);
        let SnapshotRetention::Branch { min_snapshots_to_keep, max_snapshot_age_ms, .. } =
            retention
        else {
            continue;
        };
        let count = min_snapshots_to_keep.map_or(count_default, |count| count as usize);
        let cutoff_ms = now_ms.saturating_sub(max_snapshot_age_ms.unwrap_or(age_default_ms));
        // The limit ends the walk in a damaged table whose history has a cycle.
        for (index, snapshot) in
            ancestors_of(metadata, snapshot_id).take(metadata.snapshots().len()).enumerate()
        {
            reachable.insert(snapshot.snapshot_id());
            if index < count || snapshot.timestamp_ms() >= cutoff_ms {
                kept.insert(snapshot.snapshot_id());
            }
        }
    }
    // A snapshot on no branch may be staged for a later commit, so it stays until it is old.
    let cutoff_ms = now_ms.saturating_sub(age_default_ms);
    let mut snapshot_ids: Vec<i64> = metadata
        .snapshots()
        .filter(|snapshot| {
            reachable.contains(&snapshot.snapshot_id()) || snapshot.timestamp_ms() < cutoff_ms
        })
        .map(|snapshot| snapshot.snapshot_id())
        .filter(|id| !kept.contains(id))
        .collect();
    snapshot_ids.sort_unstable();
    Ok(Expired { references: expired_references, snapshot_ids })
}
