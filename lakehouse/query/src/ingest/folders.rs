//! Columns whose values are in the names of folders, as in `day=2026-01-31/part-0.parquet`.
//! Spark and Hive leave such a column out of the files, so ignoring the folders would lose it.

use std::sync::Arc;

use datafusion::arrow::datatypes::{DataType, Field, FieldRef, Fields};
use datafusion::common::ScalarValue;
use nilas_net::percent::{self, Plus};

use super::column::{self, Budget, Column, Notation, built_field};
use super::input::Input;
use super::names::{Names, fold};
use super::number::Mark;
use super::options::Format;
use super::profile::Profile;
use super::source::{Goal, Part};
use super::{invalid, shown};
use crate::error::Result;

/// The value with which Hive and Spark name the folder of nulls.
const NULL: &str = "__HIVE_DEFAULT_PARTITION__";

/// The names and values in the folders of one file, outermost first.
pub(crate) struct Values(Vec<(String, Option<String>)>);

impl Values {
    pub(crate) fn of(input: &Input) -> Self {
        let key = input.object.as_ref().map_or("", |object| object.meta.location.as_ref());
        let folders = key.rsplit_once('/').map_or("", |(folders, _)| folders);
        let pairs = folders.split('/').filter_map(|folder| folder.split_once('='));
        let pairs = pairs.filter(|(name, _)| !name.trim().is_empty()).map(|(name, value)| {
            (unescaped(name), (value != NULL && !value.is_empty()).then(|| unescaped(value)))
        });
        Self(pairs.collect())
    }

    /// The value of the innermost folder that is named after the column, if there is one.
    pub(crate) fn get(&self, field: &FieldRef) -> Result<Option<ScalarValue>> {
        let is_named = |(name, _): &&(String, _)| fold(name) == fold(field.name());
        let Some((name, text)) = self.0.iter().rfind(is_named) else { return Ok(None) };
        let mut column = Column::new(field.clone(), Notation::default());
        let pushed = match text {
            Some(text) => column.push(text, &mut Budget::full()),
            None => column.push_null(),
        };
        pushed.map_err(|reason| invalid(format!("the folder for {}: {reason}", shown(name))))?;
        Ok(Some(ScalarValue::try_from_array(column::batch(vec![column], 1)?.column(0), 0)?))
    }
}

fn unescaped(text: &str) -> String {
    let mut bytes = Vec::new();
    let decoded = percent::decode(text.as_bytes(), Plus::Literal, &mut bytes).ok();
    decoded.and_then(|()| String::from_utf8(bytes).ok()).unwrap_or_else(|| text.to_owned())
}

/// The columns that folders name and that no file has.
pub(crate) fn columns(
    parts: &[Part],
    in_files: &Fields,
    goal: &Goal,
    notes: &mut Vec<String>,
) -> Vec<FieldRef> {
    let mut found: Vec<(String, Profile)> = Vec::new();
    for (name, value) in parts.iter().flat_map(|part| Values::of(&part.input).0) {
        let known = found.iter().position(|(known, _)| fold(known) == fold(&name));
        let index = known.unwrap_or_else(|| {
            found.push((name, Profile::default()));
            found.len() - 1
        });
        if let Some(value) = value {
            found[index].1.add(&value, 1, None);
        }
    }
    let in_files = Names::new(in_files);
    found.retain(|(name, _)| in_files.get(name).is_none());
    let Some(table) = goal.table() else {
        return found.iter().map(|(name, profile)| new_field(name, profile)).collect();
    };
    let (names, mut fields) = (Names::new(table.fields()), Vec::new());
    for (name, _) in &found {
        match names.get(name) {
            Some(index) => fields.push(built_field(table.field(index))),
            None => notes.push(format!(
                "the table has no column {}, so the values in the names of those folders were not \
                 loaded",
                shown(name)
            )),
        }
    }
    fields
}

/// Only types whose values have one spelling are inferred.
fn new_field(name: &str, profile: &Profile) -> FieldRef {
    let is_plain = profile.needs_mark.iter().chain(&profile.either_mark).all(Option::is_none)
        && profile.order() == Ok(None);
    let data_type = match profile.infer(name, Mark::Point, Format::Csv, &mut Vec::new()) {
        exact @ (DataType::Int64 | DataType::Date32 | DataType::Boolean) if is_plain => exact,
        _ => DataType::Utf8,
    };
    Arc::new(Field::new(name, data_type, true))
}
