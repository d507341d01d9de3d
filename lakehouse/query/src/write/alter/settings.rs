//! Sets and removes the properties of an existing table. `format-version` is not stored as one, but upgrades the table.

use iceberg::TableUpdate;
use iceberg::spec::{FormatVersion, Schema, TableProperties};
use nilas_base::HashMap;
use nilas_iceberg::maintenance::{EXPIRED_KEYS_PREFIX, SETTING_PREFIX};

use super::commit::Commit;
use super::{guards, imported};
use crate::error::{ErrorKind, Result};
use crate::lakehouse::Table;
use crate::scan::NAME_MAPPING_PROPERTY;
use crate::service::Query;
use crate::write::properties::{self, COLUMN_PREFIXES, LOG_RETENTION};

/// Nilas keeps the definitions of indexes, and its marks on tables, in properties that begin with this.
const OWN_PREFIX: &str = "nilas.";
/// Spark shows these as properties, but they are other parts of the metadata.
const PSEUDO_PROPERTIES: [&str; 3] = ["location", "sort-order", "identifier-fields"];
/// Whether a level is valid depends on the codec.
const COMPRESSION: [&str; 2] = [
    TableProperties::PROPERTY_PARQUET_COMPRESSION_CODEC,
    TableProperties::PROPERTY_PARQUET_COMPRESSION_LEVEL,
];

/// Whether only Nilas itself sets a property.
pub(crate) fn is_internal_property(key: &str) -> bool {
    key.starts_with(OWN_PREFIX) && !key.starts_with(SETTING_PREFIX) && key != LOG_RETENTION
}

/// Plans changes of properties. Those without a value are removed.
pub(super) async fn plan(
    query: &Query,
    table: &Table,
    changes: &[(String, Option<String>)],
) -> Result<Commit> {
    let stored = table.metadata.properties();
    let mut changes = changes.to_vec();
    let mut commit = Commit::default();
    upgrade(table, &mut changes, &mut commit)?;
    changes.retain(|(key, value)| stored.get(key) != value.as_ref());
    check(query, table, table.metadata.current_schema(), &changes)?;
    if changes.contains(&(NAME_MAPPING_PROPERTY.to_owned(), None)) && imported::exist(table).await?
    {
        return Err(ErrorKind::InvalidInput.error(format!(
            "{NAME_MAPPING_PROPERTY} cannot be removed: {} has files without field IDs, which are \
             read by it",
            table.name
        )));
    }
    if changes.iter().any(|(key, _)| column_of(key).is_some() || key == NAME_MAPPING_PROPERTY) {
        commit.assert_definition(&table.metadata);
    }
    commit.change_properties(changes);
    Ok(commit)
}

/// Moves `format-version` from `changes` into the commit. Returns the version that the table will have.
pub(crate) fn upgrade(
    table: &Table,
    changes: &mut Vec<(String, Option<String>)>,
    commit: &mut Commit,
) -> Result<FormatVersion> {
    let current = table.format_version;
    let key = TableProperties::PROPERTY_FORMAT_VERSION;
    let Some(index) = changes.iter().position(|change| change.0 == key) else { return Ok(current) };
    let format_version = properties::format_version(&changes.remove(index).1.unwrap_or_default())?;
    if format_version < current {
        return Err(ErrorKind::InvalidInput.error(format!(
            "{} has format version {}, and a table cannot be downgraded; copy it with CREATE TABLE AS",
            table.name, current as u8
        )));
    }
    if format_version > current {
        guards::refuse_for_vectors_api(table, "change its format version")?;
        commit.updates.push(TableUpdate::UpgradeFormatVersion { format_version });
    }
    Ok(format_version)
}

/// Checks only the changed properties, so that a table with several malformed ones can be corrected.
pub(crate) fn check(
    query: &Query,
    table: &Table,
    schema: &Schema,
    changes: &[(String, Option<String>)],
) -> Result<()> {
    let mut values = HashMap::default();
    if changes.iter().any(|(key, _)| COMPRESSION.contains(&key.as_str())) {
        let stored = COMPRESSION.map(|key| table.metadata.properties().get_key_value(key));
        values.extend(stored.into_iter().flatten().map(|(key, it)| (key.clone(), it.clone())));
    }
    for (key, value) in changes {
        let mut reserved = TableProperties::RESERVED_PROPERTIES.iter().chain(&PSEUDO_PROPERTIES);
        // Damaged keys would otherwise fail every write with a key until they are old.
        let forgets_keys = value.is_none() && key.starts_with(EXPIRED_KEYS_PREFIX);
        if is_internal_property(key) && !forgets_keys
            || value.is_some() && reserved.any(|name| name == key)
        {
            let message = format!("the property {key} is reserved, and cannot be changed");
            return Err(ErrorKind::InvalidInput.error(message));
        }
        let Some(value) = value else {
            values.remove(key);
            continue;
        };
        if let Some(column) = column_of(key).filter(|name| schema.field_by_name(name).is_none()) {
            return Err(ErrorKind::InvalidInput.error(format!(
                "{key} cannot be set: there is no column \"{column}\", in this letter case"
            )));
        }
        values.insert(key.clone(), value.clone());
    }
    properties::check_values(&values)?;
    properties::check_paths(query, Some(table.metadata.location()), &values)
}

fn column_of(key: &str) -> Option<&str> {
    COLUMN_PREFIXES.into_iter().find_map(|prefix| key.strip_prefix(prefix))
}
