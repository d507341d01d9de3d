//! Schemas: the checks without which other engines could not load the table,
//! and the field IDs of a new table.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::field::{Field, Type, primitive_name};
use super::or_default;

/// Keeps the document within the 128 levels that JSON parsers commonly accept.
const DEPTH_MAX: usize = 32;
const PATH_BYTES_MAX: usize = 1024;
/// Higher IDs are reserved for metadata columns.
const FIELD_ID_MAX: i32 = i32::MAX - 200;

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(tag = "type", rename = "struct", rename_all = "kebab-case")]
pub(super) struct Schema {
    #[serde(default, deserialize_with = "or_default")]
    pub(super) schema_id: i32,
    #[serde(default, deserialize_with = "or_default", skip_serializing_if = "Vec::is_empty")]
    identifier_field_ids: Vec<i32>,
    fields: Vec<Field>,
}

/// A field at any depth.
pub(super) struct Column<'a> {
    /// The names from the top, joined by dots.
    pub(super) path: String,
    /// The name of its type without parameters, if that is primitive and no list or map encloses it.
    pub(super) scalar: Option<&'a str>,
    /// Whether it and all its parents are required.
    is_required: bool,
}

pub(super) type Columns<'a> = BTreeMap<i32, Column<'a>>;

/// A field, an element, a key or a value that is still to be checked.
struct Visit<'a> {
    id: i32,
    kind: &'a Type,
    path: String,
    depth: usize,
    is_required: bool,
    is_repeated: bool,
}

impl Schema {
    pub(super) fn has_same_fields(&self, other: &Self) -> bool {
        self.fields == other.fields && self.identifier_field_ids == other.identifier_field_ids
    }

    /// Checks the schema, and returns its fields by ID.
    pub(super) fn columns(&self, format_version: u8) -> Result<Columns<'_>, String> {
        self.fields.iter().try_for_each(Field::check_defaults)?;
        let mut pending = Vec::new();
        for Field { id, name, required, kind, .. } in &self.fields {
            let (id, path, is_required) = (*id, name.clone(), *required);
            pending.push(Visit { id, kind, path, depth: 1, is_required, is_repeated: false });
        }
        let (mut columns, mut paths) = (Columns::new(), BTreeSet::new());
        while let Some(visit) = pending.pop() {
            if visit.depth > DEPTH_MAX || visit.path.len() > PATH_BYTES_MAX {
                return Err(format!(
                    "a field can be nested {DEPTH_MAX} levels deep, and its full name can have {PATH_BYTES_MAX} bytes"
                ));
            }
            pending.extend(visit.children());
            let Visit { id, kind, path, is_required, is_repeated, .. } = visit;
            if !paths.insert(path.clone()) {
                return Err(format!("two fields have the name {path:?}; rename one"));
            }
            if let Type::Struct { fields } = kind {
                fields.iter().try_for_each(Field::check_defaults)?;
            }
            let scalar = match kind {
                Type::Primitive(text) => Some(primitive_name(text, format_version)?),
                _ => None,
            };
            let column = Column { path, scalar: scalar.filter(|_| !is_repeated), is_required };
            if !(0..=FIELD_ID_MAX).contains(&id) || columns.insert(id, column).is_some() {
                return Err(format!("the field ID {id} is out of range or used twice"));
            }
        }
        for id in &self.identifier_field_ids {
            let scalar = columns.get(id).filter(|it| it.is_required).and_then(|it| it.scalar);
            if matches!(scalar, None | Some("float" | "double")) {
                return Err(format!(
                    "the identifier field {id} must be a required primitive, and not float or double"
                ));
            }
        }
        Ok(columns)
    }

    /// Numbers the fields from 1, each struct before the types within it, as all implementations do for a new table.
    /// Returns the new ID for each old one that was unique.
    pub(super) fn renumber(&mut self) -> Result<BTreeMap<i32, i32>, String> {
        let mut old_ids = Vec::new();
        renumber(
            self.fields.iter_mut().map(|it| (&mut it.id, &mut it.kind)).collect(),
            &mut old_ids,
        );
        let mut new_ids = BTreeMap::new();
        let repeated: Vec<i32> = (old_ids.into_iter().zip(1..))
            .filter_map(|(old, new)| new_ids.insert(old, new).map(|_| old))
            .collect();
        for old in repeated {
            new_ids.remove(&old);
        }
        self.schema_id = 0;
        self.identifier_field_ids.iter_mut().try_for_each(|id| translate(id, &new_ids))?;
        Ok(new_ids)
    }
}

/// Replaces a reference to a field by the ID that [`Schema::renumber`] has given it.
pub(super) fn translate(id: &mut i32, new_ids: &BTreeMap<i32, i32>) -> Result<(), String> {
    *id = *new_ids
        .get(id)
        .ok_or_else(|| format!("the schema has no single field with the ID {id}"))?;
    Ok(())
}

/// The JSON parser has bounded the depth.
fn renumber(mut siblings: Vec<(&mut i32, &mut Type)>, old_ids: &mut Vec<i32>) {
    for (id, _) in &mut siblings {
        old_ids.push(**id);
        **id = i32::try_from(old_ids.len()).unwrap_or(i32::MAX);
    }
    for (_, kind) in siblings {
        let children = match kind {
            Type::Primitive(_) => continue,
            Type::Struct { fields } => {
                fields.iter_mut().map(|it| (&mut it.id, &mut it.kind)).collect()
            }
            Type::List { element_id, element, .. } => vec![(element_id, &mut **element)],
            Type::Map { key_id, key, value_id, value, .. } => {
                vec![(key_id, &mut **key), (value_id, &mut **value)]
            }
        };
        renumber(children, old_ids);
    }
}

impl<'a> Visit<'a> {
    fn children(&self) -> Vec<Self> {
        let child = |id: i32, name: &str, kind: &'a Type, is_required: bool| Visit {
            id,
            kind,
            path: format!("{}.{name}", self.path),
            depth: self.depth + 1,
            is_required: self.is_required && is_required,
            is_repeated: self.is_repeated || !matches!(self.kind, Type::Struct { .. }),
        };
        match self.kind {
            Type::Primitive(_) => Vec::new(),
            Type::Struct { fields } => {
                fields.iter().map(|it| child(it.id, &it.name, &it.kind, it.required)).collect()
            }
            Type::List { element_id, element, .. } => {
                vec![child(*element_id, "element", element, false)]
            }
            Type::Map { key_id, key, value_id, value, .. } => {
                vec![child(*key_id, "key", key, false), child(*value_id, "value", value, false)]
            }
        }
    }
}
