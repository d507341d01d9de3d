//! Reads the manifests of a snapshot, and groups entries into new manifests.
//! A manifest holds data files or delete files of one partition spec.

use std::collections::BTreeMap;
use std::sync::Arc;

use futures::stream::BoxStream;
use futures::{StreamExt, stream};
use iceberg::spec::{
    DataContentType, DataFile, Manifest, ManifestEntry, ManifestFile, PartitionSpecRef,
};
use object_store::ObjectStoreExt;

use super::merge::MergePolicy;
use super::uncommitted::Uncommitted;
use super::{manifest_file, random_uuid};
use crate::error::{ErrorKind, Result};
use crate::lakehouse::Table;

/// A manifest is built in memory. This many entries of a table with 20 columns take about 4 MiB.
pub(super) const ENTRIES_PER_MANIFEST_MAX: usize = 4096;
const LOADS_IN_FLIGHT_MAX: usize = 16;

/// The manifests of the current snapshot that list live files.
pub(crate) async fn current(table: &Table) -> Result<Vec<ManifestFile>> {
    let Some(snapshot) = table.head() else { return Ok(Vec::new()) };
    let list = table.manifest_list(snapshot).await?;
    let live =
        list.entries().iter().filter(|file| file.has_added_files() || file.has_existing_files());
    Ok(live.cloned().collect())
}

/// Each manifest with the ID of its partition spec, in order.
pub(crate) fn load_all(
    table: &Table,
    files: Vec<ManifestFile>,
) -> BoxStream<'_, Result<(i32, Arc<Manifest>)>> {
    let load = move |file: ManifestFile| async move {
        Ok((file.partition_spec_id, table.manifest(&file).await?))
    };
    stream::iter(files).map(load).buffered(LOADS_IN_FLIGHT_MAX).boxed()
}

/// What a new snapshot does with a file.
#[derive(Clone, Copy)]
pub(crate) enum Entry<'a> {
    /// The file is new. It has this data sequence number, or else the snapshot's.
    Added(&'a DataFile, Option<i64>),
    /// The file stays, in another manifest.
    Existing(&'a ManifestEntry),
    /// The file leaves the table.
    Deleted(&'a ManifestEntry),
}

impl<'a> Entry<'a> {
    /// The file.
    pub(crate) fn file(self) -> &'a DataFile {
        match self {
            Self::Added(file, _) => file,
            Self::Existing(entry) | Self::Deleted(entry) => entry.data_file(),
        }
    }
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Group {
    is_deletes: bool,
    spec_id: i32,
}

/// The entries of the manifests that a snapshot adds.
pub(crate) struct NewManifests<'a> {
    table: &'a Table,
    groups: BTreeMap<Group, Vec<Entry<'a>>>,
}

impl<'a> NewManifests<'a> {
    /// Starts with no entry.
    pub(crate) fn new(table: &'a Table) -> Self {
        Self { table, groups: BTreeMap::new() }
    }

    /// Adds the entry of a file under the partition spec `spec_id`.
    pub(crate) fn add(&mut self, spec_id: i32, entry: Entry<'a>) -> Result<()> {
        let file = entry.file();
        if self.spec(spec_id)?.fields().len() != file.partition().fields().len() {
            let (name, path) = (&self.table.name, file.file_path());
            let message = format!("the partition spec {spec_id} of {name} does not fit {path}");
            return Err(ErrorKind::Conflict.error(message));
        }
        let is_deletes = file.content_type() != DataContentType::Data;
        self.groups.entry(Group { is_deletes, spec_id }).or_default().push(entry);
        Ok(())
    }

    fn spec(&self, id: i32) -> Result<&'a PartitionSpecRef> {
        self.table.metadata.partition_spec_by_id(id).ok_or_else(|| {
            ErrorKind::Conflict.error(format!("{} has no partition spec {id}", self.table.name))
        })
    }

    /// All entries.
    pub(crate) fn entries(&self) -> impl Iterator<Item = Entry<'a>> {
        self.groups.values().flatten().copied()
    }

    /// Uploads the manifests.
    pub(crate) async fn write(
        &self,
        snapshot_id: i64,
        uncommitted: &mut Uncommitted,
    ) -> Result<Vec<ManifestFile>> {
        let prefix = format!("{}/{}", self.table.metadata.metadata_location()?, random_uuid()?);
        let target_bytes = MergePolicy::of(self.table).target_bytes;
        let mut files = Vec::new();
        for (group, entries) in &self.groups {
            let spec = self.spec(group.spec_id)?;
            let mut parts: Vec<_> = entries.chunks(ENTRIES_PER_MANIFEST_MAX).rev().collect();
            while let Some(entries) = parts.pop() {
                let location = format!("{prefix}-m{}.avro", files.len());
                let (file, bytes) =
                    manifest_file::encode(self.table, spec, entries, snapshot_id, &location)?;
                if bytes.len() > target_bytes && entries.len() > 1 {
                    let (first, second) = entries.split_at(entries.len() / 2);
                    parts.extend([second, first]);
                    continue;
                }
                let path = uncommitted.add(self.table, &location)?;
                self.table.store().put(&path, bytes.into()).await?;
                files.push(file);
            }
        }
        Ok(files)
    }
}
