//! Builds a snapshot on top of the table's current one: its manifests, manifest list and summary.
//! An existing manifest is rewritten only if one of its files leaves the table, or to merge it with others.

use iceberg::io::FileIO;
use iceberg::spec::DataContentType::{Data, EqualityDeletes, PositionDeletes};
use iceberg::spec::{
    DataContentType, DataFile, DataFileFormat, FormatVersion, ManifestFile, ManifestListWriter,
    Operation, Snapshot, Summary,
};
use nilas_base::{Clock, HashMap};
use object_store::ObjectStoreExt;

use super::files::NewFiles;
use super::manifests::{Entry, NewManifests};
use super::removal::{OldManifests, Removal};
use super::uncommitted::Uncommitted;
use super::{merge, random, random_uuid};
use crate::error::Result;
use crate::lakehouse::Table;

/// A quantity in a summary.
struct Counter {
    /// Its keys without their first word.
    name: &'static str,
    /// The first word of the key for what a snapshot removes.
    removed: &'static str,
    has_total: bool,
    /// What one file contributes.
    measure: fn(&DataFile) -> u64,
}

const COUNTERS: [Counter; 9] = [
    Counter { removed: "deleted", ..totalled("data-files", |file| is_data(file).into()) },
    Counter { removed: "deleted", ..totalled("records", |file| records(file, Data)) },
    totalled("delete-files", |file| (!is_data(file)).into()),
    // Deletion vectors share their files.
    totalled("files-size", |file| match file.content_size_in_bytes() {
        Some(bytes) if is_vector(file) => bytes.cast_unsigned(),
        _ => file.file_size_in_bytes(),
    }),
    totalled("position-deletes", |file| records(file, PositionDeletes)),
    totalled("equality-deletes", |file| records(file, EqualityDeletes)),
    untotalled("dvs", |file| is_vector(file).into()),
    untotalled("position-delete-files", |file| {
        (file.content_type() == PositionDeletes && !is_vector(file)).into()
    }),
    untotalled("equality-delete-files", |file| (file.content_type() == EqualityDeletes).into()),
];

const fn totalled(name: &'static str, measure: fn(&DataFile) -> u64) -> Counter {
    Counter { name, removed: "removed", has_total: true, measure }
}

const fn untotalled(name: &'static str, measure: fn(&DataFile) -> u64) -> Counter {
    Counter { has_total: false, ..totalled(name, measure) }
}

/// What a statement does to a table.
pub(crate) struct Changes {
    /// The kind of snapshot.
    pub operation: Operation,
    /// The row count in the response.
    pub rows: u64,
    /// New data files and delete files.
    pub added: Vec<NewFiles>,
    /// The files that leave the table.
    pub removed: Removal,
}

impl Changes {
    /// Whether there is no new file.
    pub(crate) fn adds_nothing(&self) -> bool {
        self.added.iter().all(|added| added.files.is_empty())
    }
}

/// Uploads the metadata files of a new snapshot. `old` is the result of applying `changes.removed` to `table`, and
/// `properties` join the summary.
pub(crate) async fn write_snapshot(
    table: &Table,
    changes: &Changes,
    old: OldManifests,
    properties: Vec<(String, String)>,
    uncommitted: &mut Uncommitted,
) -> Result<Snapshot> {
    let metadata = &table.metadata;
    let parent = table.head();
    let snapshot_id = (i64::from_le_bytes(random()?) & i64::MAX).max(1);
    let mut new = NewManifests::new(table);
    for (file, spec_id) in changes.added.iter().flat_map(|added| &added.files) {
        new.add(*spec_id, Entry::Added(file, old.data_sequence))?;
    }
    carry_over(&mut new, &old)?;
    let mut list = new.write(snapshot_id, uncommitted).await?;
    list.extend(merge::merged(table, &old.kept, snapshot_id, uncommitted).await);
    let location =
        format!("{}/snap-{snapshot_id}-1-{}.avro", metadata.metadata_location()?, random_uuid()?);
    let next_row_id = write_list(table, snapshot_id, list, &location, uncommitted).await?;

    let counts = summarise(&new, parent.map(|parent| parent.summary()));
    let additional_properties = counts.into_iter().chain(properties).collect();
    // Time travel needs increasing timestamps, also when writers' clocks differ.
    let now = Clock::system().wall().0 as i64;
    // After a rollback, the parent is older than the last change of the table.
    let last_change = metadata.history().last().map(|entry| entry.timestamp_ms);
    let previous = parent.map(|parent| parent.timestamp_ms()).max(last_change);
    let timestamp = previous.map_or(now, |previous| now.max(previous + 1));
    let snapshot = Snapshot::builder()
        .with_snapshot_id(snapshot_id)
        .with_parent_snapshot_id(table.head_id())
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

/// Adds the live entries of the rewritten manifests, and marks those of removed files as deleted.
pub(crate) fn carry_over<'a>(new: &mut NewManifests<'a>, old: &'a OldManifests) -> Result<()> {
    for (spec_id, manifest) in &old.rewritten {
        for entry in manifest.entries().iter().filter(|entry| entry.is_alive()) {
            let stays = !old.removes(entry.data_file());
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
    let (parent, sequence) = (table.head_id(), table.next_sequence_number());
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
    for Counter { name, removed: removed_word, has_total, measure } in COUNTERS {
        let (mut added, mut removed) = (0, 0);
        for entry in new.entries() {
            match entry {
                Entry::Added(file, _) => added += measure(file),
                Entry::Deleted(entry) => removed += measure(entry.data_file()),
                Entry::Existing(_) => {}
            }
        }
        for (word, count) in [("added", added), (removed_word, removed)] {
            if count > 0 {
                summary.insert(format!("{word}-{name}"), count.to_string());
            }
        }
        let key = format!("total-{name}");
        let before = parent
            .map_or(Some(0u64), |parent| parent.additional_properties.get(&key)?.parse().ok());
        let total = before.and_then(|before| before.checked_add(added)?.checked_sub(removed));
        if let Some(total) = total.filter(|_| has_total) {
            summary.insert(key, total.to_string());
        }
    }
    summary
}

fn is_data(file: &DataFile) -> bool {
    file.content_type() == Data
}

fn is_vector(file: &DataFile) -> bool {
    file.file_format() == DataFileFormat::Puffin
}

fn records(file: &DataFile, content: DataContentType) -> u64 {
    if file.content_type() == content { file.record_count() } else { 0 }
}
