//! Finds what one commit changed by comparing its snapshot with the parent, and checks the result
//! against the snapshot's summary. If the parent expired before it was seen, the statuses of the
//! manifest entries are used instead.

use std::sync::Arc;

use nilas_base::{HashMap, HashSet, counted};

use super::{FileRef, ListChange, in_order, live_keys};
use crate::fault::Fault;
use crate::manifest::{Content, FileStatus, Manifest, ManifestFile, ManifestList};
use crate::metadata::{Operation, Snapshot, Summary};
use crate::state::TableState;

/// A snapshot that is new, and what its commit did.
#[derive(Clone, Debug)]
pub struct Commit {
    pub snapshot_id: i64,
    pub parent_id: Option<i64>,
    /// Commit time, in milliseconds since 1970.
    pub timestamp_ms: i64,
    /// Branches and tags whose history contains the snapshot. Empty for a staged snapshot.
    pub branches: Vec<Box<str>>,
    /// The operation in the snapshot's summary.
    pub claimed: Option<Operation>,
    /// The counts from the manifests, or `None` while some are missing.
    pub shown: Option<Shown>,
    /// The operation to act on: `claimed`, unless the manifests contradict it.
    pub operation: Operation,
    /// Each claim that the manifests contradict.
    pub lies: Vec<Fault>,
    pub added: Vec<FileRef>,
    pub removed: Vec<FileRef>,
}

impl Commit {
    /// Whether it is in the history of `main`.
    pub fn is_on_main(&self) -> bool {
        self.branches.iter().any(|name| &**name == "main")
    }
}

/// What the manifests of a commit show, in files and rows.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Shown {
    pub data_added: u64,
    pub data_removed: u64,
    /// Includes deletion vectors.
    pub deletes_added: u64,
    /// Includes deletion vectors.
    pub deletes_removed: u64,
    /// Rows of the added data files.
    pub rows_added: u64,
    /// Rows of the removed data files, including rows that were already deleted.
    pub rows_removed: u64,
}

impl Shown {
    pub(super) fn of(added: &[FileRef], removed: &[FileRef]) -> Shown {
        let count = |files: &[FileRef]| {
            files.iter().map(FileRef::file).fold((0, 0, 0_u64), |(data, deletes, rows), file| {
                match file.content {
                    Content::Data => (data + 1, deletes, rows.saturating_add(file.records)),
                    _ => (data, deletes + 1, rows),
                }
            })
        };
        let (data_added, deletes_added, rows_added) = count(added);
        let (data_removed, deletes_removed, rows_removed) = count(removed);
        Shown { data_added, data_removed, deletes_added, deletes_removed, rows_added, rows_removed }
    }

    /// Infers the operation from the counts. A commit that changes no file is treated as a rewrite
    /// of manifests.
    pub fn operation(&self) -> Operation {
        let takes_rows = self.data_removed + self.deletes_added > 0;
        match (self.data_added > 0, takes_rows) {
            (true, false) if self.deletes_removed == 0 => Operation::Append,
            (true, _) => Operation::Overwrite,
            (false, true) => Operation::Delete,
            (false, false) => Operation::Replace,
        }
    }

    /// Why the counts do not fit `operation`, as the specification defines it ("Snapshots"). An
    /// overwrite fits any counts: an overwrite of empty partitions only adds files.
    fn contradicts(&self, operation: &Operation) -> Option<&'static str> {
        let removed = self.data_removed + self.deletes_removed;
        match operation {
            Operation::Append if removed > 0 => Some("files were removed"),
            Operation::Append if self.deletes_added > 0 => Some("deletes were added"),
            Operation::Delete if self.data_added > 0 => Some("data files were added"),
            Operation::Replace if self.rows_added > self.rows_removed => Some("rows were added"),
            Operation::Replace if self.data_added > 0 && self.data_removed == 0 => {
                Some("data files were added and none removed")
            }
            Operation::Replace if self.deletes_added > 0 && removed == 0 => {
                Some("deletes were added and nothing removed")
            }
            _ => None,
        }
    }
}

/// A commit for each snapshot that is in `new` and not in `old`, oldest first.
pub(crate) fn commits(old: &TableState, new: &TableState) -> Vec<Commit> {
    let known: HashSet<i64> = old.metadata().snapshots.iter().map(|snapshot| snapshot.id).collect();
    let snapshots = &new.metadata().snapshots;
    let mut fresh: Vec<&Snapshot> =
        snapshots.iter().filter(|snapshot| !known.contains(&snapshot.id)).collect();
    fresh.sort_by_key(|snapshot| (snapshot.sequence_number, snapshot.timestamp_ms, snapshot.id));
    let by_id = |state: &TableState| -> HashMap<i64, Arc<ManifestList>> {
        let snapshots = state.metadata().snapshots.iter();
        snapshots.filter_map(|of| Some((of.id, state.list(of)?.clone()))).collect()
    };
    let lists = Lists { old, new, old_lists: by_id(old), new_lists: by_id(new) };
    let branches = branches(new, &fresh);
    let commit = |snapshot: &&Snapshot| {
        let branches = branches.get(&snapshot.id).cloned().unwrap_or_default();
        lists.commit(snapshot, branches)
    };
    fresh.iter().map(commit).collect()
}

/// For each new snapshot, the branches and tags whose history contains it.
fn branches(new: &TableState, fresh: &[&Snapshot]) -> HashMap<i64, Vec<Box<str>>> {
    let parents: HashMap<i64, Option<i64>> =
        fresh.iter().map(|snapshot| (snapshot.id, snapshot.parent_id)).collect();
    let mut branches: HashMap<i64, Vec<Box<str>>> = HashMap::default();
    for reference in &new.metadata().references {
        let mut next = Some(reference.snapshot_id);
        while let Some(id) = next
            && let Some(parent) = parents.get(&id)
        {
            let names = branches.entry(id).or_default();
            if names.last() == Some(&reference.name) {
                break; // The parents form a cycle.
            }
            names.push(reference.name.clone());
            next = *parent;
        }
    }
    branches
}

struct Lists<'a> {
    old: &'a TableState,
    new: &'a TableState,
    old_lists: HashMap<i64, Arc<ManifestList>>,
    new_lists: HashMap<i64, Arc<ManifestList>>,
}

impl Lists<'_> {
    fn commit(&self, snapshot: &Snapshot, branches: Vec<Box<str>>) -> Commit {
        let files = self.files(snapshot);
        let shown = files.as_ref().map(|(added, removed)| Shown::of(added, removed));
        let claimed = snapshot.summary.operation.clone();
        let lies = shown.map_or(Vec::new(), |shown| lies(snapshot, &shown));
        let is_contradicted = shown.zip(claimed.as_ref());
        let is_contradicted =
            is_contradicted.is_some_and(|(shown, claimed)| shown.contradicts(claimed).is_some());
        let seen = || shown.map_or(Operation::Overwrite, |shown| shown.operation());
        let (added, removed) = files.unwrap_or_default();
        Commit {
            snapshot_id: snapshot.id,
            parent_id: snapshot.parent_id,
            timestamp_ms: snapshot.timestamp_ms,
            branches,
            operation: claimed.clone().filter(|_| !is_contradicted).unwrap_or_else(seen),
            claimed,
            shown,
            lies,
            added,
            removed,
        }
    }

    /// The files that a commit added and removed, or `None` if a required manifest is not loaded.
    fn files(&self, snapshot: &Snapshot) -> Option<(Vec<FileRef>, Vec<FileRef>)> {
        let list = self.new_lists.get(&snapshot.id)?;
        let Some(parent_id) = snapshot.parent_id else {
            return self.against(list, &[]);
        };
        let parent = self.new_lists.get(&parent_id).or_else(|| self.old_lists.get(&parent_id));
        match parent {
            Some(parent) => self.against(list, &parent.manifests),
            None => self.by_status(snapshot, list),
        }
    }

    fn against(
        &self,
        list: &ManifestList,
        parent: &[Arc<ManifestFile>],
    ) -> Option<(Vec<FileRef>, Vec<FileRef>)> {
        let lists = ListChange::between(parent, &list.manifests);
        let load =
            |paths: &[&str]| paths.iter().map(|it| self.manifest(it)).collect::<Option<Vec<_>>>();
        let (new_manifests, old_manifests) = (load(&lists.added)?, load(&lists.removed)?);
        let (mut added, mut removed) = (live_keys(&new_manifests), live_keys(&old_manifests));
        added.retain(|key, _| removed.remove(key).is_none());
        Some((in_order(&new_manifests, added), in_order(&old_manifests, removed)))
    }

    fn manifest(&self, path: &str) -> Option<&Arc<Manifest>> {
        self.new.manifest(path).or_else(|| self.old.manifest(path))
    }

    fn by_status(
        &self,
        snapshot: &Snapshot,
        list: &ManifestList,
    ) -> Option<(Vec<FileRef>, Vec<FileRef>)> {
        let (mut added, mut removed) = (Vec::new(), Vec::new());
        for listed in &list.manifests {
            let manifest = self.manifest(&listed.path)?;
            for (index, file) in manifest.files().enumerate() {
                if file.snapshot_id.or(listed.added_snapshot_id) != Some(snapshot.id) {
                    continue;
                }
                let file_ref = FileRef { manifest: manifest.clone(), index: index as u32 };
                match file.status {
                    FileStatus::Added => added.push(file_ref),
                    FileStatus::Deleted => removed.push(file_ref),
                    FileStatus::Existing => {}
                }
            }
        }
        Some((added, removed))
    }
}

/// The claims in a snapshot's summary that the manifests contradict.
fn lies(snapshot: &Snapshot, shown: &Shown) -> Vec<Fault> {
    let path = snapshot.manifest_list.as_deref().unwrap_or("");
    let id = snapshot.id;
    let Summary { operation, added_data_files, deleted_data_files } = &snapshot.summary;
    let mut lies = Vec::new();
    if let Some(operation) = operation
        && let Some(why) = shown.contradicts(operation)
    {
        let what = format!("snapshot {id} has the operation `{}`, but {why}", operation.text());
        lies.push(Fault::contradicted(path, what));
    }
    let counts = [
        ("added", *added_data_files, shown.data_added),
        ("deleted", *deleted_data_files, shown.data_removed),
    ];
    for (word, claimed, found) in counts {
        if let Some(claimed) = claimed.filter(|claimed| *claimed != found) {
            let what = format!(
                "snapshot {id} reports {} {word}, but its manifests list {found}",
                counted(claimed, "data file")
            );
            lies.push(Fault::contradicted(path, what));
        }
    }
    lies
}
