//! Keeps a table's name mapping current, by which all engines read files without field IDs.
//! A renamed field keeps its old names and a dropped one its entry, until another field takes the name in any
//! letter case, which DuckDB ignores.

use iceberg::spec::{MappedField, NameMapping, NestedFieldRef, Schema, TableMetadata};

use crate::error::{ErrorKind, Result};
use crate::scan::{NAME_MAPPING_PROPERTY, are_alike, children};

/// One field of the mapping, in a form that can be edited.
#[derive(Clone, Debug, PartialEq)]
struct Entry {
    id: Option<i32>,
    names: Vec<String>,
    children: Vec<Entry>,
}

impl From<&MappedField> for Entry {
    fn from(field: &MappedField) -> Self {
        let children = field.fields().iter().map(|child| Entry::from(&**child)).collect();
        Self { id: field.field_id(), names: field.names().to_vec(), children }
    }
}

impl From<Entry> for MappedField {
    fn from(entry: Entry) -> Self {
        Self::new(entry.id, entry.names, entry.children.into_iter().map(Self::from).collect())
    }
}

/// The property for the next schema, if the table has a mapping.
pub(super) fn updated(
    metadata: &TableMetadata,
    next: &Schema,
) -> Result<Option<(String, Option<String>)>> {
    let Some(mut entries) = stored(metadata)? else { return Ok(None) };
    merge(&mut entries, next.as_struct().fields(), metadata.current_schema());
    let mapping = NameMapping::new(entries.into_iter().map(MappedField::from).collect());
    let text = serde_json::to_string(&mapping).expect("numbers and texts are JSON");
    Ok(Some((NAME_MAPPING_PROPERTY.to_owned(), Some(text))))
}

/// Of the names that fields get in the next schema, those that a field has had and has no more.
pub(super) fn reused_names(
    metadata: &TableMetadata,
    next: &Schema,
    named: &[(i32, String)],
) -> Result<Vec<String>> {
    let Some(mut entries) = stored(metadata)? else { return Ok(Vec::new()) };
    // Some catalogs remove dropped fields from the mapping, so the schemas are searched too.
    let fields = metadata.schemas_iter().flat_map(|schema| schema.field_id_to_fields().values());
    let mut owners: Vec<_> = fields.map(|field| (Some(field.id), field.name.clone())).collect();
    while let Some(entry) = entries.pop() {
        owners.extend(entry.names.into_iter().map(|name| (entry.id, name)));
        entries.extend(entry.children);
    }
    let has_lost = |owner: Option<i32>, name: &str| {
        owner.and_then(|id| next.field_by_id(id)).is_none_or(|field| !are_alike(&field.name, name))
    };
    let is_reused = |name: &&String| {
        owners.iter().any(|(owner, old)| are_alike(old, name) && has_lost(*owner, name))
    };
    Ok(named.iter().map(|(_, name)| name).filter(is_reused).cloned().collect())
}

fn stored(metadata: &TableMetadata) -> Result<Option<Vec<Entry>>> {
    let mapping = metadata.table_properties().default_name_mapping().map_err(|error| {
        let message = format!("{}; correct it with SET TBLPROPERTIES first", error.message());
        ErrorKind::InvalidInput.error(message)
    })?;
    Ok(mapping.map(|mapping| mapping.fields().iter().map(Entry::from).collect()))
}

/// Brings one level up to date. A field that is not new or renamed takes no name from another, and gets one only if
/// it has no entry, so that a mapping which was written by hand stays as it is.
fn merge(entries: &mut Vec<Entry>, fields: &[NestedFieldRef], current: &Schema) {
    for field in fields {
        let (id, name) = (Some(field.id), &field.name);
        let is_newly_named = current.field_by_id(field.id).is_none_or(|old| old.name != *name);
        if is_newly_named {
            for other in entries.iter_mut().filter(|entry| entry.id != id) {
                let kept = fields.iter().find(|it| Some(it.id) == other.id).map(|it| &it.name);
                other.names.retain(|taken| !are_alike(taken, name) || Some(taken) == kept);
            }
        }
        let is_taken = entries.iter().any(|entry| entry.names.contains(name));
        if !is_taken && entries.iter().all(|entry| entry.id != id) {
            entries.push(Entry { id, names: vec![name.clone()], children: Vec::new() });
        }
        if let Some(entry) = entries.iter_mut().find(|entry| entry.id == id) {
            if is_newly_named && !entry.names.contains(name) {
                entry.names.push(name.clone());
            }
            merge(&mut entry.children, &children(&field.field_type), current);
        }
    }
    entries.retain(|entry| !entry.names.is_empty());
}
