//! What a table's properties say about the idempotency keys that `nilas-query` keeps for expired snapshots.
//! Only their hashes are stored, so the platform can tell since when they are complete, but cannot list them.

use nilas_iceberg::maintenance::EXPIRED_KEYS_PREFIX;
use serde::Deserialize;

use super::Table;

#[derive(Deserialize)]
#[serde(rename_all = "kebab-case")]
struct Segment {
    lineage: String,
    snapshot_id: i64,
    position: (i64, i64),
    since_ms: i64,
    removal_ms: Option<i64>,
}

/// The keys in the expired part of a history.
#[derive(Default)]
pub(crate) struct ExpiredKeys {
    /// Those of all commits after this time are kept.
    pub since_ms: Option<i64>,
    /// The last commit with a key that was no append.
    pub removal_ms: Option<i64>,
}

impl ExpiredKeys {
    /// For the history that ends with the expired snapshot `last_id`.
    pub(crate) fn of(table: &Table, last_id: i64) -> Self {
        let values = table.properties.iter().filter(|it| it.0.starts_with(EXPIRED_KEYS_PREFIX));
        let mut segments: Vec<Segment> = values.flat_map(|it| serde_json::from_str(it.1)).collect();
        segments.sort_by_key(|it| it.position);
        let linked = segments.iter().filter(|segment| {
            let newest = segments.iter().rfind(|it| it.lineage == segment.lineage);
            newest.is_some_and(|it| it.snapshot_id == last_id)
        });
        Self {
            since_ms: linked.clone().map(|it| it.since_ms).min(),
            removal_ms: linked.filter_map(|it| it.removal_ms).max(),
        }
    }
}
