//! The difference between two states of a table: added and removed files and metadata, the commits
//! in between, and moved references.
//!
//! Manifests are compared by path first. An unchanged manifest is only checked for files that were
//! added or removed in another manifest.
//!
//! - `added` finds the new files of `main`.
//! - `commit` compares one snapshot with its parent.
//! - `gap` infers commits that were never seen.
//! - `lineage` finds how `main` moved.
//! - `lists` compares two lists of manifests.
//! - `reuse` finds paths that were rewritten.

mod added;
mod commit;
mod gap;
mod lineage;
mod lists;
#[cfg(test)]
mod model;
mod reuse;
#[cfg(test)]
mod speed;
#[cfg(test)]
mod tests;

use std::sync::Arc;

use nilas_base::{HashMap, HashSet};

use crate::manifest::{File, FileKey, Manifest};
use crate::metadata::{Reference, TableMetadata};
use crate::state::TableState;

pub use added::{added_since, added_to_main, current_among};
pub use commit::Commit;
pub(crate) use commit::commits;
pub use gap::commits_across_gaps;
pub(crate) use lineage::Lineage;
pub(crate) use lists::ListChange;
#[cfg(test)]
pub(crate) use model::supplied;
pub use reuse::{
    contradicts, has_resized_manifest, is_numbered_metadata, rewritten_files, rewritten_objects,
    table_version,
};

/// An owned reference to one entry of a manifest.
#[derive(Clone, Debug)]
pub struct FileRef {
    manifest: Arc<Manifest>,
    index: u32,
}

impl FileRef {
    pub fn file(&self) -> File<'_> {
        self.manifest.file(self.index as usize)
    }

    pub fn manifest(&self) -> &Arc<Manifest> {
        &self.manifest
    }
}

/// The difference between two states of a table.
#[derive(Clone, Debug)]
pub struct Change {
    /// A different table now has the name, so nothing of the old state applies.
    pub is_another_table: bool,
    /// Every manifest list and manifest of the new state was loaded. Otherwise no file can be shown
    /// to be unreferenced, and `removed` is empty.
    pub is_complete: bool,
    /// Files that are in a new snapshot and were in no old one. Files in manifests that the old
    /// state had not loaded count as added.
    pub added: Vec<FileRef>,
    /// Files that no snapshot references any more.
    pub removed: Vec<FileRef>,
    /// Metadata files that only the new state references.
    pub objects_added: Vec<Arc<str>>,
    /// Metadata files that only the old state references.
    pub objects_removed: Vec<Arc<str>>,
    /// Number of metadata files that both states reference.
    pub objects_kept: usize,
    /// The new snapshots, oldest first.
    pub commits: Vec<Commit>,
    /// IDs of the snapshots that were removed.
    pub expired: Vec<i64>,
    pub references: Vec<ReferenceChange>,
    pub lineage: Lineage,
}

/// A branch or tag that was created, deleted or moved.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ReferenceChange {
    pub name: Box<str>,
    /// The old snapshot ID, or `None` if the reference was created.
    pub from: Option<i64>,
    /// The new snapshot ID, or `None` if the reference was deleted.
    pub to: Option<i64>,
}

impl Change {
    /// Compares two states of a table. `new` may also be the earlier state.
    pub fn between(old: &TableState, new: &TableState) -> Change {
        let is_complete = new.is_complete();
        let (added, mut removed) = files(old, new);
        if !is_complete {
            removed.clear();
        }
        let (old_objects, new_objects) = (old.objects(), new.objects());
        let objects_added = difference(&new_objects, &old_objects);
        Change {
            is_another_table: is_another_table(old.metadata(), new.metadata()),
            is_complete,
            added,
            removed,
            objects_kept: new_objects.len() - objects_added.len(),
            objects_added,
            objects_removed: difference(&old_objects, &new_objects),
            commits: commits(old, new),
            expired: expired(old.metadata(), new.metadata()),
            references: references(&old.metadata().references, &new.metadata().references),
            lineage: lineage::lineage(old.metadata(), new.metadata()),
        }
    }

    /// The files that both states reference. `new` is the state that was passed to
    /// [`Change::between`].
    pub fn kept<'a>(&self, new: &'a TableState) -> impl Iterator<Item = File<'a>> {
        let added: HashSet<FileKey<'_>> =
            self.added.iter().map(|added| added.file().key()).collect();
        new.live_files().filter(move |file| !added.contains(&file.key()))
    }

    /// Whether no file, metadata file or reference has changed.
    pub fn is_empty(&self) -> bool {
        self.added.is_empty()
            && self.removed.is_empty()
            && self.objects_added.is_empty()
            && self.objects_removed.is_empty()
            && self.references.is_empty()
    }
}

/// Whether the two documents describe different tables. Without UUIDs, as in some format 1 tables,
/// the locations are compared.
pub fn is_another_table(old: &TableMetadata, new: &TableMetadata) -> bool {
    match (&old.uuid, &new.uuid) {
        (Some(old), Some(new)) => !old.eq_ignore_ascii_case(new),
        _ => old.location != new.location,
    }
}

fn files(old: &TableState, new: &TableState) -> (Vec<FileRef>, Vec<FileRef>) {
    let (new_manifests, old_manifests) = (only_in(new, old), only_in(old, new));
    let (mut added, mut removed) = (live_keys(&new_manifests), live_keys(&old_manifests));
    // A rewritten manifest lists existing files again.
    added.retain(|key, _| removed.remove(key).is_none());
    if !(added.is_empty() && removed.is_empty()) {
        for (_, manifest) in old.manifests().filter(|(file, _)| new.manifest(&file.path).is_some())
        {
            for (_, file) in manifest.live_files() {
                let key = file.key();
                added.remove(&key);
                removed.remove(&key);
            }
        }
    }
    (in_order(&new_manifests, added), in_order(&old_manifests, removed))
}

/// Manifests that are loaded in `one` and not in `other`, oldest first.
fn only_in<'a>(one: &'a TableState, other: &TableState) -> Vec<&'a Arc<Manifest>> {
    let mut only: Vec<_> =
        one.manifests().filter(|(file, _)| other.manifest(&file.path).is_none()).collect();
    only.sort_by_key(|(file, _)| (file.sequence_number, file.path.clone()));
    only.into_iter().map(|(_, manifest)| manifest).collect()
}

/// Maps each live file to the index of its first manifest and the index of its entry there.
fn live_keys<'a>(manifests: &[&'a Arc<Manifest>]) -> HashMap<FileKey<'a>, (u32, u32)> {
    let mut keys = HashMap::default();
    for (number, manifest) in manifests.iter().enumerate() {
        for (index, file) in manifest.live_files() {
            keys.entry(file.key()).or_insert((number as u32, index as u32));
        }
    }
    keys
}

fn in_order(manifests: &[&Arc<Manifest>], keys: HashMap<FileKey<'_>, (u32, u32)>) -> Vec<FileRef> {
    let mut places: Vec<(u32, u32)> = keys.into_values().collect();
    places.sort_unstable();
    let refer = |(number, index): (u32, u32)| {
        let manifest = manifests[number as usize].clone();
        FileRef { manifest, index }
    };
    places.into_iter().map(refer).collect()
}

fn difference(one: &HashSet<&Arc<str>>, other: &HashSet<&Arc<str>>) -> Vec<Arc<str>> {
    let mut only: Vec<Arc<str>> = one.difference(other).map(|path| (*path).clone()).collect();
    only.sort();
    only
}

fn expired(old: &TableMetadata, new: &TableMetadata) -> Vec<i64> {
    let there: HashSet<i64> = new.snapshots.iter().map(|snapshot| snapshot.id).collect();
    let ids = old.snapshots.iter().map(|snapshot| snapshot.id);
    ids.filter(|id| !there.contains(id)).collect()
}

/// Both slices are sorted by name, except for an implicit `main`.
fn references(old: &[Reference], new: &[Reference]) -> Vec<ReferenceChange> {
    let target = |references: &[Reference], name: &str| {
        let found = references.iter().find(|reference| &*reference.name == name);
        found.map(|reference| reference.snapshot_id)
    };
    let mut names: Vec<&str> = old.iter().chain(new).map(|reference| &*reference.name).collect();
    names.sort_unstable();
    names.dedup();
    let changes = names.into_iter().map(|name| ReferenceChange {
        name: name.into(),
        from: target(old, name),
        to: target(new, name),
    });
    changes.filter(|change| change.from != change.to).collect()
}
