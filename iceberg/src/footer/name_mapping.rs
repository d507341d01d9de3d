//! A table's name mapping (`schema.name-mapping.default`), which supplies field IDs for imported
//! files that were written without them. See "Name Mapping Serialization" in Iceberg's
//! specification.

use nilas_base::HashMap;
use serde::Deserialize;

use super::error::{FooterError, Result};
use crate::metadata::Field;

/// Field ids by name, level by level.
#[derive(Clone, Debug, Default)]
pub struct NameMapping {
    fields: Vec<MappedField>,
    by_name: HashMap<String, usize>,
}

#[derive(Clone, Debug)]
pub(super) struct MappedField {
    pub(super) id: Option<i32>,
    pub(super) inner: NameMapping,
}

/// A field as the property serialises it.
#[derive(Deserialize)]
struct FieldJson {
    #[serde(rename = "field-id")]
    field_id: Option<i32>,
    names: Option<Vec<String>>,
    fields: Option<Vec<FieldJson>>,
}

impl NameMapping {
    /// Parses the property's value.
    ///
    /// # Errors
    /// [`FooterError::NameMapping`] if the value does not follow the specification.
    pub fn parse(text: &str) -> Result<NameMapping> {
        // Some tables wrap the list in an object, as in a schema.
        let written = match text.trim_start().starts_with('{') {
            true => serde_json::from_str::<FieldJson>(text).map(|it| it.fields.unwrap_or_default()),
            false => serde_json::from_str::<Vec<FieldJson>>(text),
        };
        written.map(NameMapping::of).map_err(|error| FooterError::NameMapping(error.to_string()))
    }

    /// The mapping that a table's current schema implies.
    pub(crate) fn of_schema(fields: &[Field]) -> NameMapping {
        let current = || fields.iter().filter(|field| field.current && !field.path.is_empty());
        let mut children: HashMap<&str, Vec<&Field>> = HashMap::default();
        let groups = current().filter(|it| matches!(&*it.type_text, "struct" | "list" | "map"));
        children.extend(groups.map(|group| (&*group.path, Vec::new())));
        for field in current() {
            // A name may itself contain dots.
            let mut prefixes = field.path.rmatch_indices('.').map(|(at, _)| &field.path[..at]);
            let parent = prefixes.find(|prefix| children.contains_key(prefix));
            children.entry(parent.unwrap_or("")).or_default().push(field);
        }
        NameMapping::of_children("", &mut children)
    }

    fn of_children(parent: &str, children: &mut HashMap<&str, Vec<&Field>>) -> NameMapping {
        let mut mapping = NameMapping::default();
        for (at, field) in children.remove(parent).into_iter().flatten().enumerate() {
            let name = &field.path[parent.len() + usize::from(!parent.is_empty())..];
            let inner = NameMapping::of_children(&field.path, children);
            mapping.fields.push(MappedField { id: Some(field.id), inner });
            mapping.by_name.insert(name.to_owned(), at);
        }
        mapping
    }

    fn of(written: Vec<FieldJson>) -> NameMapping {
        let mut mapping = NameMapping::default();
        for (at, FieldJson { field_id, names, fields }) in written.into_iter().enumerate() {
            mapping.fields.push(MappedField {
                id: field_id,
                inner: NameMapping::of(fields.unwrap_or_default()),
            });
            mapping.by_name.extend(names.into_iter().flatten().map(|name| (name, at)));
        }
        mapping
    }

    pub(super) fn field(&self, name: &str) -> Option<&MappedField> {
        self.by_name.get(name).map(|at| &self.fields[*at])
    }
}
