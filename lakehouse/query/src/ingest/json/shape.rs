//! The keys and types that occur in JSON files, at every depth.
//! Objects become structs and arrays lists. A key whose values have no common type keeps their JSON text.

use std::sync::Arc;

use datafusion::arrow::datatypes::{DataType, Field, Fields};
use nilas_base::{HashMap, HashSet};
use serde_json::value::RawValue;

use super::value::{Entries, Value};
use crate::ingest::date::DateFormat;
use crate::ingest::names::{fold, twin_name};
use crate::ingest::number::Mark;
use crate::ingest::options::Format;
use crate::ingest::profile::Profile;
use crate::ingest::{COLUMNS_MAX, shown};

/// Levels of objects and arrays in a new table.
const DEPTH_MAX: usize = 16;

/// The state of a walk through one block.
pub(crate) struct Walk<'a> {
    pub line: u64,
    pub date_format: Option<&'a DateFormat>,
    /// False if only the keys of each row are wanted.
    pub infers_types: bool,
    /// Keys found so far, at all depths.
    pub keys: usize,
}

/// The keys of some objects, in the order of their first occurrence.
#[derive(Default)]
pub(crate) struct Keys {
    pub keys: Vec<Key>,
    indexes: HashMap<String, usize>,
    /// The folded names. They are fewer than the keys if some differ only in letter case.
    folded: HashSet<String>,
    /// Those of which one object has several spellings.
    twins: HashSet<String>,
}

pub(crate) struct Key {
    pub name: String,
    /// Where it first occurs.
    pub line: u64,
    shape: Shape,
}

/// Everything that one key has held.
#[derive(Default)]
struct Shape {
    scalars: Profile,
    object: Option<Keys>,
    element: Option<Box<Shape>>,
}

impl Keys {
    pub(crate) fn add(
        &mut self,
        entries: &Entries,
        walk: &mut Walk,
        depth: usize,
    ) -> Result<(), String> {
        for (position, (name, value)) in entries.iter().enumerate() {
            let index = match self.keys.get(position) {
                Some(key) if key.name == *name => position,
                _ => self.index(name, walk)?,
            };
            if walk.infers_types {
                self.keys[index].shape.add(value, walk, depth)?;
            }
        }
        if walk.infers_types && self.folded.len() < self.keys.len() {
            let mut seen = HashSet::default();
            let folded = entries.iter().map(|(name, _)| fold(name));
            self.twins.extend(folded.filter(|name| !seen.insert(name.clone())));
        }
        Ok(())
    }

    fn index(&mut self, name: &str, walk: &mut Walk) -> Result<usize, String> {
        let next = self.keys.len();
        let identity = if walk.infers_types { name.trim() } else { name }.to_owned();
        if walk.infers_types && identity.is_empty() {
            return Err("a key is empty, and a column needs a name".to_owned());
        }
        let index = *self.indexes.entry(identity).or_insert(next);
        if index == next {
            walk.keys += 1;
            if walk.keys > COLUMNS_MAX {
                return Err(format!(
                    "the file has more than {COLUMNS_MAX} different keys; create the table first, \
                     with a map or text column for objects whose keys vary"
                ));
            }
            self.folded.insert(fold(name));
            self.keys.push(Key { name: name.to_owned(), line: walk.line, shape: Shape::default() });
        }
        Ok(index)
    }

    /// Adds the keys of a later block.
    pub(crate) fn merge(&mut self, later: Self, walk: &mut Walk) -> Result<(), String> {
        self.twins.extend(later.twins);
        for key in later.keys {
            walk.line = key.line;
            let index = self.index(&key.name, walk)?;
            self.keys[index].shape.merge(key.shape, walk)?;
        }
        Ok(())
    }

    /// The columns of a new table, or the fields of the struct at `path`.
    /// Other engines cannot tell columns apart by letter case. So keys that differ only in it share a column,
    /// unless they meet in one object; then all but the first are renamed.
    pub(crate) fn infer(self, path: &str, notes: &mut Vec<String>) -> Fields {
        let mut columns: Vec<(String, Shape)> = Vec::new();
        let mut indexes: HashMap<String, usize> = HashMap::default();
        let mut spellings: HashMap<String, usize> = HashMap::default();
        for key in self.keys {
            let mut name = key.name.trim().to_owned();
            let number = spellings.entry(fold(&name)).or_default();
            *number += 1;
            if *number > 1 && self.twins.contains(&fold(&name)) {
                let written = shown(&format!("{path}{name}"));
                name = twin_name(&name, *number);
                notes.push(format!(
                    "the key {written} differs from another only in letter case, and is read as {}",
                    shown(&name)
                ));
            }
            let index = *indexes.entry(fold(&name)).or_insert(columns.len());
            if index == columns.len() {
                columns.push((name, key.shape));
                continue;
            }
            let mut walk = Walk { line: key.line, date_format: None, infers_types: true, keys: 0 };
            columns[index].1.merge(key.shape, &mut walk).expect("the survey accepted these keys");
        }
        let field = |(name, shape): (String, Shape)| {
            let data_type = shape.infer(&format!("{path}{name}"), notes);
            Field::new(name, data_type, true)
        };
        columns.into_iter().map(field).collect()
    }
}

impl Shape {
    fn add(&mut self, raw: &RawValue, walk: &mut Walk, depth: usize) -> Result<(), String> {
        if depth > DEPTH_MAX {
            return Err(format!(
                "values are nested more than {DEPTH_MAX} deep; create the table first, with a text \
                 column for them"
            ));
        }
        match Value::parse(raw)? {
            Value::Null => {}
            Value::Literal => self.scalars.add(raw.get(), walk.line, None),
            Value::String(text) => self.scalars.add_string(&text, walk.line, walk.date_format),
            Value::Object(entries) => {
                self.object.get_or_insert_default().add(&entries, walk, depth + 1)?;
            }
            Value::Array(elements) => {
                let shape = self.element.get_or_insert_default();
                elements.iter().try_for_each(|element| shape.add(element, walk, depth + 1))?;
            }
        }
        Ok(())
    }

    fn merge(&mut self, later: Self, walk: &mut Walk) -> Result<(), String> {
        self.scalars.merge(later.scalars);
        if let Some(keys) = later.object {
            self.object.get_or_insert_default().merge(keys, walk)?;
        }
        match later.element {
            Some(element) => self.element.get_or_insert_default().merge(*element, walk),
            None => Ok(()),
        }
    }

    fn infer(self, path: &str, notes: &mut Vec<String>) -> DataType {
        match (self.object, self.element) {
            (None, None) => self.scalars.infer(path, Mark::Point, Format::Jsonl, notes),
            (Some(object), None) if self.scalars.is_empty() && !object.keys.is_empty() => {
                DataType::Struct(object.infer(&format!("{path}."), notes))
            }
            (None, Some(element)) if self.scalars.is_empty() => {
                DataType::List(Arc::new(Field::new_list_field(element.infer(path, notes), true)))
            }
            _ => {
                let reason = "its objects are empty, or it mixes objects, arrays and other values";
                notes.push(format!("column {} holds JSON text: {reason}", shown(path)));
                DataType::Utf8
            }
        }
    }
}
