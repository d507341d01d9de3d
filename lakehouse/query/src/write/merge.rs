//! Merges small manifests, by the table's `commit.manifest.*` properties, so that manifest lists stay short.
//! An entry moves with its snapshot ID, sequence numbers and first row ID, so the same deletes apply to the same rows.

use std::collections::BTreeMap;

use futures::TryStreamExt;
use iceberg::spec::{ManifestContentType, ManifestFile};
use nilas_base::HashSet;

use super::manifests::{self, ENTRIES_PER_MANIFEST_MAX, NewManifests};
use super::removal::OldManifests;
use super::snapshot::carry_over;
use super::uncommitted::Uncommitted;
use crate::error::Result;
use crate::lakehouse::Table;

/// What one commit merges at most. Later commits take the rest.
const MANIFESTS_MAX: usize = 1000;
const ENTRIES_MAX: usize = 8 * ENTRIES_PER_MANIFEST_MAX;

/// A table's rules for merging, with the defaults of Iceberg's Java library.
#[derive(Clone, Copy)]
pub(super) struct MergePolicy {
    pub(super) is_enabled: bool,
    /// The number of small manifests with one content and spec from which they are merged.
    pub(super) count_min: usize,
    pub(super) target_bytes: usize,
}

impl MergePolicy {
    pub(super) fn of(table: &Table) -> Self {
        let text = |key: &str| table.metadata.properties().get(key);
        let number = |key: &str| text(key).and_then(|it| it.parse::<usize>().ok());
        Self {
            is_enabled: text("commit.manifest-merge.enabled")
                .is_none_or(|it| it.eq_ignore_ascii_case("true")),
            count_min: number("commit.manifest.min-count-to-merge").unwrap_or(100),
            target_bytes: number("commit.manifest.target-size-bytes").unwrap_or(8 << 20),
        }
    }

    /// The locations of the manifests that are to be merged now.
    pub(super) fn select(self, list: &[ManifestFile]) -> HashSet<String> {
        let mut groups = BTreeMap::<_, Vec<&ManifestFile>>::new();
        for file in list.iter().filter(|file| self.is_enabled && self.is_small(file)) {
            let is_deletes = file.content == ManifestContentType::Deletes;
            groups.entry((is_deletes, file.partition_spec_id)).or_default().push(file);
        }
        let due = groups.into_values().filter(|group| group.len() >= self.count_min.max(2));
        let mut entries = 0;
        let bounded = due.flatten().take(MANIFESTS_MAX).take_while(|file| {
            entries += live_entries(file);
            entries <= ENTRIES_MAX
        });
        bounded.map(|file| file.manifest_path.clone()).collect()
    }

    /// Any two small manifests fit into one.
    fn is_small(self, file: &ManifestFile) -> bool {
        (file.manifest_length as usize) < self.target_bytes / 2
            && live_entries(file) < ENTRIES_PER_MANIFEST_MAX / 2
    }
}

fn live_entries(file: &ManifestFile) -> usize {
    let counts = [file.added_files_count, file.existing_files_count];
    counts.into_iter().flatten().map(|count| count as usize).sum()
}

/// The manifests that the snapshot `snapshot_id` lists in place of `kept`. A write does not depend on the files of
/// earlier ones, so manifests that cannot be merged stay as they are.
pub(super) async fn merged(
    table: &Table,
    kept: &[ManifestFile],
    snapshot_id: i64,
    uncommitted: &mut Uncommitted,
) -> Vec<ManifestFile> {
    let selected = MergePolicy::of(table).select(kept);
    let (small, rest): (Vec<_>, Vec<_>) =
        kept.iter().cloned().partition(|file| selected.contains(&file.manifest_path));
    if small.is_empty() {
        return rest;
    }
    let files_before = uncommitted.count();
    match rewrite(table, small, snapshot_id, uncommitted).await {
        Ok(new) => new.into_iter().chain(rest).collect(),
        Err(error) => {
            tracing::warn!(
                "cannot merge the manifests of {}, so its commits and scans get slower: {error}",
                table.name
            );
            uncommitted.discard_after(files_before);
            kept.to_vec()
        }
    }
}

async fn rewrite(
    table: &Table,
    files: Vec<ManifestFile>,
    snapshot_id: i64,
    uncommitted: &mut Uncommitted,
) -> Result<Vec<ManifestFile>> {
    let mut old = OldManifests::default();
    old.rewritten = manifests::load_all(table, files).try_collect().await?;
    let mut new = NewManifests::new(table);
    carry_over(&mut new, &old)?;
    new.write(snapshot_id, uncommitted).await
}
