//! Adds JSON values to columns: objects to rows, structs and maps, and arrays to lists.
//! Numbers are taken from their text, so a decimal never passes through a float.

use std::borrow::Cow;
use std::sync::Arc;

use datafusion::arrow::datatypes::{DataType, Fields};
use datafusion::execution::memory_pool::MemoryReservation;
use nilas_base::HashSet;
use serde_json::value::RawValue;

use super::{Column, Notation, width};
use crate::error::QueryError;
use crate::ingest::date::DateFormat;
use crate::ingest::defaults::DEFAULT_KEY;
use crate::ingest::json::value::{Entries, Value};
use crate::ingest::names::{Names, fold, twin_name};
use crate::ingest::shown;

/// The values, nulls included, that a batch may still take. Nulls need memory but no text, so the
/// size of a block does not bound them.
pub(crate) struct Budget {
    spent: usize,
    /// The values that need no further memory from the query.
    covered: usize,
    memory: Option<MemoryReservation>,
}

impl Budget {
    const VALUES_MAX: usize = 1 << 24;
    /// A number, in a buffer that has just doubled.
    const VALUE_BYTES: usize = 16;

    /// For rows that are not charged to a query.
    pub(crate) fn full() -> Self {
        Self { spent: 0, covered: Self::VALUES_MAX, memory: None }
    }

    /// A batch of more than `usual_values` is charged to `memory` while it is built.
    pub(crate) fn charged(memory: MemoryReservation, usual_values: usize) -> Self {
        Self { spent: 0, covered: usual_values.min(Self::VALUES_MAX), memory: Some(memory) }
    }

    #[inline]
    pub(crate) fn spend(&mut self, values: usize) -> Result<(), String> {
        self.spent += values;
        if self.spent <= self.covered { Ok(()) } else { self.grow() }
    }

    fn grow(&mut self) -> Result<(), String> {
        let limit = Self::VALUES_MAX;
        let Some(memory) = self.memory.as_ref().filter(|_| self.spent <= limit) else {
            return Err(format!(
                "this row and those near it have over {limit} values and nulls; send fewer at a time"
            ));
        };
        self.covered = limit.min(self.spent + self.spent / 4);
        let charged = memory.try_resize(self.covered * Self::VALUE_BYTES);
        charged.map_err(|error| QueryError::from(error).message)
    }
}

/// Columns that grow together.
pub(crate) struct Record {
    pub columns: Vec<Column>,
    /// See [`width`].
    pub width: usize,
    names: Names,
}

impl Record {
    pub(crate) fn new(fields: &Fields, format: &Option<Arc<DateFormat>>) -> Self {
        let notation = Notation { format: format.clone(), ..Notation::default() };
        let columns = fields.iter().map(|field| Column::new(field.clone(), notation.clone()));
        Self { columns: columns.collect(), width: width(fields), names: Names::new(fields) }
    }

    /// Adds an object. The error has the key's number, from 1, and starts with the column's name.
    pub(crate) fn push(
        &mut self,
        entries: &Entries,
        budget: &mut Budget,
    ) -> Result<(), (usize, String)> {
        let rows = self.columns.first().map_or(0, |column| column.nulls.len());
        for (position, (key, value)) in entries.iter().enumerate() {
            let index = match self.columns.get(position) {
                Some(column) if column.name() == key => position,
                _ => self.names.find(key).map_err(|reason| (position + 1, reason))?,
            };
            let column = &mut self.columns[index];
            let pushed = if column.nulls.len() > rows {
                Err(repeated(key, &entries[..position], column.name()))
            } else {
                column.push_json(value, budget)
            };
            pushed.map_err(|reason| (position + 1, format!("{}: {reason}", shown(key))))?;
        }
        for column in self.columns.iter_mut().filter(|column| column.nulls.len() == rows) {
            column
                .push_default(budget)
                .map_err(|reason| (1, format!("{}: {reason}", shown(column.name()))))?;
        }
        Ok(())
    }
}

/// Why `key` cannot be stored, whose column one of the `earlier` keys of its object has taken.
fn repeated(key: &str, earlier: &[(Cow<str>, &RawValue)], column: &str) -> String {
    let keys = || earlier.iter().map(|(other, _)| other.trim());
    let twins: Vec<&str> = keys().filter(|other| fold(other) == fold(key)).collect();
    let Some(twin) = twins.first().filter(|_| !twins.contains(&key.trim())) else {
        return "the object has this key twice".to_owned();
    };
    let unplaced = if key == column { *twin } else { key };
    format!(
        "the object also has the key {}, which differs only in letter case; add a column or field \
         {} with ALTER TABLE",
        shown(twin),
        shown(&twin_name(unplaced, twins.len() + 1))
    )
}

impl Column {
    /// Adds the value for an object that lacks the column's key.
    fn push_default(&mut self, budget: &mut Budget) -> Result<(), String> {
        let Some(json) = self.field.metadata().get(DEFAULT_KEY).cloned() else {
            return self.push_null();
        };
        // A default takes memory but no text of the file, and is not written in the file's notation.
        budget.spend(json.len() / Budget::VALUE_BYTES)?;
        let notation = std::mem::take(&mut self.notation);
        let pushed = self.push_json_text(&json, budget);
        self.notation = notation;
        pushed
    }

    pub(super) fn push_json_text(&mut self, text: &str, budget: &mut Budget) -> Result<(), String> {
        let value =
            serde_json::from_str(text).map_err(|_| format!("{} is not JSON", shown(text)))?;
        self.push_json(value, budget)
    }

    fn push_json(&mut self, raw: &RawValue, budget: &mut Budget) -> Result<(), String> {
        let text = raw.get();
        let Some(children) = &mut self.children else {
            return match Value::scalar(raw)? {
                Value::Null => self.push_null(),
                Value::String(string) => self.push(&string, budget),
                _ => self.push(text, budget),
            };
        };
        match (self.field.data_type(), Value::parse(raw)?) {
            (_, Value::Null) => return self.push_null(),
            (DataType::Struct(_), Value::Object(entries)) => {
                children.push(&entries, budget).map_err(|(_, reason)| format!("field {reason}"))?;
            }
            (DataType::List(_), Value::Array(elements)) => {
                budget.spend(elements.len() * children.width)?;
                for element in elements {
                    children.columns[0].push_json(element, budget)?;
                }
                self.offsets.push(children.columns[0].nulls.len() as i32);
            }
            (DataType::Map(..), Value::Object(entries)) => {
                budget.spend(entries.len() * children.width)?;
                let mut keys = HashSet::default();
                for (key, value) in &entries {
                    if !keys.insert(key) {
                        return Err(format!("the object has the key {} twice", shown(key)));
                    }
                    children.columns[0].push(key, budget)?;
                    children.columns[1].push_json(value, budget)?;
                }
                self.offsets.push(children.columns[0].nulls.len() as i32);
            }
            (DataType::List(_), _) => return Err(format!("{} is not an array", shown(text))),
            _ => return Err(format!("{} is not an object", shown(text))),
        }
        self.nulls.append_non_null();
        Ok(())
    }
}
