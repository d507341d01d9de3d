//! Finds the new files of a table's current snapshot, whatever brought them there: commits of any kind, a published
//! branch, a rollback, or snapshots that were never seen.

use std::sync::Arc;

use nilas_base::{HashMap, HashSet};

use super::{FileRef, ListChange, in_order, live_keys};
use crate::manifest::FilePath;
use crate::state::TableState;

/// The files that the current snapshot of `new` has, and that of `old` has not. Without `old`, all of its files.
pub fn added_to_main(old: Option<&TableState>, new: &TableState) -> Vec<FileRef> {
    let lists = ListChange::of_main(old, new);
    let new_manifests: Vec<_> = lists.added.iter().filter_map(|it| new.manifest(it)).collect();
    let old_manifests: Vec<_> = lists.removed.iter().filter_map(|it| old?.manifest(it)).collect();
    let (mut added, kept) = (live_keys(&new_manifests), live_keys(&old_manifests));
    added.retain(|key, _| !kept.contains_key(key));
    in_order(&new_manifests, added)
}

/// The files of the current snapshot that were committed after a time, in milliseconds since 1970. A file whose
/// snapshot has expired counts too, unless the table still has a snapshot from before that time.
pub fn added_since(state: &TableState, time_ms: i64) -> Vec<FileRef> {
    let snapshots = state.metadata().snapshots.iter();
    let is_later: HashMap<i64, bool> =
        snapshots.map(|snapshot| (snapshot.id, snapshot.timestamp_ms > time_ms)).collect();
    let are_all_later = is_later.values().all(|is_later| *is_later);
    let mut added = Vec::new();
    for (listed, manifest) in state.current_manifests() {
        for (index, file) in manifest.live_files() {
            let snapshot_id = file.snapshot_id.or(listed.added_snapshot_id);
            if snapshot_id.and_then(|id| is_later.get(&id).copied()).unwrap_or(are_all_later) {
                added.push(FileRef { manifest: Arc::clone(manifest), index: index as u32 });
            }
        }
    }
    added
}

/// The paths of those of `files` that the current snapshot has.
pub fn current_among<'a>(
    state: &'a TableState,
    files: impl IntoIterator<Item = &'a FileRef>,
) -> HashSet<FilePath<'a>> {
    let wanted: HashSet<FilePath<'_>> = files.into_iter().map(|it| it.file().path).collect();
    if wanted.is_empty() {
        return wanted;
    }
    state.current_files().map(|file| file.path).filter(|path| wanted.contains(path)).collect()
}
