//! Builds a snapshot on top of the table's current one: its manifests, manifest list and summary.
//! Only a compaction rewrites existing manifests. Every other snapshot adds to them.

use std::sync::Arc;

use futures::TryStreamExt;
use iceberg::io::FileIO;
use iceberg::spec::{
    DataContentType, DataFile, FormatVersion, Manifest, ManifestFile, ManifestListWriter,
    Operation, Snapshot, Summary,
};
use nilas_base::{Clock, HashMap, HashSet};
use object_store::ObjectStoreExt;

use super::files::NewFiles;
use super::manifests::{self, Entry, NewManifests};
use super::uncommitted::Uncommitted;
use super::{random, random_uuid};
use crate::error::Result;
use crate::lakehouse::Table;

/// A quantity in a summary: its total, added and removed keys, and what one file contributes.
type Counter = ([&'static str; 3], fn(&DataFile) -> u64);

const COUNTERS: [Counter; 6] = [
    (["total-data-files", "added-data-files", "deleted-data-files"], |file| is_data(file).into()),
    (["total-delete-files", "added-delete-files", "removed-delete-files"], |file| {
        (!is_data(file)).into()
    }),
    (["total-files-size", "added-files-size", "removed-files-size"], DataFile::file_size_in_bytes),
    (["total-records", "added-records", "deleted-records"], |file| {
        records(file, DataContentType::Data)
    }),
    (["total-position-deletes", "added-position-deletes", "removed-position-deletes"], |file| {
        records(file, DataContentType::PositionDeletes)
    }),
    (["total-equality-deletes", "added-equality-deletes", "removed-equality-deletes"], |file| {
        records(file, DataContentType::EqualityDeletes)
    }),
];

/// What a statement does to a table.
pub struct Changes {
    /// The kind of snapshot.
    pub operation: Operation,
    /// The row count in the response.
    pub rows: u64,
    /// New data files and delete files.
    pub added: Vec<NewFiles>,
    /// For a compaction, the data files that it replaces. It also removes every delete file and
    /// rewrites every manifest.
    pub removed: Option<HashSet<String>>,
}

impl Changes {
    /// Whether the table would stay as it is.
    pub fn is_empty(&self) -> bool {
        self.removed.is_none() && self.added.iter().all(|added| added.files.is_empty())
    }
}

/// Uploads the metadata files of a new snapshot. `properties` join its summary.
pub(crate) async fn write_snapshot(
    table: &Table,
    changes: &Changes,
    properties: Vec<(String, String)>,
    uncommitted: &mut Uncommitted,
) -> Result<Snapshot> {
    let metadata = &table.metadata;
    let parent = metadata.current_snapshot();
    let snapshot_id = (i64::from_le_bytes(random()?) & i64::MAX).max(1);
    let mut kept = manifests::current(table).await?;
    let rewritten: Vec<(i32, Arc<Manifest>)> = match changes.removed {
        Some(_) => manifests::load_all(table, std::mem::take(&mut kept)).try_collect().await?,
        None => Vec::new(),
    };
    let mut new = NewManifests::new(table);
    for (file, spec_id) in changes.added.iter().flat_map(|added| &added.files) {
        new.add(*spec_id, Entry::Added(file))?;
    }
    if let Some(removed) = &changes.removed {
        carry_over(&mut new, &rewritten, removed)?;
    }
    let mut list = new.write(snapshot_id, uncommitted).await?;
    list.append(&mut kept);
    let location =
        format!("{}/snap-{snapshot_id}-1-{}.avro", metadata.metadata_location()?, random_uuid()?);
    let next_row_id = write_list(table, snapshot_id, list, &location, uncommitted).await?;

    let counts = summarise(&new, parent.map(|parent| parent.summary()));
    let additional_properties = counts.into_iter().chain(properties).collect();
    // Time travel needs increasing timestamps, also when writers' clocks differ.
    let now = Clock::system().wall().0 as i64;
    let timestamp = parent.map_or(now, |parent| now.max(parent.timestamp_ms() + 1));
    let snapshot = Snapshot::builder()
        .with_snapshot_id(snapshot_id)
        .with_parent_snapshot_id(metadata.current_snapshot_id())
        .with_sequence_number(table.next_sequence_number())
        .with_timestamp_ms(timestamp)
        .with_manifest_list(location)
        .with_summary(Summary { operation: changes.operation.clone(), additional_properties })
        .with_schema_id(metadata.current_schema_id());
    let first_row_id = metadata.next_row_id();
    Ok(match next_row_id {
        Some(next_row_id) => {
            snapshot.with_row_range(first_row_id, next_row_id - first_row_id).build()
        }
        None => snapshot.build(),
    })
}

/// Adds the live entries of old manifests, with delete files and `removed` data files as deleted.
pub fn carry_over<'a>(
    new: &mut NewManifests<'a>,
    old: &'a [(i32, Arc<Manifest>)],
    removed: &HashSet<String>,
) -> Result<()> {
    for (spec_id, manifest) in old {
        for entry in manifest.entries().iter().filter(|entry| entry.is_alive()) {
            let stays = is_data(entry.data_file()) && !removed.contains(entry.file_path());
            new.add(*spec_id, if stays { Entry::Existing(entry) } else { Entry::Deleted(entry) })?;
        }
    }
    Ok(())
}

/// Uploads a manifest list. In format version 3, it assigns row IDs and returns the next free one.
async fn write_list(
    table: &Table,
    snapshot_id: i64,
    manifests: Vec<ManifestFile>,
    location: &str,
    uncommitted: &mut Uncommitted,
) -> Result<Option<u64>> {
    let metadata = &table.metadata;
    let (parent, sequence) = (metadata.current_snapshot_id(), table.next_sequence_number());
    let memory = FileIO::new_with_memory();
    let output = memory.new_output(location)?.writer().await?;
    let mut writer = match table.format_version {
        FormatVersion::V1 => ManifestListWriter::v1(output, snapshot_id, parent),
        FormatVersion::V2 => ManifestListWriter::v2(output, snapshot_id, parent, sequence),
        FormatVersion::V3 => ManifestListWriter::v3(
            output,
            snapshot_id,
            parent,
            sequence,
            Some(metadata.next_row_id()),
        ),
    };
    writer.add_manifests(manifests.into_iter())?;
    let next_row_id = writer.next_row_id();
    writer.close().await?;
    let bytes = memory.new_input(location)?.read().await?;
    table.store().put(&uncommitted.add(table, location)?, bytes.into()).await?;
    Ok(next_row_id)
}

/// Engines answer `count(*)` from the totals, so a total that the parent lacks stays absent.
fn summarise(new: &NewManifests<'_>, parent: Option<&Summary>) -> HashMap<String, String> {
    let mut summary = HashMap::default();
    for ([total_key, added_key, removed_key], measure) in COUNTERS {
        let (mut added, mut removed) = (0, 0);
        for entry in new.entries() {
            match entry {
                Entry::Added(file) => added += measure(file),
                Entry::Deleted(entry) => removed += measure(entry.data_file()),
                Entry::Existing(_) => {}
            }
        }
        let before = parent
            .map_or(Some(0u64), |parent| parent.additional_properties.get(total_key)?.parse().ok());
        let total = before.and_then(|before| before.checked_add(added)?.checked_sub(removed));
        let changes =
            [(added_key, added), (removed_key, removed)].into_iter().filter(|change| change.1 > 0);
        for (key, value) in changes.chain(total.map(|total| (total_key, total))) {
            summary.insert(key.to_owned(), value.to_string());
        }
    }
    summary
}

fn is_data(file: &DataFile) -> bool {
    file.content_type() == DataContentType::Data
}

fn records(file: &DataFile, content: DataContentType) -> u64 {
    if file.content_type() == content { file.record_count() } else { 0 }
}
