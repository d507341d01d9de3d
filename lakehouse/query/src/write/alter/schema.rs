//! The commit for a new schema: the schema itself, and the properties that refer to columns by name.

use iceberg::spec::{NestedFieldRef, Schema, TableMetadata};

use super::columns::{ColumnChange, Columns};
use super::commit::Commit;
use super::{guards, name_mapping};
use crate::error::Result;
use crate::lakehouse::Table;
use crate::write::definition::{check_types, invalid};
use crate::write::partition_spec::check_column_names;
use crate::write::properties::COLUMN_PREFIXES;

/// Plans changes of columns.
pub(super) async fn plan(table: &Table, changes: &[ColumnChange]) -> Result<Commit> {
    let (metadata, current) = (&table.metadata, table.metadata.current_schema());
    let fields = current.as_struct().fields().to_vec();
    let mut columns = Columns { fields, last_id: metadata.last_column_id(), named: Vec::new() };
    for change in changes {
        columns.apply(change)?;
    }
    let mut commit = Commit::default();
    if columns.fields == current.as_struct().fields() {
        return Ok(commit);
    }
    let plain = Schema::builder().with_fields(columns.fields.clone()).build().map_err(invalid)?;
    guards::check_schema(table, &plain)?;
    guards::check_files(table, &plain, &mut commit).await?;
    let schema = build(metadata, columns.fields, current.identifier_field_ids().collect())?;
    // Some writers give older tables the features of version 3.
    if check_types(current, table.format_version).is_ok() {
        check_types(&schema, table.format_version)?;
    }
    commit.assert_definition(metadata);
    commit.set_schema(metadata, &schema);
    commit.change_properties(dependent_properties(metadata, &schema)?);
    commit.reused_names = name_mapping::reused_names(metadata, &schema, &columns.named)?;
    Ok(commit)
}

/// A schema with the ID that a catalog gives it: that of an equal one, or else the next.
pub(crate) fn build(
    metadata: &TableMetadata,
    fields: Vec<NestedFieldRef>,
    mut identifiers: Vec<i32>,
) -> Result<Schema> {
    identifiers.sort_unstable();
    let is_equal = |schema: &Schema| {
        let mut own: Vec<i32> = schema.identifier_field_ids().collect();
        own.sort_unstable();
        schema.as_struct().fields() == fields && own == identifiers
    };
    let mut known = [metadata.current_schema()].into_iter().chain(metadata.schemas_iter());
    let next_id = metadata.schemas_iter().map(|schema| schema.schema_id() + 1).max().unwrap_or(0);
    let id = known.find(|schema| is_equal(schema)).map_or(next_id, |schema| schema.schema_id());
    let schema = Schema::builder().with_fields(fields).with_identifier_field_ids(identifiers);
    let schema = schema.with_schema_id(id).build().map_err(invalid)?;
    check_column_names(metadata, &schema)?;
    Ok(schema)
}

/// The name mapping for the next schema, and the settings of columns that it renames or drops.
pub(crate) fn dependent_properties(
    metadata: &TableMetadata,
    next: &Schema,
) -> Result<Vec<(String, Option<String>)>> {
    let mut changes = Vec::from_iter(name_mapping::updated(metadata, next)?);
    for (key, value) in metadata.properties() {
        let Some(prefix) = COLUMN_PREFIXES.into_iter().find(|it| key.starts_with(it)) else {
            continue;
        };
        let name = &key[prefix.len()..];
        let Some(id) = metadata.current_schema().field_id_by_name(name) else { continue };
        // A replaced column keeps its settings, which may hide its values.
        let is_replaced = next.field_by_id(id).is_none() && next.field_by_name(name).is_some();
        if next.field_id_by_name(name) == Some(id) || is_replaced {
            continue;
        }
        changes.push((key.clone(), None));
        if let Some(new_name) = next.name_by_field_id(id) {
            changes.push((format!("{prefix}{new_name}"), Some(value.clone())));
        }
    }
    Ok(changes)
}
