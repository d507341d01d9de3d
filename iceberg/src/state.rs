//! A table at one point in time: its metadata, and those of its manifest lists and manifests that
//! have been loaded.
//!
//! This module fetches nothing. [`TableState::missing`] lists the objects to fetch in order of
//! priority, and the caller passes their bytes to [`TableState::supply`]. Successive states share
//! unchanged objects, so that no manifest is read twice.

#[cfg(test)]
mod tests;
mod tier;

use std::sync::Arc;

use nilas_base::{HashMap, HashSet, counted};

use crate::fault::{Fault, Faults};
use crate::manifest::{File, FileKey, FileStatus, Manifest, ManifestFile, ManifestList};
use crate::metadata::{Snapshot, TableMetadata};

pub use tier::Tier;

/// A table at one point in time.
#[derive(Clone, Debug)]
pub struct TableState {
    metadata: Arc<TableMetadata>,
    /// By path.
    lists: HashMap<Arc<str>, LoadState<ManifestList>>,
    /// By snapshot ID, for snapshots whose manifests are inline in the metadata.
    inline: HashMap<i64, Arc<ManifestList>>,
    /// By path.
    manifests: HashMap<Arc<str>, Listed>,
    /// The previous state's manifests, retained for reuse until no manifest list is missing.
    reserve: HashMap<Arc<str>, Listed>,
    faults: Faults,
}

/// A manifest that some list names.
#[derive(Clone, Debug)]
struct Listed {
    file: Arc<ManifestFile>,
    load_state: LoadState<Manifest>,
}

#[derive(Debug)]
enum LoadState<T> {
    Missing,
    Loaded(Arc<T>),
    /// The object could not be fetched or parsed. A fault records why.
    Failed,
}

impl<T> Clone for LoadState<T> {
    fn clone(&self) -> LoadState<T> {
        match self {
            LoadState::Missing => LoadState::Missing,
            LoadState::Loaded(loaded) => LoadState::Loaded(loaded.clone()),
            LoadState::Failed => LoadState::Failed,
        }
    }
}

impl<T> LoadState<T> {
    fn loaded(&self) -> Option<&Arc<T>> {
        match self {
            LoadState::Loaded(loaded) => Some(loaded),
            LoadState::Missing | LoadState::Failed => None,
        }
    }

    /// Marks a missing object as failed. Returns false if it was not missing.
    fn refuse(&mut self) -> bool {
        let missing = matches!(self, LoadState::Missing);
        if missing {
            *self = LoadState::Failed;
        }
        missing
    }

    /// The value that a later state starts with. A failed object is retried, because it may have
    /// been fixed.
    fn inherited(&self) -> LoadState<T> {
        self.loaded().map_or(LoadState::Missing, |loaded| LoadState::Loaded(loaded.clone()))
    }
}

/// An object that a state has not loaded.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Missing {
    pub path: Arc<str>,
    /// In bytes, or 0 if unknown.
    pub length: u64,
    /// The highest tier among the snapshots that reference the object.
    pub tier: Tier,
}

/// What [`TableState::supply`] received.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Supplied {
    /// A manifest list, whose manifests may now be missing.
    List,
    Manifest,
    /// The path was not missing, so the bytes were ignored.
    Unwanted,
}

impl TableState {
    /// Creates a state in which every manifest list and manifest is missing.
    pub fn new(metadata: Arc<TableMetadata>) -> TableState {
        TableState::open(metadata, None)
    }

    /// Creates another state of the same table, later or earlier. It reuses the objects that `old`
    /// has loaded.
    pub fn after(old: &TableState, metadata: Arc<TableMetadata>) -> TableState {
        TableState::open(metadata, Some(old))
    }

    fn open(metadata: Arc<TableMetadata>, old: Option<&TableState>) -> TableState {
        let mut state = TableState {
            faults: metadata.faults.clone(),
            metadata: metadata.clone(),
            lists: HashMap::default(),
            inline: HashMap::default(),
            manifests: HashMap::default(),
            reserve: old.map_or_else(HashMap::default, TableState::loaded_manifests),
        };
        for snapshot in &metadata.snapshots {
            let Some(path) = &snapshot.manifest_list else {
                let list = Arc::new(ManifestList::inline(&snapshot.manifests));
                state.list_manifests(&list);
                state.inline.insert(snapshot.id, list);
                continue;
            };
            let load_state = if snapshot.encrypted {
                state.faults.push(Fault::unsupported(path, "an encrypted manifest list"));
                LoadState::Failed
            } else {
                let known = old.and_then(|old| old.lists.get(path));
                known.map_or(LoadState::Missing, LoadState::inherited)
            };
            if let Some(list) = load_state.loaded() {
                state.list_manifests(list);
            }
            state.lists.insert(path.clone(), load_state);
        }
        state.forget_reserve();
        state
    }

    /// All loaded manifests that a later state can reuse, including those in `reserve`.
    fn loaded_manifests(&self) -> HashMap<Arc<str>, Listed> {
        let listed = self.reserve.iter().chain(&self.manifests);
        let loaded = listed.filter(|(_, listed)| listed.load_state.loaded().is_some());
        loaded.map(|(path, listed)| (path.clone(), listed.clone())).collect()
    }

    fn forget_reserve(&mut self) {
        if !self.lists.values().any(|load_state| matches!(load_state, LoadState::Missing)) {
            self.reserve = HashMap::default();
        }
    }

    /// Registers the manifests of a list.
    fn list_manifests(&mut self, list: &ManifestList) {
        for file in &list.manifests {
            if self.manifests.contains_key(&file.path) {
                continue;
            }
            let known = self.reserve.get(&file.path);
            let load_state = if file.encrypted {
                self.faults.push(Fault::unsupported(&file.path, "an encrypted manifest"));
                LoadState::Failed
            } else {
                known.map_or(LoadState::Missing, |known| known.load_state.clone())
            };
            self.manifests.insert(file.path.clone(), Listed { file: file.clone(), load_state });
        }
    }

    pub fn metadata(&self) -> &Arc<TableMetadata> {
        &self.metadata
    }

    /// The faults found so far, starting with those of the metadata document.
    pub fn faults(&self) -> &Faults {
        &self.faults
    }

    /// What to fetch next, at most `count_max` objects: those of the current snapshot first, then of
    /// other branches and tags, then of history. Lists come before manifests, which they name.
    pub fn missing(&self, count_max: usize) -> Vec<Missing> {
        let mut missing = Vec::new();
        let mut seen: HashSet<&Arc<str>> = HashSet::default();
        let tiers = tier::tiers(&self.metadata);
        for (tier, snapshot) in &tiers {
            if let Some(path) = &snapshot.manifest_list
                && matches!(self.lists.get(path), Some(LoadState::Missing))
                && seen.insert(path)
            {
                missing.push(Missing { path: path.clone(), length: 0, tier: *tier });
            }
            let files = self.list(snapshot).map_or(&[][..], |list| &list.manifests);
            for file in files {
                let listed = self.manifests.get(&file.path);
                let lacks =
                    listed.is_some_and(|listed| matches!(listed.load_state, LoadState::Missing));
                if lacks && seen.insert(&file.path) {
                    let (path, length) = (file.path.clone(), file.length);
                    missing.push(Missing { path, length, tier: *tier });
                }
            }
            if missing.len() >= count_max {
                break;
            }
        }
        missing.truncate(count_max);
        missing
    }

    /// Parses the bytes of a missing object. On failure, the fault is also recorded and the object
    /// is no longer missing, so its content stays unknown.
    pub fn supply(&mut self, path: &str, bytes: &[u8]) -> Result<Supplied, Fault> {
        if matches!(self.lists.get(path), Some(LoadState::Missing)) {
            let parsed = ManifestList::parse(path, bytes);
            return self.take_list(path, parsed).map(|()| Supplied::List);
        }
        let Some((path, Listed { load_state: LoadState::Missing, .. })) =
            self.manifests.get_key_value(path)
        else {
            return Ok(Supplied::Unwanted);
        };
        let path = path.clone();
        self.take_manifest(&path, Manifest::parse(&path, bytes)).map(|()| Supplied::Manifest)
    }

    /// Records that a missing object cannot be fetched.
    pub fn refuse(&mut self, fault: Fault) {
        let list = self.lists.get_mut(fault.path());
        let manifest = self.manifests.get_mut(fault.path());
        let refused = list.is_some_and(LoadState::refuse)
            || manifest.is_some_and(|listed| listed.load_state.refuse());
        if refused {
            self.faults.push(fault);
            self.forget_reserve();
        }
    }

    fn take_list(&mut self, path: &str, parsed: Result<ManifestList, Fault>) -> Result<(), Fault> {
        let mut list = match parsed {
            Ok(list) => list,
            Err(fault) => {
                self.refuse(fault.clone());
                return Err(fault);
            }
        };
        // A manifest appears in many lists, so equal entries share one allocation.
        for file in &mut list.manifests {
            if let Some(known) =
                self.manifests.get(&file.path).or_else(|| self.reserve.get(&file.path))
                && known.file == *file
            {
                *file = known.file.clone();
            }
        }
        self.list_manifests(&list);
        if let Some(load_state) = self.lists.get_mut(path) {
            *load_state = LoadState::Loaded(Arc::new(list));
        }
        self.forget_reserve();
        Ok(())
    }

    fn take_manifest(
        &mut self,
        path: &Arc<str>,
        parsed: Result<Manifest, Fault>,
    ) -> Result<(), Fault> {
        let manifest = match parsed {
            Ok(manifest) => manifest,
            Err(fault) => {
                self.refuse(fault.clone());
                return Err(fault);
            }
        };
        let Some(listed) = self.manifests.get_mut(path) else { return Ok(()) };
        if let Some(what) = mismatch(&listed.file, &manifest) {
            self.faults.push(Fault::contradicted(path, what));
        }
        listed.load_state = LoadState::Loaded(Arc::new(manifest));
        Ok(())
    }

    /// Approximate heap usage: exact for manifests, and estimated for the rest. Shared objects are
    /// counted in each state.
    pub fn memory_bytes(&self) -> usize {
        let manifest = |(path, listed): (&Arc<str>, &Listed)| {
            let own = path.len() + size_of::<(Arc<str>, Listed)>() + size_of::<ManifestFile>();
            own + listed.load_state.loaded().map_or(0, |manifest| manifest.memory_bytes())
        };
        let list = |list: &ManifestList| {
            size_of::<ManifestList>() + list.manifests.len() * size_of::<Arc<ManifestFile>>()
        };
        let lists = self.lists.values().filter_map(LoadState::loaded).chain(self.inline.values());
        let manifests = self.manifests.iter().chain(&self.reserve).map(manifest).sum::<usize>();
        self.metadata.memory_bytes() + lists.map(|loaded| list(loaded)).sum::<usize>() + manifests
    }

    /// Whether every manifest list and manifest is loaded. Only then is it known which files the
    /// table no longer references.
    pub fn is_complete(&self) -> bool {
        self.lists.values().all(|load_state| load_state.loaded().is_some())
            && self.manifests.values().all(|listed| listed.load_state.loaded().is_some())
    }

    /// A snapshot's manifest list, if it is loaded.
    pub fn list(&self, snapshot: &Snapshot) -> Option<&Arc<ManifestList>> {
        match &snapshot.manifest_list {
            Some(path) => self.lists.get(path)?.loaded(),
            None => self.inline.get(&snapshot.id),
        }
    }

    /// A manifest, if it is loaded.
    pub fn manifest(&self, path: &str) -> Option<&Arc<Manifest>> {
        self.manifests.get(path)?.load_state.loaded()
    }

    /// A manifest's entry in a manifest list.
    pub fn manifest_file(&self, path: &str) -> Option<&Arc<ManifestFile>> {
        self.manifests.get(path).map(|listed| &listed.file)
    }

    /// Each loaded manifest of any snapshot, once, in arbitrary order.
    pub fn manifests(&self) -> impl Iterator<Item = (&Arc<ManifestFile>, &Arc<Manifest>)> {
        let listed = self.manifests.values();
        listed.filter_map(|listed| Some((&listed.file, listed.load_state.loaded()?)))
    }

    /// Each live file of any snapshot, once. The current snapshot's entry is preferred.
    pub fn live_files(&self) -> impl Iterator<Item = File<'_>> {
        let mut seen: HashSet<FileKey<'_>> = HashSet::default();
        let list = self.metadata.current().and_then(|snapshot| self.list(snapshot));
        let current: HashSet<&str> =
            list.into_iter().flat_map(|list| &list.manifests).map(|file| &*file.path).collect();
        let mut manifests: Vec<_> = self.manifests().collect();
        manifests.sort_by_cached_key(|(file, _)| !current.contains(&*file.path));
        let files = manifests.into_iter().flat_map(|(_, manifest)| manifest.live_files());
        files.map(|(_, file)| file).filter(move |file| seen.insert(file.key()))
    }

    /// The live files in a snapshot's loaded manifests.
    pub fn files_of<'a>(&'a self, snapshot: &'a Snapshot) -> impl Iterator<Item = File<'a>> {
        let manifests = self.list(snapshot).into_iter().flat_map(|list| &list.manifests);
        let loaded = manifests.filter_map(|file| self.manifest(&file.path));
        loaded.flat_map(|manifest| manifest.live_files()).map(|(_, file)| file)
    }

    /// The current snapshot's loaded manifests, each with its entry in the list.
    pub(crate) fn current_manifests(
        &self,
    ) -> impl Iterator<Item = (&Arc<ManifestFile>, &Arc<Manifest>)> {
        let list = self.metadata.current().and_then(|snapshot| self.list(snapshot));
        let listed = list.into_iter().flat_map(|list| &list.manifests);
        listed.filter_map(|file| Some((file, self.manifest(&file.path)?)))
    }

    /// The live files in the current snapshot's loaded manifests.
    pub fn current_files(&self) -> impl Iterator<Item = File<'_>> {
        self.metadata.current().into_iter().flat_map(|snapshot| self.files_of(snapshot))
    }

    /// Whether the current snapshot has no objects left to fetch.
    pub fn has_current(&self) -> bool {
        self.missing(1).iter().all(|missing| missing.tier != Tier::Current)
    }

    /// All snapshots in order of priority. See [`Tier`].
    pub fn tiers(&self) -> Vec<(Tier, &Snapshot)> {
        tier::tiers(&self.metadata)
    }

    /// Every path of the table's metadata that the state names: documents, lists, manifests and
    /// statistics, each once.
    pub fn objects(&self) -> HashSet<&Arc<str>> {
        let metadata = &*self.metadata;
        let log = metadata.metadata_log.iter().map(|entry| &entry.path);
        let statistics = metadata.statistics.iter().chain(&metadata.partition_statistics);
        std::iter::once(&metadata.path)
            .chain(log)
            .chain(statistics.map(|file| &file.path))
            .chain(self.lists.keys())
            .chain(self.manifests.keys())
            .collect()
    }
}

/// Describes how a manifest differs from its entry in the manifest list, if it does.
fn mismatch(file: &ManifestFile, manifest: &Manifest) -> Option<String> {
    if file.length != 0 && file.length != manifest.length {
        return Some(format!(
            "it has {} bytes, but the manifest list says {}",
            manifest.length, file.length
        ));
    }
    let claims = [
        (FileStatus::Existing, file.existing_files),
        (FileStatus::Added, file.added_files),
        (FileStatus::Deleted, file.deleted_files),
    ];
    let counts = manifest.status_counts();
    claims.iter().zip(counts).find_map(|((status, claimed), found)| {
        let claimed = claimed.filter(|claimed| *claimed != found)?;
        Some(format!(
            "it has {} with status {status:?}, but the manifest list says {claimed}",
            counted(found, "file")
        ))
    })
}
