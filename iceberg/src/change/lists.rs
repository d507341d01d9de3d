//! Compares two lists of manifests by path, so that only the manifests that differ need to be searched.

use std::sync::Arc;

use nilas_base::HashSet;

use crate::manifest::ManifestFile;
use crate::state::TableState;

/// The paths of the manifests in two lists, in the order of their list.
pub(crate) struct ListChange<'a> {
    pub(crate) added: Vec<&'a str>,
    pub(crate) removed: Vec<&'a str>,
    pub(crate) kept: Vec<&'a str>,
}

impl<'a> ListChange<'a> {
    pub(super) fn between(
        old: impl IntoIterator<Item = &'a Arc<ManifestFile>>,
        new: impl IntoIterator<Item = &'a Arc<ManifestFile>>,
    ) -> ListChange<'a> {
        let mut removed: Vec<&str> = old.into_iter().map(|file| &*file.path).collect();
        let in_old: HashSet<&str> = removed.iter().copied().collect();
        let (kept, added): (Vec<&str>, Vec<&str>) =
            new.into_iter().map(|file| &*file.path).partition(|path| in_old.contains(path));
        let in_both: HashSet<&str> = kept.iter().copied().collect();
        removed.retain(|path| !in_both.contains(path));
        ListChange { added, removed, kept }
    }

    /// Compares the loaded manifests of two current snapshots. Without `old`, all are added.
    pub(crate) fn of_main(old: Option<&'a TableState>, new: &'a TableState) -> ListChange<'a> {
        let loaded = |state: &'a TableState| state.current_manifests().map(|(file, _)| file);
        ListChange::between(old.into_iter().flat_map(loaded), loaded(new))
    }
}
