//! Ranks snapshots by how likely they are to be read. Most readers use the current snapshot.

use nilas_base::HashSet;

use crate::metadata::{Snapshot, TableMetadata};

/// Groups of snapshots, most frequently read first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Tier {
    /// The snapshot of `main`.
    Current,
    /// Snapshots of other branches and tags.
    Named,
    /// All others, which serve time travel and readers that started earlier.
    History,
}

/// All snapshots by tier, newest first within each tier.
pub(super) fn tiers(metadata: &TableMetadata) -> Vec<(Tier, &Snapshot)> {
    let named: HashSet<i64> = metadata.references.iter().map(|named| named.snapshot_id).collect();
    let mut tiers: Vec<(Tier, &Snapshot)> = metadata
        .snapshots
        .iter()
        .map(|snapshot| {
            let tier = if metadata.current_snapshot_id == Some(snapshot.id) {
                Tier::Current
            } else if named.contains(&snapshot.id) {
                Tier::Named
            } else {
                Tier::History
            };
            (tier, snapshot)
        })
        .collect();
    let age = |snapshot: &Snapshot| (snapshot.sequence_number, snapshot.timestamp_ms);
    tiers.sort_by_key(|(tier, snapshot)| (*tier, std::cmp::Reverse(age(snapshot))));
    tiers
}
