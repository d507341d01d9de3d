//! Commits whose snapshots were never seen. Nessie shows only the current snapshot and omits its parent, and any table
//! can expire a snapshot between two polls. What happened in the gap is inferred from the files of the snapshots on
//! either side of it.

use std::collections::BTreeMap;

use nilas_base::{HashMap, HashSet};

use super::commit::{Commit, Shown, commits};
use super::{FileRef, ListChange, in_order, live_keys};
use crate::manifest::{Content, FileKey, FileStatus};
use crate::metadata::Operation;
use crate::state::TableState;

/// Like [`commits`], but where the history of `main` does not lead back to `old`, the first visible commit is compared
/// with the old current snapshot, and inferred commits account for the files that it did not add itself.
pub fn commits_across_gaps(old: &TableState, new: &TableState) -> Vec<Commit> {
    let mut commits = commits(old, new);
    let is_after_gap = |commit: &Commit| {
        let is_known = |id| old.metadata().snapshot(id).or(new.metadata().snapshot(id)).is_some();
        commit.is_on_main() && !commit.parent_id.is_some_and(is_known)
    };
    if let Some(place) = commits.iter().position(is_after_gap)
        && let Some(bridged) = bridge(old, new, &commits[place])
    {
        commits.splice(place..=place, bridged);
    }
    commits
}

/// The commits from the current snapshot of `old` up to `visible`; `None` if a manifest is missing.
fn bridge(old: &TableState, new: &TableState, visible: &Commit) -> Option<Vec<Commit>> {
    let (from, to) = (old.metadata().current()?, new.metadata().snapshot(visible.snapshot_id)?);
    let lists = ListChange::between(&old.list(from)?.manifests, &new.list(to)?.manifests);
    let new_manifests =
        lists.added.iter().map(|it| new.manifest(it)).collect::<Option<Vec<_>>>()?;
    let old_manifests =
        lists.removed.iter().map(|it| old.manifest(it)).collect::<Option<Vec<_>>>()?;
    let (mut added, mut removed) = (live_keys(&new_manifests), live_keys(&old_manifests));
    added.retain(|key, _| removed.remove(key).is_none());
    let mut by_snapshot: BTreeMap<i64, Vec<FileRef>> = BTreeMap::new();
    for file in in_order(&new_manifests, added) {
        let inherited = || new.manifest_file(&file.manifest.path)?.added_snapshot_id;
        let id = file.file().snapshot_id.or_else(inherited).unwrap_or(to.id);
        by_snapshot.entry(id).or_default().push(file);
    }
    let own_added = by_snapshot.remove(&to.id).unwrap_or_default();
    let entries = new_manifests.iter().flat_map(|manifest| manifest.files());
    let deleted = entries.filter(|file| file.status == FileStatus::Deleted);
    let deleters: HashMap<FileKey<'_>, Option<i64>> =
        deleted.map(|file| (file.key(), file.snapshot_id)).collect();
    // Without an entry that says otherwise, the visible commit removed a file unless another commit is a better guess.
    let is_alone = by_snapshot.is_empty() && visible.claimed != Some(Operation::Append);
    let (own_removed, removed): (Vec<FileRef>, Vec<FileRef>) =
        in_order(&old_manifests, removed).into_iter().partition(|file| {
            deleters.get(&file.file().key()).map_or(is_alone, |id| id.is_none_or(|id| id == to.id))
        });
    let commit = |snapshot_id, operation: Option<Operation>, added: Vec<_>, removed: Vec<_>| {
        let shown = Shown::of(&added, &removed);
        Commit {
            snapshot_id,
            parent_id: Some(from.id),
            timestamp_ms: visible.timestamp_ms,
            branches: visible.branches.clone(),
            claimed: visible.claimed.clone().filter(|_| snapshot_id == to.id),
            shown: Some(shown),
            operation: operation.unwrap_or_else(|| shown.operation()),
            lies: Vec::new(),
            added,
            removed,
        }
    };
    let compactions = compactions(&by_snapshot, &removed);
    let mut removed = Some(removed);
    let mut bridged = Vec::new();
    for (id, added) in by_snapshot {
        bridged.push(match compactions.contains(&id) {
            true => commit(id, Some(Operation::Replace), added, removed.take().unwrap_or_default()),
            false => commit(id, None, added, Vec::new()),
        });
    }
    // The summary cannot be checked: the files that this commit replaced may have been added in the gap.
    bridged.push(commit(to.id, visible.claimed.clone(), own_added, own_removed));
    Some(bridged)
}

/// The unseen snapshots that probably were compactions: those that added as many rows as were removed, or else those
/// that wrote to a partition which lost files. A wrong guess costs one bounded prefetch.
fn compactions(added: &BTreeMap<i64, Vec<FileRef>>, removed: &[FileRef]) -> Vec<i64> {
    fn partitions(files: &[FileRef]) -> impl Iterator<Item = &str> {
        let data = files.iter().map(FileRef::file).filter(|file| file.content == Content::Data);
        data.map(|file| &*file.partition.text)
    }
    let those = |test: &dyn Fn(&[FileRef]) -> bool| -> Vec<i64> {
        added.iter().filter(|(_, files)| test(files)).map(|(id, _)| *id).collect()
    };
    let rows = Shown::of(&[], removed).rows_removed;
    let exact = those(&|files| rows > 0 && Shown::of(files, &[]).rows_added == rows);
    if !exact.is_empty() {
        return exact;
    }
    let shrunk: HashSet<&str> = partitions(removed).collect();
    those(&|files| partitions(files).any(|partition| shrunk.contains(partition)))
}
