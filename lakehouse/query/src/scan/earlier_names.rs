//! The name mapping as it was under an earlier schema. A table stores only its latest mapping, in which the name of
//! a dropped or renamed field may have passed to another. Time travel would then read the field as null.

use std::sync::Arc;

use iceberg::spec::{MappedField, NestedFieldRef, Schema, TableMetadata};

use super::reused_names::are_alike;
use super::schema::children;

/// The top level of the mapping for files that are read in `schema`.
pub(super) fn mapping_in(
    schema: &Schema,
    metadata: &TableMetadata,
    latest: Vec<Arc<MappedField>>,
) -> Vec<Arc<MappedField>> {
    if latest.is_empty() || schema.schema_id() == metadata.current_schema_id() {
        return latest;
    }
    let mut restored: Vec<_> = level(schema.as_struct().fields(), Some(&latest), metadata)
        .into_iter()
        .map(Arc::new)
        .collect();
    // The first entry with a name counts. These supply the keys of equality deletes that the schema lacks.
    restored.extend(latest);
    restored
}

/// `latest` is none below a field that has lost its entry.
fn level(
    fields: &[NestedFieldRef],
    latest: Option<&[Arc<MappedField>]>,
    metadata: &TableMetadata,
) -> Vec<MappedField> {
    let entries = latest.unwrap_or_default();
    // Whether the field that the name is mapped to has got it after this schema.
    let has_passed = |name: &String| {
        let owner = entries.iter().find(|entry| entry.names().contains(name));
        let has_alike =
            |entry: &&Arc<MappedField>| entry.names().iter().any(|it| are_alike(it, name));
        let owner = owner.or_else(|| entries.iter().find(has_alike));
        owner.and_then(|entry| entry.field_id()).is_some_and(|id| {
            let is_named = |field: &NestedFieldRef| field.id == id && are_alike(&field.name, name);
            let mut schemas = metadata.schemas_iter();
            !fields.iter().any(is_named)
                && schemas.any(|schema| schema.field_by_id(id).is_some_and(is_named))
        })
    };
    let is_others = |name: &String, id| fields.iter().any(|it| it.id != id && it.name == *name);
    let entry = |field: &NestedFieldRef| {
        let own = entries.iter().find(|entry| entry.field_id() == Some(field.id));
        let mut names = own.map(|entry| entry.names().to_vec()).unwrap_or_default();
        names.retain(|name| !(has_passed(name) && is_others(name, field.id)));
        let versions = metadata.schemas_iter().filter_map(|schema| schema.field_by_id(field.id));
        for name in versions.map(|version| &version.name) {
            if !names.contains(name)
                && !is_others(name, field.id)
                && (latest.is_none() || has_passed(name))
            {
                names.push(name.clone());
            }
        }
        MappedField::new(
            Some(field.id),
            names,
            level(&children(&field.field_type), own.map(|it| it.fields()), metadata),
        )
    };
    fields.iter().map(entry).collect()
}
