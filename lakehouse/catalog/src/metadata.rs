//! A table's metadata document, in format versions 1 to 3.
//! A commit must lose nothing that it does not touch. So lists keep their order, and snapshots, default values and
//! unknown members keep their text.

mod changes;
mod creation;
mod definition;
mod field;
mod history;
mod layout;
mod named_files;
mod overtaken;
mod repetition;
mod requirement;
mod schema;
#[cfg(test)]
mod tests;
mod view;

use std::collections::BTreeMap;
use std::sync::Arc;

use nilas_iceberg::catalog::FOLDER_PROPERTIES;
use nilas_iceberg::maintenance::{DELETE_AFTER_COMMIT, ENABLED, GC_ENABLED, is_on};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use serde_json::Value;
use serde_json::value::RawValue;
use uuid::Uuid;

pub(crate) use self::changes::Changes;
pub(crate) use self::creation::Creation;
use self::history::{LoggedSnapshot, MAIN_BRANCH, Reference, Snapshot, StatisticsFile};
use self::layout::{PartitionField, PartitionSpec, SortOrder};
pub(crate) use self::named_files::{AddedFiles, AddedList};
pub(crate) use self::overtaken::{Counters, Overtaken, ParsedSnapshot, REBASED_FROM};
use self::schema::Schema;
pub(crate) use self::view::{ViewChanges, ViewCreation, ViewMetadata};

const FORMAT_VERSION_MAX: u8 = 3;
/// The first partition field gets the next ID.
const NO_PARTITION_FIELD_ID: i32 = 999;
/// How versions 1 and 2 spell the absence of a current snapshot.
const NO_SNAPSHOT_ID: i64 = -1;

const PREVIOUS_VERSIONS_MAX: &str = "write.metadata.previous-versions-max";
const PREVIOUS_VERSIONS_DEFAULT: usize = 100;
const METADATA_PATH: &str = "write.metadata.path";

#[derive(Clone, Debug, Default, PartialEq, Serialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) struct Metadata {
    format_version: u8,
    #[serde(skip_serializing_if = "Option::is_none")]
    table_uuid: Option<Uuid>,
    location: String,
    #[serde(skip)]
    last_sequence_number: i64,
    #[serde(skip)]
    next_row_id: i64,
    last_updated_ms: i64,
    last_column_id: i32,
    current_schema_id: i32,
    schemas: Vec<Arc<Schema>>,
    default_spec_id: i32,
    partition_specs: Vec<PartitionSpec>,
    last_partition_id: i32,
    default_sort_order_id: i32,
    sort_orders: Vec<SortOrder>,
    properties: BTreeMap<String, Value>,
    refs: BTreeMap<String, Reference>,
    snapshots: Vec<Snapshot>,
    statistics: Vec<StatisticsFile>,
    partition_statistics: Vec<StatisticsFile>,
    snapshot_log: Vec<LoggedSnapshot>,
    metadata_log: Vec<LoggedFile>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    encryption_keys: Vec<EncryptionKey>,
    #[serde(flatten)]
    unknown: BTreeMap<String, Verbatim>,
}

/// Adds the members that depend on the format version, or follow from others.
#[derive(Serialize)]
#[serde(rename_all = "kebab-case")]
struct Document<'a> {
    #[serde(flatten)]
    metadata: &'a Metadata,
    current_snapshot_id: Option<i64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    last_sequence_number: Option<i64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    next_row_id: Option<i64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    schema: Option<&'a Schema>,
    #[serde(skip_serializing_if = "Option::is_none")]
    partition_spec: Option<&'a [PartitionField]>,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
struct LoggedFile {
    timestamp_ms: i64,
    metadata_file: String,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) struct EncryptionKey {
    key_id: String,
    encrypted_key_metadata: String,
    #[serde(flatten)]
    other: BTreeMap<String, Value>,
}

impl Metadata {
    /// Fills in what version 1 leaves optional.
    pub(crate) fn parse(json: &[u8]) -> Result<Self, String> {
        let mut members = Members(serde_json::from_slice(json).map_err(|it| it.to_string())?);
        let format_version = members.required("format-version")?;
        if !(1..=FORMAT_VERSION_MAX).contains(&format_version) {
            return Err(format!("the format version {format_version} is not supported"));
        }
        let schema: Option<Arc<Schema>> = members.optional("schema")?;
        let only_spec = PartitionSpec { spec_id: 0, fields: members.optional("partition-spec")? };
        let current_snapshot_id: Option<i64> = members.optional("current-snapshot-id")?;
        let mut metadata = Self {
            format_version,
            table_uuid: members.optional("table-uuid")?,
            location: members.required("location")?,
            last_sequence_number: members.optional("last-sequence-number")?,
            next_row_id: members.optional("next-row-id")?,
            last_updated_ms: members.required("last-updated-ms")?,
            last_column_id: members.required("last-column-id")?,
            current_schema_id: members.optional("current-schema-id")?,
            schemas: members.optional("schemas")?,
            default_spec_id: members.optional("default-spec-id")?,
            partition_specs: members.take("partition-specs")?.unwrap_or_else(|| vec![only_spec]),
            last_partition_id: members.take("last-partition-id")?.unwrap_or(NO_PARTITION_FIELD_ID),
            default_sort_order_id: members.optional("default-sort-order-id")?,
            sort_orders: members.optional("sort-orders")?,
            properties: members.optional("properties")?,
            refs: members.optional("refs")?,
            snapshots: members.optional("snapshots")?,
            statistics: members.optional("statistics")?,
            partition_statistics: members.optional("partition-statistics")?,
            snapshot_log: members.optional("snapshot-log")?,
            metadata_log: members.optional("metadata-log")?,
            encryption_keys: members.optional("encryption-keys")?,
            unknown: members.0,
        };
        if let Some(schema) = schema.filter(|_| metadata.schemas.is_empty()) {
            metadata.current_schema_id = schema.schema_id;
            metadata.schemas.push(schema);
        }
        if let Some(id) = current_snapshot_id.filter(|id| *id != NO_SNAPSHOT_ID) {
            metadata.refs.entry(MAIN_BRANCH.to_owned()).or_insert_with(|| Reference::branch(id));
        }
        metadata.complete_layout();
        metadata.current_schema().ok_or("the current schema is missing")?;
        Ok(metadata)
    }

    pub(crate) fn to_json(&self) -> Vec<u8> {
        let version = self.format_version;
        let document = Document {
            metadata: self,
            current_snapshot_id: self
                .current_snapshot_id()
                .or((version < 3).then_some(NO_SNAPSHOT_ID)),
            last_sequence_number: (version >= 2).then_some(self.last_sequence_number),
            next_row_id: (version >= 3).then_some(self.next_row_id),
            schema: self.current_schema().filter(|_| version == 1),
            partition_spec: self.default_spec().filter(|_| version == 1).map(|it| &it.fields[..]),
        };
        serde_json::to_vec(&document).expect("all keys are strings")
    }

    pub(crate) fn uuid(&self) -> Option<Uuid> {
        self.table_uuid
    }

    pub(crate) fn with_uuid(&self, uuid: Uuid) -> Self {
        Self { table_uuid: Some(uuid), ..self.clone() }
    }

    pub(crate) fn location(&self) -> &str {
        &self.location
    }

    /// Where new metadata files go, without a trailing slash.
    pub(crate) fn metadata_folder(&self) -> String {
        match self.property(METADATA_PATH) {
            Some(folder) => folder.trim_end_matches('/').to_owned(),
            None => format!("{}/metadata", self.location.trim_end_matches('/')),
        }
    }

    /// A table whose files others use as well has `gc.enabled` set to false.
    pub(crate) fn shares_files(&self) -> bool {
        !is_on(self.property(GC_ENABLED))
    }

    pub(crate) fn declines_maintenance(&self) -> bool {
        !is_on(self.property(ENABLED))
    }

    /// The folders that properties direct writers to.
    pub(crate) fn folders_in_properties(&self) -> impl Iterator<Item = &str> {
        FOLDER_PROPERTIES.iter().filter_map(|name| self.property(name))
    }

    /// Appends the file that this metadata replaces to the log. Returns the files that are to be deleted.
    pub(crate) fn log_previous(&mut self, metadata_file: String, previous: &Self) -> Vec<String> {
        self.metadata_log
            .push(LoggedFile { timestamp_ms: previous.last_updated_ms, metadata_file });
        let kept = self.property(PREVIOUS_VERSIONS_MAX).and_then(|text| text.parse().ok());
        let kept = kept.unwrap_or(PREVIOUS_VERSIONS_DEFAULT).max(1);
        let deletes =
            self.property(DELETE_AFTER_COMMIT).is_some_and(|it| it.eq_ignore_ascii_case("true"));
        let expired = self.metadata_log.len().saturating_sub(kept);
        self.metadata_log.drain(..expired).filter(|_| deletes).map(|it| it.metadata_file).collect()
    }

    fn property(&self, name: &str) -> Option<&str> {
        self.properties.get(name)?.as_str()
    }
}

/// The members of a document that have not been read yet. `null` counts as absent.
struct Members(BTreeMap<String, Verbatim>);

impl Members {
    fn take<T: DeserializeOwned>(&mut self, name: &str) -> Result<Option<T>, String> {
        let Some(member) = self.0.remove(name) else { return Ok(None) };
        member.parse().map_err(|error| format!("{name}: {error}"))
    }

    fn optional<T: DeserializeOwned + Default>(&mut self, name: &str) -> Result<T, String> {
        Ok(self.take(name)?.unwrap_or_default())
    }

    fn required<T: DeserializeOwned>(&mut self, name: &str) -> Result<T, String> {
        self.take(name)?.ok_or_else(|| format!("{name} is missing"))
    }
}

/// A JSON value that keeps its text, and is cheap to clone.
#[derive(Clone, Debug)]
struct Verbatim(Arc<RawValue>);

impl Verbatim {
    fn parse<T: DeserializeOwned>(&self) -> serde_json::Result<T> {
        serde_json::from_str(self.0.get())
    }
}

impl PartialEq for Verbatim {
    fn eq(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.0, &other.0) || self.0.get() == other.0.get()
    }
}

impl Serialize for Verbatim {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        RawValue::serialize(&self.0, serializer)
    }
}

impl<'de> Deserialize<'de> for Verbatim {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        Box::<RawValue>::deserialize(deserializer).map(|raw| Self(raw.into()))
    }
}

/// For members that some clients send as `null` when they have no value.
pub(crate) fn or_default<'de, D: Deserializer<'de>, T: Deserialize<'de> + Default>(
    deserializer: D,
) -> Result<T, D::Error> {
    Ok(Option::deserialize(deserializer)?.unwrap_or_default())
}
