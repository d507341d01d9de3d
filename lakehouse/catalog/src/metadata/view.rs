//! A view's metadata document, and the requests that create and change it. The catalog never reads the SQL.
//!
//! A commit asserts only the view's UUID, so its client may have numbered a schema or version from an outdated
//! document. The catalog therefore assigns the IDs, and translates those that the same commit goes on to use.

#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};

use nilas_iceberg::catalog::Properties;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};
use uuid::Uuid;

use super::schema::Schema;
use super::{FORMAT_VERSION_MAX, or_default};

const FORMAT_VERSION: u8 = 1;
/// In a commit, the ID of the schema or version that it has added last.
const LAST_ADDED: i32 = -1;
const DROP_DIALECT_ALLOWED: &str = "replace.drop-dialect.allowed";
const VERSIONS_KEPT: &str = "version.history.num-entries";
const VERSIONS_KEPT_DEFAULT: usize = 10;
/// Switching between two versions adds entries without expiring any.
const LOG_ENTRIES_MAX: usize = 1000;
const UPDATES_MAX: usize = 1000;

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) struct ViewMetadata {
    view_uuid: Uuid,
    format_version: u8,
    pub(crate) location: String,
    current_version_id: i32,
    schemas: Vec<Schema>,
    versions: Vec<Version>,
    version_log: Vec<LogEntry>,
    #[serde(default, deserialize_with = "or_default")]
    properties: Properties,
    #[serde(flatten)]
    unknown: Map<String, Value>,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
struct Version {
    version_id: i32,
    timestamp_ms: i64,
    #[serde(flatten)]
    definition: Definition,
}

/// A version with the same definition is reused.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
struct Definition {
    schema_id: i32,
    #[serde(default, deserialize_with = "or_default")]
    summary: Properties,
    representations: Vec<Value>,
    #[serde(skip_serializing_if = "Option::is_none")]
    default_catalog: Option<String>,
    default_namespace: Vec<String>,
    #[serde(flatten)]
    unknown: Map<String, Value>,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
struct LogEntry {
    version_id: i32,
    timestamp_ms: i64,
}

#[derive(Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) struct ViewCreation {
    pub(crate) name: String,
    location: Option<String>,
    schema: Schema,
    view_version: Version,
    #[serde(default, deserialize_with = "or_default")]
    properties: Properties,
}

#[derive(Deserialize)]
pub(crate) struct ViewChanges {
    #[serde(default, deserialize_with = "or_default")]
    requirements: Vec<Requirement>,
    updates: Vec<Update>,
}

#[derive(Deserialize)]
#[serde(tag = "type", rename_all = "kebab-case")]
enum Requirement {
    AssertViewUuid { uuid: Uuid },
}

#[derive(Clone, Deserialize)]
#[serde(tag = "action", rename_all = "kebab-case", rename_all_fields = "kebab-case")]
enum Update {
    AssignUuid { uuid: Uuid },
    UpgradeFormatVersion { format_version: u8 },
    AddSchema { schema: Schema },
    SetLocation { location: String },
    SetProperties { updates: Properties },
    RemoveProperties { removals: BTreeSet<String> },
    AddViewVersion { view_version: Version },
    SetCurrentViewVersion { view_version_id: i32 },
}

impl ViewCreation {
    pub(crate) fn into_metadata(
        mut self,
        uuid: Uuid,
        default_location: String,
        now_ms: i64,
    ) -> Result<ViewMetadata, String> {
        self.view_version.definition.schema_id = LAST_ADDED;
        let updates = vec![
            Update::SetLocation { location: self.location.unwrap_or(default_location) },
            Update::SetProperties { updates: self.properties },
            Update::AddSchema { schema: self.schema },
            Update::AddViewVersion { view_version: self.view_version },
            Update::SetCurrentViewVersion { view_version_id: LAST_ADDED },
        ];
        let empty =
            ViewMetadata { view_uuid: uuid, format_version: FORMAT_VERSION, ..Default::default() };
        ViewChanges { requirements: Vec::new(), updates }.apply(&empty, now_ms)
    }
}

impl ViewChanges {
    /// Whether the requirements hold.
    pub(crate) fn are_for(&self, view: &ViewMetadata) -> bool {
        self.requirements.iter().all(|Requirement::AssertViewUuid { uuid }| *uuid == view.view_uuid)
    }

    pub(crate) fn apply(&self, before: &ViewMetadata, now_ms: i64) -> Result<ViewMetadata, String> {
        if self.updates.len() > UPDATES_MAX {
            return Err(format!("a commit to a view can have at most {UPDATES_MAX} updates"));
        }
        let mut view = before.clone();
        // The catalog's ID for each of the client's.
        let (mut schema_ids, mut version_ids) = (BTreeMap::new(), BTreeMap::new());
        for update in &self.updates {
            match update.clone() {
                Update::AssignUuid { uuid } if uuid == view.view_uuid => {}
                Update::AssignUuid { .. } => return Err("a view's UUID cannot change".to_owned()),
                Update::UpgradeFormatVersion { format_version } => {
                    view.format_version = format_version
                }
                Update::SetLocation { location } => {
                    view.location = location.trim_end_matches('/').to_owned()
                }
                Update::SetProperties { updates } => view.properties.extend(updates),
                Update::RemoveProperties { removals } => {
                    view.properties.retain(|name, _| !removals.contains(name))
                }
                Update::AddSchema { schema } => {
                    let (requested, id) = (schema.schema_id, view.add_schema(schema)?);
                    schema_ids.extend([(requested, id), (LAST_ADDED, id)]);
                }
                Update::AddViewVersion { view_version: mut version } => {
                    let schema_id = version.definition.schema_id;
                    version.definition.schema_id =
                        *schema_ids.get(&schema_id).unwrap_or(&schema_id);
                    let (requested, id) = (version.version_id, view.add_version(version)?);
                    version_ids.extend([(requested, id), (LAST_ADDED, id)]);
                }
                Update::SetCurrentViewVersion { view_version_id: id } => {
                    view.current_version_id = *version_ids.get(&id).unwrap_or(&id);
                }
            }
        }
        view.check()?;
        if view.current_version_id != before.current_version_id {
            view.check_keeps_dialects(before)?;
            view.version_log
                .push(LogEntry { version_id: view.current_version_id, timestamp_ms: now_ms });
        }
        view.expire()?;
        Ok(view)
    }
}

impl ViewMetadata {
    pub(crate) fn parse(json: &[u8]) -> Result<Self, String> {
        let view: Self = serde_json::from_slice(json).map_err(|error| error.to_string())?;
        view.check()?;
        Ok(view)
    }

    /// The checks without which other engines could not load the view.
    fn check(&self) -> Result<(), String> {
        if self.format_version != FORMAT_VERSION {
            return Err(format!("views have only the format version {FORMAT_VERSION}"));
        }
        let mut schema_ids = BTreeSet::new();
        for schema in &self.schemas {
            schema.columns(FORMAT_VERSION_MAX)?;
            schema_ids.insert(schema.schema_id);
        }
        for Version { definition, .. } in &self.versions {
            definition.dialects()?;
            if !schema_ids.contains(&definition.schema_id) {
                return Err(format!("the view has no schema {}", definition.schema_id));
            }
        }
        self.current().map(drop)
    }

    fn current(&self) -> Result<&Definition, String> {
        let id = self.current_version_id;
        let version = self.versions.iter().find(|it| it.version_id == id);
        version.map(|it| &it.definition).ok_or_else(|| format!("the view has no version {id}"))
    }

    fn check_keeps_dialects(&self, before: &Self) -> Result<(), String> {
        let allowed = self.properties.get(DROP_DIALECT_ALLOWED);
        if before.versions.is_empty() || allowed.is_some_and(|it| it.eq_ignore_ascii_case("true")) {
            return Ok(());
        }
        match before.current()?.dialects()?.difference(&self.current()?.dialects()?).next() {
            Some(lost) => Err(format!(
                "the view would lose its SQL in the dialect {lost}; drop the view first, or set \
                 its property {DROP_DIALECT_ALLOWED} to true"
            )),
            None => Ok(()),
        }
    }

    fn add_schema(&mut self, mut schema: Schema) -> Result<i32, String> {
        if let Some(same) = self.schemas.iter().find(|it| it.has_same_fields(&schema)) {
            return Ok(same.schema_id);
        }
        let id = next_id(self.schemas.iter().map(|it| it.schema_id), 0)?;
        schema.schema_id = id;
        self.schemas.push(schema);
        Ok(id)
    }

    fn add_version(&mut self, version: Version) -> Result<i32, String> {
        if let Some(same) = self.versions.iter().find(|it| it.definition == version.definition) {
            return Ok(same.version_id);
        }
        let version_id = next_id(self.versions.iter().map(|it| it.version_id), 1)?;
        self.versions.push(Version { version_id, ..version });
        Ok(version_id)
    }

    /// Keeps the current version and the newest others, their schemas, and the end of the log that names only them.
    fn expire(&mut self) -> Result<(), String> {
        let count =
            self.properties.get(VERSIONS_KEPT).map_or(Ok(VERSIONS_KEPT_DEFAULT), |it| it.parse());
        let Ok(count @ 1..) = count else {
            return Err(format!("{VERSIONS_KEPT} must be a positive number"));
        };
        let mut others: BTreeSet<i32> = self.versions.iter().map(|it| it.version_id).collect();
        others.remove(&self.current_version_id);
        let mut kept: BTreeSet<i32> = others.into_iter().rev().take(count - 1).collect();
        kept.insert(self.current_version_id);
        self.versions.retain(|it| kept.contains(&it.version_id));

        let mut used: BTreeSet<i32> =
            self.versions.iter().map(|it| it.definition.schema_id).collect();
        // Its ID would otherwise be given out again.
        used.extend(self.schemas.iter().map(|it| it.schema_id).max());
        self.schemas.retain(|it| used.contains(&it.schema_id));

        let newest = self.version_log.iter().rev().take(LOG_ENTRIES_MAX);
        let entries = newest.take_while(|it| kept.contains(&it.version_id)).count();
        self.version_log.drain(..self.version_log.len() - entries);
        Ok(())
    }
}

impl Definition {
    /// In lower case. Representations other than SQL are kept, but have no dialect.
    fn dialects(&self) -> Result<BTreeSet<String>, String> {
        if self.representations.is_empty()
            || self.representations.iter().any(|it| !it["type"].is_string())
        {
            return Err("a version needs representations, each with a type".to_owned());
        }
        let mut dialects = BTreeSet::new();
        for text in self.representations.iter().filter(|it| it["type"] == "sql") {
            let (Some(dialect), Some(_)) = (text["dialect"].as_str(), text["sql"].as_str()) else {
                return Err("an SQL representation needs sql and a dialect".to_owned());
            };
            if !dialects.insert(dialect.to_lowercase()) {
                return Err(format!("a version can have only one query in the dialect {dialect}"));
            }
        }
        Ok(dialects)
    }
}

fn next_id(taken: impl Iterator<Item = i32>, first: i32) -> Result<i32, String> {
    let next = taken.fold(first - 1, i32::max).checked_add(1);
    next.ok_or_else(|| "the view has used up its IDs; drop it and create it again".to_owned())
}
