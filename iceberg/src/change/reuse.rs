//! Paths that are used again for other content. Iceberg files are meant to be written once, but tables are recreated in
//! place, restored from backups, and given rewritten files under old names. These functions find the evidence for that
//! in two states of a table, so that a cache can revalidate exactly those paths.

use std::sync::Arc;

use nilas_base::{HashMap, HashSet};
use serde::Deserialize;
use serde_json::Value;

use super::{FileRef, is_another_table};
use crate::manifest::{FilePath, FileStatus, Manifest, ManifestFile};
use crate::metadata::{Snapshot, StatisticsFile, TableMetadata};
use crate::state::TableState;

/// Whether a path names a `vN.metadata.json`, compressed or not. A table that is recreated at the
/// same location reuses these names.
pub fn is_numbered_metadata(path: &str) -> bool {
    let Some((stem, rest)) = FilePath::new(path).name.split_once('.') else { return false };
    let number = stem.strip_prefix('v').unwrap_or_default();
    !number.is_empty()
        && number.bytes().all(|digit| digit.is_ascii_digit())
        && rest.contains("metadata.json")
}

/// Identifies a version of a table, given the location and JSON of its metadata. The location alone
/// is not enough, because it can be reused. The result is only for comparing or hashing.
pub fn table_version(location: &str, metadata: &[u8]) -> String {
    #[derive(Default, Deserialize)]
    #[serde(default, rename_all = "kebab-case")]
    struct Identity {
        table_uuid: Value,
        current_snapshot_id: Value,
        last_updated_ms: Value,
    }
    let identity: Identity = serde_json::from_slice(metadata).unwrap_or_default();
    let snapshot = identity.current_snapshot_id.as_i64().unwrap_or(-1);
    let updated = identity.last_updated_ms.as_i64().filter(|_| is_numbered_metadata(location));
    format!("{} {snapshot} {} {location}", identity.table_uuid, updated.unwrap_or(0))
}

/// Whether `new` cannot descend from `old`, so that any path they share may have other content now: the UUID differs,
/// or one document or manifest list stands for different snapshots.
pub fn contradicts(old: &TableMetadata, new: &TableMetadata) -> bool {
    if is_another_table(old, new)
        || (old.path == new.path && old.current_snapshot_id != new.current_snapshot_id)
    {
        return true;
    }
    let identity = |snapshot: &Snapshot| (snapshot.id, snapshot.timestamp_ms);
    let kept: HashSet<(i64, i64)> = new.snapshots.iter().map(identity).collect();
    let dropped = old.snapshots.iter().filter(|snapshot| !kept.contains(&identity(snapshot)));
    let dropped: HashSet<&Arc<str>> = dropped.filter_map(|it| it.manifest_list.as_ref()).collect();
    new.snapshots.iter().filter_map(|it| it.manifest_list.as_ref()).any(|it| dropped.contains(it))
}

/// Whether a new manifest list gives a different length for a manifest that `old` has loaded. As
/// with [`contradicts`], nothing of `old` can be relied on then.
pub fn has_resized_manifest(old: &TableState, new: &TableState) -> bool {
    let is_resized = |file: &Arc<ManifestFile>| {
        let held = old.manifest_file(&file.path).zip(old.manifest(&file.path));
        held.is_some_and(|(listed, held)| ![0, listed.length, held.length].contains(&file.length))
    };
    let snapshots = new.metadata().snapshots.iter().filter(|it| old.list(it).is_none());
    snapshots.filter_map(|it| new.list(it)).any(|list| list.manifests.iter().any(is_resized))
}

/// The metadata documents and statistics files of `new` that may have been written again since `old`.
pub fn rewritten_objects(old: &TableMetadata, new: &TableMetadata) -> Vec<Arc<str>> {
    let log = new.metadata_log.iter().map(|entry| (&entry.path, entry.timestamp_ms));
    let documents = log.chain([(&new.path, new.last_updated_ms)]);
    let mut paths = Vec::new();
    if !documents.clone().any(|document| document == (&old.path, old.last_updated_ms)) {
        let numbered = documents.map(|(path, _)| path).filter(|path| is_numbered_metadata(path));
        paths.extend(numbered.cloned());
    }
    let known: HashSet<&Arc<str>> = statistics(old).map(|file| &file.path).collect();
    let same: HashSet<_> = statistics(old).map(|it| (&it.path, it.snapshot_id, it.size)).collect();
    let changed = statistics(new).filter(|file| {
        known.contains(&file.path) && !same.contains(&(&file.path, file.snapshot_id, file.size))
    });
    paths.extend(changed.map(|file| Arc::clone(&file.path)));
    paths
}

fn statistics(metadata: &TableMetadata) -> impl Iterator<Item = &StatisticsFile> {
    metadata.statistics.iter().chain(&metadata.partition_statistics)
}

/// The data and delete files that `old` lists and that `new` has registered again, or gives another size. That includes
/// a rollback to an earlier registration. Each is returned as the current snapshot lists it, if it does.
pub fn rewritten_files(old: &TableState, new: &TableState) -> Vec<FileRef> {
    let manifests = arrived_manifests(old, new);
    let mut arrived: HashMap<FilePath<'_>, (&Arc<Manifest>, usize)> = HashMap::default();
    for manifest in manifests {
        arrived.extend(manifest.live_files().map(|(index, file)| (file.path, (manifest, index))));
    }
    let numbers = old.metadata().snapshots.iter().map(|snapshot| snapshot.sequence_number);
    let last_sequence_number = numbers.fold(old.metadata().last_sequence_number, i64::max);
    let mut rewritten = Vec::new();
    for (_, known) in old.manifests() {
        if arrived.is_empty() {
            break;
        }
        for (_, before) in known.live_files() {
            let Some(&(manifest, index)) = arrived.get(&before.path) else { continue };
            let after = manifest.file(index);
            let is_added = after.status == FileStatus::Added;
            let is_registered_again = match old.manifest(&manifest.path) {
                None => is_added || after.file_sequence_number > Some(last_sequence_number),
                Some(_) => {
                    is_added
                        && before.status == FileStatus::Added
                        && manifest.path != known.path
                        && before.key() == after.key()
                }
            };
            if is_registered_again || after.size != before.size {
                rewritten.push(FileRef { manifest: Arc::clone(manifest), index: index as u32 });
                arrived.remove(&before.path);
            }
        }
    }
    rewritten
}

/// Manifests that are new to the table, followed by those that are new to its current snapshot.
fn arrived_manifests<'a>(old: &TableState, new: &'a TableState) -> Vec<&'a Arc<Manifest>> {
    fn current(state: &TableState) -> impl Iterator<Item = &str> {
        let list = state.metadata().current().and_then(|snapshot| state.list(snapshot));
        list.into_iter().flat_map(|list| &list.manifests).map(|file| &*file.path)
    }
    let before: HashSet<&str> = current(old).collect();
    let now: HashSet<&str> = current(new).filter(|path| !before.contains(path)).collect();
    let mut manifests = super::only_in(new, old);
    manifests.retain(|manifest| !now.contains(&*manifest.path));
    manifests.extend(current(new).filter(|it| now.contains(it)).filter_map(|it| new.manifest(it)));
    manifests
}
