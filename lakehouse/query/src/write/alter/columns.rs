//! Edits a table's columns and the members of its structs, within the schema evolution that the Iceberg
//! specification allows. Whether the rest of the table can do without a column is decided in `guards`.

use std::sync::Arc;

use datafusion::common::ScalarValue;
use datafusion::sql::sqlparser::ast::Ident;
use iceberg::spec::{Literal, NestedField, NestedFieldRef, PrimitiveType, Type};

use crate::error::{ErrorKind, QueryError, Result};
use crate::scan::children;
use crate::write::default_literal;
use crate::write::fields::{self, Found, with_children};

/// One change of the field at a path.
pub(crate) enum ColumnChange {
    /// Adds a field to the struct at `parent`, or to the table if that is empty.
    Add { parent: Vec<Ident>, field: NestedField, position: Position, if_not_exists: bool },
    /// Drops it.
    Drop { path: Vec<Ident>, if_exists: bool },
    /// Gives it another name.
    Rename { path: Vec<Ident>, name: String, if_exists: bool },
    /// Gives it a type that holds all its values.
    Widen(Vec<Ident>, Type),
    /// Allows nulls.
    DropNotNull(Vec<Ident>),
    /// Sets the value of new rows that have none, or with null removes it.
    SetDefault(Vec<Ident>, ScalarValue),
    /// Sets its comment.
    Comment(Vec<Ident>, String),
    /// Moves it among its siblings.
    Move(Vec<Ident>, Position),
}

/// Where a field goes among its siblings.
pub(crate) enum Position {
    First,
    After(Ident),
    Last,
}

/// A table's columns while they are edited.
pub(crate) struct Columns {
    pub fields: Vec<NestedFieldRef>,
    pub last_id: i32,
    /// The fields that were added or renamed, with their names.
    pub named: Vec<(i32, String)>,
}

impl Columns {
    /// Applies one change.
    pub(crate) fn apply(&mut self, change: &ColumnChange) -> Result<()> {
        match change {
            ColumnChange::Add { parent, field, position, if_not_exists } => {
                match self.add(parent, field, position) {
                    Err(error) if error.kind == ErrorKind::Conflict && *if_not_exists => Ok(()),
                    outcome => outcome,
                }
            }
            ColumnChange::Drop { path, if_exists: true }
            | ColumnChange::Rename { path, if_exists: true, .. }
                if fields::find(&self.fields, path).is_err() =>
            {
                Ok(())
            }
            ColumnChange::Drop { path, .. } => self.remove(path),
            ColumnChange::Rename { path, name, .. } => self.rename(path, name),
            ColumnChange::Widen(path, wanted) => {
                let found = self.find(path)?;
                let field =
                    widened(&found.field, wanted)?.ok_or_else(|| no_promotion(&found, wanted))?;
                self.put(&found, field)
            }
            ColumnChange::DropNotNull(path) => {
                let found = self.find(path)?;
                self.put(
                    &found,
                    NestedField { required: false, ..NestedField::clone(&found.field) },
                )
            }
            ColumnChange::SetDefault(path, value) => {
                let found = self.member(path)?;
                let write_default = default_literal(value, &found.field)?;
                let field = NestedField { write_default, ..NestedField::clone(&found.field) };
                check_default(&field, &found.parents)?;
                self.put(&found, field)
            }
            ColumnChange::Comment(path, text) => {
                let (found, doc) =
                    (self.member(path)?, Some(text.clone()).filter(|it| !it.is_empty()));
                self.put(&found, NestedField { doc, ..NestedField::clone(&found.field) })
            }
            ColumnChange::Move(path, position) => {
                let found = self.member(path)?;
                let siblings = self.siblings(&found);
                self.insert(&found.parents, siblings, found.field.clone(), position)
            }
        }
    }

    fn add(&mut self, parent: &[Ident], field: &NestedField, position: &Position) -> Result<()> {
        let mut parents = Vec::new();
        if !parent.is_empty() {
            let found = self.find(parent)?;
            if !found.field.field_type.is_struct() {
                return Err(ErrorKind::InvalidInput.error(format!(
                    "\"{}\" is not a struct; within a list or map, add to its element or value",
                    found.full_name()
                )));
            }
            parents = [found.parents, vec![found.field]].concat();
        }
        let siblings = self.level(&parents);
        check_unused(&siblings, &field.name)?;
        check_default(field, &parents)?;
        if field.required && field.write_default.is_none() {
            return Err(ErrorKind::Unsupported.error(
                "a new column cannot be NOT NULL without a DEFAULT, because existing rows have no value for it",
            ));
        }
        let initial_default = field.write_default.clone();
        let new = [Arc::new(NestedField { initial_default, ..field.clone() })];
        fields::check(&new, parents.len())?;
        let field = fields::number_anew(&new, &mut self.last_id).remove(0);
        self.named.push((field.id, field.name.clone()));
        self.insert(&parents, siblings, field, position)
    }

    fn remove(&mut self, path: &[Ident]) -> Result<()> {
        let found = self.member(path)?;
        let siblings = self.siblings(&found);
        if siblings.is_empty() {
            return Err(ErrorKind::InvalidInput.error(format!(
                "\"{}\" cannot be dropped: a table or struct needs at least one column",
                found.full_name()
            )));
        }
        self.set_level(&found.parents, siblings)
    }

    fn rename(&mut self, path: &[Ident], name: &str) -> Result<()> {
        let found = self.member(path)?;
        fields::check_name(name, found.parents.len())?;
        check_unused(&self.siblings(&found), name)?;
        self.named.push((found.field.id, name.to_owned()));
        self.put(&found, NestedField { name: name.to_owned(), ..NestedField::clone(&found.field) })
    }

    /// A field outside the keys of maps. Changing a key could make two keys equal.
    fn find(&self, path: &[Ident]) -> Result<Found> {
        let found = fields::find(&self.fields, path)?;
        let inner = found.parents.iter().skip(1).chain([&found.field]);
        let is_key = |(parent, field): (&NestedFieldRef, &NestedFieldRef)| matches!(&*parent.field_type, Type::Map(map) if map.key_field.id == field.id);
        if found.parents.iter().zip(inner).any(is_key) {
            return Err(ErrorKind::InvalidInput.error("the key of a map cannot be changed"));
        }
        Ok(found)
    }

    /// A column, or a member of a struct.
    fn member(&self, path: &[Ident]) -> Result<Found> {
        let found = self.find(path)?;
        if found.parents.last().is_some_and(|parent| !parent.field_type.is_struct()) {
            return Err(ErrorKind::InvalidInput.error(format!(
                "\"{}\" is part of a list or map; only its type and NOT NULL can be changed",
                found.full_name()
            )));
        }
        Ok(found)
    }

    fn level(&self, parents: &[NestedFieldRef]) -> Vec<NestedFieldRef> {
        parents.last().map_or_else(|| self.fields.clone(), |parent| children(&parent.field_type))
    }

    fn siblings(&self, found: &Found) -> Vec<NestedFieldRef> {
        let mut level = self.level(&found.parents);
        level.retain(|field| field.id != found.field.id);
        level
    }

    fn insert(
        &mut self,
        parents: &[NestedFieldRef],
        mut siblings: Vec<NestedFieldRef>,
        field: NestedFieldRef,
        position: &Position,
    ) -> Result<()> {
        let index = match position {
            Position::First => 0,
            Position::Last => siblings.len(),
            Position::After(name) => {
                let before = fields::find(&siblings, std::slice::from_ref(name))?.field;
                siblings.iter().take_while(|other| other.id != before.id).count() + 1
            }
        };
        siblings.insert(index, field);
        self.set_level(parents, siblings)
    }

    fn put(&mut self, found: &Found, field: NestedField) -> Result<()> {
        self.set_level(&found.parents, replaced(self.level(&found.parents), field))
    }

    /// Replaces the children of the last parent, and then each parent within the one before.
    fn set_level(
        &mut self,
        parents: &[NestedFieldRef],
        mut level: Vec<NestedFieldRef>,
    ) -> Result<()> {
        for (depth, parent) in parents.iter().enumerate().rev() {
            let parent = retyped(parent, with_children(&parent.field_type, level))?;
            level = replaced(self.level(&parents[..depth]), parent);
        }
        self.fields = level;
        Ok(())
    }
}

fn replaced(mut level: Vec<NestedFieldRef>, new: NestedField) -> Vec<NestedFieldRef> {
    if let Some(field) = level.iter_mut().find(|field| field.id == new.id) {
        *field = Arc::new(new);
    }
    level
}

fn check_default(field: &NestedField, parents: &[NestedFieldRef]) -> Result<()> {
    if field.write_default.is_some() && !parents.is_empty() {
        return Err(ErrorKind::Unsupported.error("a member of a struct cannot have a DEFAULT"));
    }
    Ok(())
}

fn check_unused(siblings: &[NestedFieldRef], name: &str) -> Result<()> {
    match siblings.iter().find(|field| field.name.to_lowercase() == name.to_lowercase()) {
        Some(field) => {
            Err(ErrorKind::Conflict.error(format!("the column \"{}\" already exists", field.name)))
        }
        None => Ok(()),
    }
}

/// A field with another type. Its defaults pass through JSON, which has no widths and keys members by ID.
fn retyped(field: &NestedField, field_type: Type) -> Result<NestedField> {
    let convert = |default: &Option<Literal>| match default.clone() {
        Some(value) => Literal::try_from_json(value.try_into_json(&field.field_type)?, &field_type),
        None => Ok(None),
    };
    let (initial_default, write_default) =
        (convert(&field.initial_default)?, convert(&field.write_default)?);
    Ok(NestedField {
        initial_default,
        write_default,
        field_type: field_type.into(),
        ..field.clone()
    })
}

/// The field with a wider type of the same shape, or none if `wanted` is no such type.
fn widened(field: &NestedField, wanted: &Type) -> Result<Option<NestedField>> {
    let (old, new) = (children(&field.field_type), children(wanted));
    if !can_become(&field.field_type, wanted) || old.len() != new.len() {
        return Ok(None);
    }
    let mut inner = Vec::new();
    for (old, new) in old.iter().zip(&new) {
        let is_same = old.name.to_lowercase() == new.name.to_lowercase();
        match widened(old, &new.field_type)? {
            Some(child) if is_same && (old.required || !new.required) => {
                inner.push(Arc::new(child))
            }
            _ => return Ok(None),
        }
    }
    if matches!(wanted, Type::Map(_)) && inner.first() != old.first() {
        return Ok(None);
    }
    retyped(field, with_children(wanted, inner)).map(Some)
}

/// Whether every engine reads a stored type as the other. The children of nested types are not compared.
pub(crate) fn can_become(stored: &Type, wanted: &Type) -> bool {
    use PrimitiveType::{Decimal, Double, Float, Int, Long};
    match (stored, wanted) {
        (Type::Primitive(stored), Type::Primitive(wanted)) => match (stored, wanted) {
            (Int, Long) | (Float, Double) => true,
            (Decimal { precision, scale }, Decimal { precision: wider, scale: same }) => {
                precision <= wider && scale == same
            }
            _ => stored == wanted,
        },
        _ => std::mem::discriminant(stored) == std::mem::discriminant(wanted),
    }
}

fn no_promotion(found: &Found, wanted: &Type) -> QueryError {
    ErrorKind::InvalidInput.error(format!(
        "the type of \"{}\" cannot be changed from {} to {wanted}: only INT to BIGINT, REAL to \
         DOUBLE and more digits before the point of a DECIMAL leave the files readable; use CREATE \
         OR REPLACE TABLE with a query that casts the column",
        found.full_name(),
        found.field.field_type
    ))
}
