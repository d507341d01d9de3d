//! One table's part of a commit: its requirements, and the updates of the REST specification.
//! An update or a requirement that is not listed here fails to parse, so none is ever ignored.

use std::collections::BTreeSet;

use nilas_iceberg::catalog::Properties;
use nilas_iceberg::metadata::ELEMENT_BYTES_MAX;
use serde::de::Error;
use serde::{Deserialize, Deserializer};
use serde_json::Value;
use uuid::Uuid;

use super::history::{Reference, Snapshot, StatisticsFile};
use super::layout::{PartitionSpec, SortOrder};
use super::requirement::Requirement;
use super::schema::Schema;
use super::{
    DELETE_AFTER_COMMIT, EncryptionKey, FORMAT_VERSION_MAX, Metadata, NO_PARTITION_FIELD_ID,
    Verbatim,
};
use crate::error::{Kind, Result, bad_request};
use crate::names::{self, Identifier};

/// Stands for the schema, partition spec or sort order that the same commit has added last.
pub(super) const LAST_ADDED: i32 = -1;
pub(super) const FORMAT_VERSION_PROPERTY: &str = "format-version";
/// Each can take time in proportion to the table's snapshots. Some clients expire snapshots one by one.
const UPDATES_MAX: usize = 50_000;
const FORMAT_VERSION_DEFAULT: u8 = 2;

#[derive(Deserialize)]
pub(crate) struct Changes {
    /// A transaction names its tables here.
    pub(crate) identifier: Option<Identifier>,
    #[serde(default)]
    pub(super) requirements: Vec<Requirement>,
    #[serde(deserialize_with = "by_action")]
    pub(super) updates: Vec<Update>,
}

#[derive(Clone, Deserialize)]
#[serde(rename_all = "kebab-case", rename_all_fields = "kebab-case")]
pub(super) enum Update {
    AssignUuid { uuid: Uuid },
    UpgradeFormatVersion { format_version: u8 },
    AddSchema { schema: Schema, last_column_id: Option<i32> },
    SetCurrentSchema { schema_id: i32 },
    RemoveSchemas { schema_ids: BTreeSet<i32> },
    AddSpec { spec: PartitionSpec },
    SetDefaultSpec { spec_id: i32 },
    RemovePartitionSpecs { spec_ids: BTreeSet<i32> },
    AddSortOrder { sort_order: SortOrder },
    SetDefaultSortOrder { sort_order_id: i32 },
    AddSnapshot { snapshot: Snapshot },
    RemoveSnapshots { snapshot_ids: BTreeSet<i64> },
    SetSnapshotRef(NamedReference),
    RemoveSnapshotRef { ref_name: String },
    SetLocation { location: String },
    SetProperties { updates: Properties },
    RemoveProperties { removals: BTreeSet<String> },
    SetStatistics { statistics: StatisticsFile },
    RemoveStatistics { snapshot_id: i64 },
    SetPartitionStatistics { partition_statistics: StatisticsFile },
    RemovePartitionStatistics { snapshot_id: i64 },
    AddEncryptionKey { encryption_key: EncryptionKey },
    RemoveEncryptionKey { key_id: String },
}

#[derive(Clone, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(super) struct NamedReference {
    pub(super) ref_name: String,
    #[serde(flatten)]
    pub(super) reference: Reference,
}

/// Reads `{"action": A, ...}` as `{A: {...}}`. Serde's own internal tags buffer the input, which would lose its text.
fn by_action<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Vec<Update>, D::Error> {
    #[derive(Deserialize)]
    struct Tag {
        action: String,
    }
    let parse = |update: Verbatim| {
        let action = update.parse::<Tag>()?.action;
        // The node skips a larger snapshot, schema or statistics file.
        let is_element = action.starts_with("add-") || action.ends_with("-statistics");
        if is_element && update.0.get().len() > ELEMENT_BYTES_MAX {
            let message = format!("{action} can have at most {ELEMENT_BYTES_MAX} bytes");
            return Err(serde_json::Error::custom(message));
        }
        let action = Value::from(action);
        serde_json::from_str(&format!("{{{action}:{}}}", update.0))
    };
    let updates = Vec::<Verbatim>::deserialize(deserializer)?;
    if updates.len() > UPDATES_MAX {
        return Err(Error::custom(format!("a commit can have {UPDATES_MAX} updates; split it")));
    }
    updates.into_iter().map(parse).collect::<serde_json::Result<_>>().map_err(Error::custom)
}

/// The IDs that [`LAST_ADDED`] stands for.
#[derive(Default)]
struct Added {
    schema: Option<i32>,
    spec: Option<i32>,
    sort_order: Option<i32>,
}

impl Changes {
    pub(crate) fn creates_table(&self) -> bool {
        self.requirements.contains(&Requirement::Create)
    }

    /// The metadata of a new table. Its field IDs stay as they are, since its files may be written already.
    pub(crate) fn create(
        &self,
        now_ms: i64,
        default_location: impl Fn(Uuid) -> String,
    ) -> Result<Metadata> {
        let version = self.updates.iter().find_map(|update| match update {
            Update::UpgradeFormatVersion { format_version } => Some(*format_version),
            _ => None,
        });
        let empty = Metadata {
            format_version: version.unwrap_or(FORMAT_VERSION_DEFAULT).clamp(1, FORMAT_VERSION_MAX),
            last_partition_id: NO_PARTITION_FIELD_ID,
            // Otherwise a table with frequent commits fills the bucket with old metadata.
            properties: [(DELETE_AFTER_COMMIT.to_owned(), "true".into())].into(),
            ..Metadata::default()
        };
        let mut others = self.requirements.iter().filter(|it| **it != Requirement::Create);
        others.try_for_each(|requirement| requirement.check(&empty))?;
        let mut table = self.updated(&empty, now_ms)?;
        table.complete_layout();
        let uuid = *table.table_uuid.get_or_insert_with(|| names::table_uuid(now_ms));
        if table.location.is_empty() {
            table.location = default_location(uuid);
        }
        table.check_definition(&empty)?;
        table.close_history(&empty, now_ms)?;
        Ok(table)
    }

    /// The metadata after the commit, or `None` if it changes nothing.
    pub(crate) fn apply(&self, base: &Metadata, now_ms: i64) -> Result<Option<Metadata>> {
        self.check_not_repeated(base)?;
        self.requirements.iter().try_for_each(|requirement| requirement.check(base))?;
        let mut table = self.updated(base, now_ms)?;
        if table == *base {
            return Ok(None);
        }
        table.table_uuid.get_or_insert_with(Uuid::new_v4);
        table.check_definition(base)?;
        table.close_history(base, now_ms)?;
        Ok(Some(table))
    }

    fn updated(&self, base: &Metadata, now_ms: i64) -> Result<Metadata> {
        let (mut table, mut added) = (base.clone(), Added::default());
        let adds_snapshots = self.adds_snapshots();
        for update in &self.updates {
            table.update(update, &mut added, now_ms)?;
            let (requested, assigned) = match update {
                Update::AddSchema { schema, .. } => (schema.schema_id, added.schema),
                Update::AddSpec { spec } => (spec.spec_id, added.spec),
                _ => continue,
            };
            // The new manifests carry the requested ID. A client that leaves the choice to the catalog sends 0.
            if adds_snapshots && requested > 0 && assigned != Some(requested) {
                return Err(Kind::CommitFailed
                    .error(format!("another commit has taken the schema or spec ID {requested}")));
            }
        }
        Ok(table)
    }
}

impl Metadata {
    fn update(&mut self, update: &Update, added: &mut Added, now_ms: i64) -> Result<()> {
        let resolve = |id: i32, last: Option<i32>| last.filter(|_| id == LAST_ADDED).unwrap_or(id);
        match update {
            Update::AssignUuid { uuid } => self.assign_uuid(*uuid)?,
            Update::UpgradeFormatVersion { format_version } => self.upgrade(*format_version)?,
            Update::AddSchema { schema, last_column_id } => {
                added.schema = Some(self.add_schema(schema)?);
                self.last_column_id = self.last_column_id.max(last_column_id.unwrap_or_default());
            }
            Update::SetCurrentSchema { schema_id } => {
                self.current_schema_id = resolve(*schema_id, added.schema)
            }
            Update::RemoveSchemas { schema_ids } => {
                self.schemas.retain(|it| !schema_ids.contains(&it.schema_id))
            }
            Update::AddSpec { spec } => added.spec = Some(self.add_spec(spec)?),
            Update::SetDefaultSpec { spec_id } => {
                self.default_spec_id = resolve(*spec_id, added.spec)
            }
            Update::RemovePartitionSpecs { spec_ids } => {
                self.partition_specs.retain(|it| !spec_ids.contains(&it.spec_id))
            }
            Update::AddSortOrder { sort_order } => {
                added.sort_order = Some(self.add_sort_order(sort_order)?)
            }
            Update::SetDefaultSortOrder { sort_order_id } => {
                self.default_sort_order_id = resolve(*sort_order_id, added.sort_order)
            }
            Update::AddSnapshot { snapshot } => self.add_snapshot(snapshot, now_ms)?,
            Update::RemoveSnapshots { snapshot_ids } => self.remove_snapshots(snapshot_ids),
            Update::SetSnapshotRef(named) => {
                self.set_reference(&named.ref_name, &named.reference)?
            }
            Update::RemoveSnapshotRef { ref_name } => self.refs.retain(|name, _| name != ref_name),
            Update::SetLocation { location } => {
                location.trim_end_matches('/').clone_into(&mut self.location)
            }
            Update::SetProperties { updates } => self.set_properties(updates)?,
            Update::RemoveProperties { removals } => {
                removals.iter().for_each(|name| drop(self.properties.remove(name)))
            }
            Update::SetStatistics { statistics } => self.set_statistics(statistics)?,
            Update::RemoveStatistics { snapshot_id } => {
                self.statistics.retain(|it| it.snapshot_id != *snapshot_id)
            }
            Update::SetPartitionStatistics { partition_statistics: file } => {
                self.partition_statistics.retain(|it| it.snapshot_id != file.snapshot_id);
                self.partition_statistics.push(file.clone());
            }
            Update::RemovePartitionStatistics { snapshot_id } => {
                self.partition_statistics.retain(|it| it.snapshot_id != *snapshot_id)
            }
            Update::AddEncryptionKey { encryption_key: key } => {
                if self.encryption_keys.iter().all(|it| it.key_id != key.key_id) {
                    self.encryption_keys.push(key.clone());
                }
            }
            Update::RemoveEncryptionKey { key_id } => {
                self.encryption_keys.retain(|it| it.key_id != *key_id)
            }
        }
        Ok(())
    }

    fn assign_uuid(&mut self, uuid: Uuid) -> Result<()> {
        if *self.table_uuid.get_or_insert(uuid) != uuid {
            return Err(bad_request("a table's UUID cannot be changed"));
        }
        Ok(())
    }

    fn upgrade(&mut self, version: u8) -> Result<()> {
        if !(self.format_version..=FORMAT_VERSION_MAX).contains(&version) {
            return Err(bad_request(format!(
                "the format version cannot become {version}: the versions are 1 to \
                 {FORMAT_VERSION_MAX}, and a table cannot be downgraded"
            )));
        }
        self.format_version = version;
        Ok(())
    }

    fn set_properties(&mut self, properties: &Properties) -> Result<()> {
        if properties.contains_key(FORMAT_VERSION_PROPERTY) {
            return Err(bad_request("format-version is not a property; upgrade the table instead"));
        }
        self.properties
            .extend(properties.iter().map(|(name, it)| (name.clone(), it.as_str().into())));
        Ok(())
    }

    fn set_statistics(&mut self, file: &StatisticsFile) -> Result<()> {
        let is_blob = |blob: &Value| {
            blob["type"].is_string()
                && blob["fields"].is_array()
                && blob["snapshot-id"].is_i64()
                && blob["sequence-number"].is_i64()
        };
        let blobs = file.other.get("blob-metadata").and_then(Value::as_array);
        let has_footer = file.other.get("file-footer-size-in-bytes").is_some_and(Value::is_i64);
        if !has_footer || !blobs.is_some_and(|blobs| blobs.iter().all(is_blob)) {
            return Err(bad_request("statistics need complete blob-metadata and a footer size"));
        }
        self.statistics.retain(|it| it.snapshot_id != file.snapshot_id);
        self.statistics.push(file.clone());
        Ok(())
    }
}
