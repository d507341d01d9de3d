//! The files that a metadata document names itself.
//! All other files of a table are reached through its manifest lists and manifests.

use std::collections::BTreeSet;

use nilas_iceberg::maintenance::DELETION_LIST_PREFIX;
use serde::Deserialize;

use super::changes::{Changes, Update};
use super::{Metadata, or_default};

/// The files that a commit adds to the document, and the lists on which they must not be.
#[derive(Default)]
pub(crate) struct AddedFiles {
    pub(crate) manifest_lists: Vec<AddedList>,
    pub(crate) statistics: Vec<String>,
    pub(crate) deletion_lists: BTreeSet<String>,
}

pub(crate) struct AddedList {
    pub(crate) list: String,
    /// That of a snapshot whose files need no check: the table has it, or it is checked before this one.
    pub(crate) parent_list: Option<String>,
}

#[derive(Default)]
pub(crate) struct NamedFiles {
    pub(crate) manifest_lists: BTreeSet<String>,
    /// Those of snapshots in format version 1 that have no list.
    pub(crate) manifests: BTreeSet<String>,
    /// Earlier metadata files, statistics and indexes.
    pub(crate) others: Vec<String>,
}

#[derive(Deserialize)]
#[serde(rename_all = "kebab-case")]
struct SnapshotFiles {
    manifest_list: Option<String>,
    #[serde(default, deserialize_with = "or_default")]
    manifests: Vec<String>,
}

impl Changes {
    /// `next` is the result of applying these changes to `base`, in which snapshots may have been rebased.
    pub(crate) fn added_files(&self, base: &Metadata, next: &Metadata) -> AddedFiles {
        let lists = base.deletion_lists().chain(next.deletion_lists()).map(str::to_owned);
        let mut added = AddedFiles { deletion_lists: lists.collect(), ..AddedFiles::default() };
        let mut checked = BTreeSet::new();
        for update in &self.updates {
            match update {
                Update::AddSnapshot { snapshot } => {
                    let id = snapshot.id();
                    let Some(list) = next.manifest_list(id) else { continue };
                    let parent_list = match next.snapshot(id).and_then(|it| it.parent_id()) {
                        Some(parent) if checked.contains(&parent) => next.manifest_list(parent),
                        Some(parent) => base.manifest_list(parent),
                        None => None,
                    };
                    added.manifest_lists.push(AddedList { list, parent_list });
                    checked.insert(id);
                }
                Update::SetStatistics { statistics: file }
                | Update::SetPartitionStatistics { partition_statistics: file } => {
                    let mut known = base.statistics.iter().chain(&base.partition_statistics);
                    if !known.any(|it| it.statistics_path == file.statistics_path) {
                        added.statistics.push(file.statistics_path.clone());
                    }
                }
                _ => {}
            }
        }
        added
    }
}

impl Metadata {
    pub(crate) fn deletion_lists(&self) -> impl Iterator<Item = &str> {
        let lists =
            self.properties.iter().filter(|(name, _)| name.starts_with(DELETION_LIST_PREFIX));
        lists.filter_map(|(_, location)| location.as_str())
    }

    fn manifest_list(&self, snapshot_id: i64) -> Option<String> {
        self.snapshot(snapshot_id)?.json.parse::<SnapshotFiles>().ok()?.manifest_list
    }

    /// The earlier metadata files.
    pub(crate) fn logged_files(&self) -> Vec<String> {
        self.metadata_log.iter().map(|it| it.metadata_file.clone()).collect()
    }

    pub(crate) fn named_files(&self) -> NamedFiles {
        let mut named = NamedFiles::default();
        for files in self.snapshots.iter().flat_map(|it| it.json.parse::<SnapshotFiles>()) {
            named.manifest_lists.extend(files.manifest_list);
            named.manifests.extend(files.manifests);
        }
        let statistics = self.statistics.iter().chain(&self.partition_statistics);
        named.others.extend(statistics.map(|it| it.statistics_path.clone()));
        named.others.extend(self.logged_files());
        named
    }
}
