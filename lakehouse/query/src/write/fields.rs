//! Iceberg's fields as a tree: finding one by its path, numbering new ones, and checking their names.
//! A list has the child `element`, and a map the children `key` and `value`.

use std::sync::Arc;

use datafusion::sql::sqlparser::ast::Ident;
use iceberg::spec::{ListType, MapType, NestedField, NestedFieldRef, StructType, Type};
use nilas_base::HashSet;

use crate::error::{ErrorKind, QueryError, Result};
use crate::scan::{FILE_COLUMN, POSITION_COLUMN, children};

/// Levels of a column. A struct takes three levels of JSON, and parsers of table metadata stop at about 128.
pub(crate) const DEPTH_MAX: usize = 32;

/// A field, and the fields that contain it, outermost first.
pub(crate) struct Found {
    pub field: NestedFieldRef,
    pub parents: Vec<NestedFieldRef>,
}

impl Found {
    /// The names from the column down, with dots between them.
    pub(crate) fn full_name(&self) -> String {
        let names = self.parents.iter().chain([&self.field]).map(|field| field.name.as_str());
        names.collect::<Vec<_>>().join(".")
    }
}

/// A type of the same kind with other [`children`].
pub(crate) fn with_children(field_type: &Type, children: Vec<NestedFieldRef>) -> Type {
    match (field_type, children.as_slice()) {
        (Type::Struct(_), _) => Type::Struct(StructType::new(children)),
        (Type::List(_), [element]) => Type::List(ListType::new(element.clone())),
        (Type::Map(_), [key, value]) => Type::Map(MapType::new(key.clone(), value.clone())),
        (other, _) => other.clone(),
    }
}

/// The field that a name refers to. Letter case only decides between fields that differ in nothing else.
pub(crate) fn named<'a>(fields: &'a [NestedFieldRef], name: &Ident) -> Option<&'a NestedFieldRef> {
    let lower = name.value.to_lowercase();
    let alike: Vec<_> = fields.iter().filter(|field| field.name.to_lowercase() == lower).collect();
    let exact = if name.quote_style.is_some() { &name.value } else { &lower };
    alike.iter().find(|field| alike.len() == 1 || field.name == *exact).copied()
}

/// The field at the end of a path, which is not empty.
pub(crate) fn find(columns: &[NestedFieldRef], path: &[Ident]) -> Result<Found> {
    let (mut level, mut chain) = (columns.to_vec(), Vec::new());
    for name in path {
        let field = named(&level, name).ok_or_else(|| missing(&level, chain.last(), name))?.clone();
        level = children(&field.field_type);
        chain.push(field);
    }
    let field = chain.pop().ok_or_else(|| ErrorKind::Internal.error("a column path is empty"))?;
    Ok(Found { field, parents: chain })
}

fn missing(level: &[NestedFieldRef], parent: Option<&NestedFieldRef>, name: &Ident) -> QueryError {
    let names = level.iter().map(|field| field.name.as_str()).collect::<Vec<_>>().join(", ");
    let message = match parent {
        None => format!("there is no column {name}; the columns are {names}"),
        Some(parent) if level.is_empty() => format!("\"{}\" has no members", parent.name),
        Some(parent) => format!("\"{}\" has no member {name}; it has {names}", parent.name),
    };
    match (ErrorKind::InvalidSql.error(message), name.span.start) {
        (error, start) if start.line > 0 => error.at(start.line, start.column),
        (error, _) => error,
    }
}

/// Gives each field the ID of the earlier field that it continues, or else one after `last_id`.
/// Fields are numbered before their children, as catalogs do when they assign IDs themselves.
pub(crate) fn number(
    fields: &[NestedFieldRef],
    earlier: &[NestedFieldRef],
    continues: &dyn Fn(&NestedField, &NestedField) -> bool,
    last_id: &mut i32,
) -> Vec<NestedFieldRef> {
    let mut level = Vec::new();
    for field in fields {
        let old = earlier.iter().find(|old| old.name == field.name && continues(old, field));
        *last_id += i32::from(old.is_none());
        level.push((field, old, old.map_or(*last_id, |old| old.id)));
    }
    let mut numbered = Vec::new();
    for (field, old, id) in level {
        let earlier = old.map(|old| children(&old.field_type)).unwrap_or_default();
        let inner = number(&children(&field.field_type), &earlier, continues, last_id);
        let field_type = Box::new(with_children(&field.field_type, inner));
        numbered.push(Arc::new(NestedField { id, field_type, ..NestedField::clone(field) }));
    }
    numbered
}

/// Gives each field an ID after `last_id`.
pub(crate) fn number_anew(fields: &[NestedFieldRef], last_id: &mut i32) -> Vec<NestedFieldRef> {
    number(fields, &[], &|_, _| false, last_id)
}

/// Checks new fields that lie within `depth` others, and all that they contain.
pub(crate) fn check(fields: &[NestedFieldRef], depth: usize) -> Result<()> {
    let mut names = HashSet::default();
    for field in fields {
        if depth == DEPTH_MAX {
            return Err(too_deep());
        }
        check_name(&field.name, depth)?;
        // Most engines ignore letter case, and cannot open a table whose names differ only in it.
        if !names.insert(field.name.to_lowercase()) {
            let message = format!("two columns are named {}; rename one", field.name);
            return Err(ErrorKind::InvalidSql.error(message));
        }
        check(&children(&field.field_type), depth + 1)?;
    }
    Ok(())
}

/// Checks a new name for a field that lies within `depth` others.
pub(crate) fn check_name(name: &str, depth: usize) -> Result<()> {
    if name.is_empty() {
        return Err(ErrorKind::InvalidInput.error("a column name cannot be empty"));
    }
    if depth == 0 && [FILE_COLUMN, POSITION_COLUMN].contains(&name) {
        let message = format!("the column name \"{name}\" is reserved; choose another");
        return Err(ErrorKind::InvalidInput.error(message));
    }
    Ok(())
}

/// The error for a column beyond [`DEPTH_MAX`].
pub(crate) fn too_deep() -> QueryError {
    let message = format!("a column may be nested at most {DEPTH_MAX} levels deep");
    ErrorKind::InvalidInput.error(message)
}
