//! What revalidations have found in each folder, summed over the shards, for `GET /admin/savings?folders=true`.
//! Excluded folders are listed too, because another member may have seen no change in them.

use std::collections::BTreeMap;

use nilas_cache::metrics::{FolderRow, Metrics};
use serde::Serialize;
use serde_json::{Value, json};

use super::AdminState;

#[derive(Default, Serialize)]
struct Folder<'a> {
    folder: &'a str,
    /// By the glob that would save them.
    unchanged: BTreeMap<&'a str, u64>,
    changed: u64,
    has_table_log: bool,
}

pub(super) fn json(state: &AdminState, metrics: &Metrics) -> Value {
    let shards: Vec<_> = metrics.shards().iter().map(|shard| shard.folders()).collect();
    let mut folders: BTreeMap<&str, Folder> = BTreeMap::new();
    for FolderRow { folder, glob, findings } in shards.iter().flat_map(|shard| shard.rows()) {
        let sum = folders.entry(folder).or_insert_with(|| Folder { folder, ..Folder::default() });
        if let Some(glob) = glob {
            *sum.unchanged.entry(glob).or_default() += findings.unchanged;
        }
        sum.changed += findings.changed;
        sum.has_table_log |= findings.has_table_log;
    }
    let setting = state.configured().page["cache.immutable_globs"].clone();
    json!({
        "folders": folders.into_values().collect::<Vec<_>>(),
        "has_overflowed": shards.iter().any(|shard| shard.has_overflowed),
        // The advice replaces the configured value, which a reload may have changed.
        "immutable_globs": setting.get("pending").unwrap_or(&setting["value"]),
    })
}
