//! Parses a table's metadata.json in format 1 to 3, plain or gzip-compressed. Only the fields that
//! a cache needs are read, and unknown fields are ignored. An invalid list element is skipped and
//! reported as a fault.
//!
//! `document` parses the JSON, `field` the schemas and `snapshot` the snapshots. Manifests are
//! parsed in `manifest`.

mod document;
mod field;
mod inflate;
mod json;
mod snapshot;
#[cfg(test)]
mod tests;

use std::sync::Arc;
use std::time::Duration;

use crate::fault::{Fault, Faults};
use crate::footer::NameMapping;

pub(crate) use field::{Field, PartitionField, PartitionSpec};
pub(crate) use snapshot::{MetadataLogEntry, Reference, ReferenceKind, Summary};
pub use snapshot::{Operation, Snapshot, StatisticsFile};

/// Limit on a decompressed metadata.json. Documents of 100 MiB occur in practice.
pub(crate) const METADATA_BYTES_MAX: u64 = 256 << 20;
/// Limit on the elements of one list in the document.
pub(crate) const ELEMENTS_MAX: usize = 1 << 20;
/// Limit on one element, such as a schema or a snapshot.
pub const ELEMENT_BYTES_MAX: usize = 4 << 20;
/// Limit on the names and types of all columns together.
pub(crate) const FIELD_TEXT_BYTES_MAX: usize = 64 << 20;
/// The latest format that is read.
pub(crate) const FORMAT_VERSION_MAX: u32 = 3;

/// Iceberg's default of `history.expire.max-snapshot-age-ms`: five days.
const SNAPSHOT_AGE_MAX_DEFAULT: Duration = Duration::from_secs(5 * 24 * 3600);

/// A parsed metadata.json.
#[derive(Clone, Debug, PartialEq)]
pub struct TableMetadata {
    /// The document's own location.
    pub path: Arc<str>,
    /// 1 to 3.
    pub format_version: u32,
    /// Absent from some format 1 tables. A different UUID under the same name means a different
    /// table.
    pub uuid: Option<Box<str>>,
    /// The table's root.
    pub location: Box<str>,
    /// 0 in format 1.
    pub last_sequence_number: i64,
    /// When the document was written, in milliseconds since 1970.
    pub last_updated_ms: i64,
    /// The schema that readers of the current snapshot use.
    pub current_schema_id: i64,
    /// Every column that any schema of the table has had, by ascending id, under its latest name.
    pub fields: Vec<Field>,
    /// Partition specs, the default among them.
    pub specs: Vec<PartitionSpec>,
    /// The spec that writers use.
    pub default_spec_id: i32,
    /// All snapshots, in the document's order; ids are distinct.
    pub snapshots: Vec<Snapshot>,
    /// Branches and tags. `main` is here whenever there is a current snapshot.
    pub references: Vec<Reference>,
    /// The snapshot of `main`.
    pub current_snapshot_id: Option<i64>,
    /// Puffin files with statistics.
    pub statistics: Vec<StatisticsFile>,
    /// Files with statistics of partitions.
    pub partition_statistics: Vec<StatisticsFile>,
    /// Earlier documents.
    pub metadata_log: Vec<MetadataLogEntry>,
    /// Only the properties in [`PROPERTIES_USED`].
    pub properties: Vec<(Box<str>, Box<str>)>,
    /// The elements that were skipped or inconsistent.
    pub faults: Faults,
}

/// The table properties that affect the cache.
pub(crate) const PROPERTIES_USED: &[&str] = &[
    "history.expire.max-snapshot-age-ms",
    "schema.name-mapping.default",
    "write.data.path",
    "write.metadata.path",
    "write.object-storage.path",
    "write.folder-storage.path",
];

impl TableMetadata {
    /// Parses the document at `path`. Gzip is detected by its magic, regardless of the file name.
    pub fn parse(path: &str, bytes: &[u8]) -> Result<TableMetadata, Fault> {
        let inflated = inflate::inflate(path, bytes)?;
        document::read(path, &inflated)
    }

    /// Approximate heap usage.
    pub fn memory_bytes(&self) -> usize {
        let snapshot = |snapshot: &Snapshot| {
            let paths = snapshot.manifests.iter().chain(snapshot.manifest_list.as_ref());
            size_of::<Snapshot>() + paths.map(|path| path.len()).sum::<usize>()
        };
        let field = |field: &Field| size_of::<Field>() + field.path.len() + field.type_text.len();
        let logged = self.metadata_log.iter().map(|it| size_of_val(it) + it.path.len());
        self.snapshots.iter().map(snapshot).sum::<usize>()
            + self.fields.iter().map(field).sum::<usize>()
            + logged.sum::<usize>()
    }

    pub fn snapshot(&self, id: i64) -> Option<&Snapshot> {
        self.snapshots.iter().find(|snapshot| snapshot.id == id)
    }

    /// The snapshot of `main`.
    pub fn current(&self) -> Option<&Snapshot> {
        self.snapshot(self.current_snapshot_id?)
    }

    pub fn field(&self, id: i32) -> Option<&Field> {
        let place = self.fields.binary_search_by_key(&id, |field| field.id).ok()?;
        Some(&self.fields[place])
    }

    /// The folders that normally hold the table's files: its location, and those in its properties.
    pub fn folders(&self) -> impl Iterator<Item = &str> {
        let named = self.properties.iter().filter(|(name, _)| name.ends_with(".path"));
        std::iter::once(&*self.location).chain(named.map(|(_, folder)| &**folder))
    }

    /// The folder for new metadata files, without a trailing slash.
    pub fn metadata_folder(&self) -> String {
        match self.property("write.metadata.path") {
            Some(folder) => folder.trim_end_matches('/').to_owned(),
            None => format!("{}/metadata", self.location.trim_end_matches('/')),
        }
    }

    /// An identifier that survives renames: the UUID, or the location if there is no UUID.
    pub fn identity(&self) -> &str {
        self.uuid.as_deref().unwrap_or(&self.location)
    }

    /// Field ids for files that were written without them: by the table's name mapping or, if it has none, by the
    /// names of its current schema. `None` if the mapping is invalid, which is among [`TableMetadata::faults`].
    pub fn name_mapping(&self) -> Option<Arc<NameMapping>> {
        match self.property("schema.name-mapping.default") {
            Some(text) => NameMapping::parse(text).ok().map(Arc::new),
            None => Some(Arc::new(NameMapping::of_schema(&self.fields))),
        }
    }

    /// The age at which snapshots may be expired.
    pub fn snapshot_age_max(&self) -> Duration {
        let said = self.property("history.expire.max-snapshot-age-ms");
        said.and_then(|ms| ms.parse().ok()).map_or(SNAPSHOT_AGE_MAX_DEFAULT, Duration::from_millis)
    }

    /// The statistics file of the current snapshot, or of its nearest ancestor that has one.
    pub fn latest_statistics(&self) -> Option<&StatisticsFile> {
        self.statistics.first()?;
        let ancestry = std::iter::successors(self.current(), |it| self.snapshot(it.parent_id?));
        // Parents may form a cycle.
        let mut ancestry = ancestry.take(self.snapshots.len());
        ancestry.find_map(|it| self.statistics.iter().find(|file| file.snapshot_id == it.id))
    }

    /// A property among [`PROPERTIES_USED`].
    pub fn property(&self, name: &str) -> Option<&str> {
        let mut properties = self.properties.iter();
        properties.find(|(known, _)| &**known == name).map(|(_, value)| &**value)
    }
}
