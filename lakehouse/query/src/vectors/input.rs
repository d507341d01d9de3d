//! The fields of a request, within the limits of AWS's service model.
//! An operation takes the fields that it knows, and any other is refused by name.

use std::collections::BTreeMap;
use std::fmt;
use std::ops::RangeInclusive;

use nilas_base::HashSet;
use serde::Deserialize;
use serde::de::{self, Deserializer, Visitor};
use serde_json::value::RawValue;

use super::{invalid, unsupported};
use crate::error::{QueryError, Result};
use crate::ingest::not_finite;

const KEY_CHARACTERS_MAX: usize = 1024;
/// How much of a request an error quotes before a value.
const CONTEXT_BYTES: usize = 100;

/// A JSON object whose values are parsed when they are taken.
pub(crate) struct Input<'a>(BTreeMap<String, &'a RawValue>);

impl<'a> Input<'a> {
    pub(crate) fn parse(json: &'a [u8]) -> Result<Self> {
        let json = if json.is_empty() { b"{}" } else { json };
        let fields = serde_json::from_slice(json);
        fields.map(Self).map_err(|error| not_json(json, &error))
    }

    pub(crate) fn optional<T: Deserialize<'a>>(&mut self, name: &str) -> Result<Option<T>> {
        let Some(value) = self.0.remove(name) else { return Ok(None) };
        serde_json::from_str(value.get())
            .map_err(|error| invalid(format!("{name} is not valid: {error}")))
    }

    pub(crate) fn required<T: Deserialize<'a>>(&mut self, name: &str) -> Result<T> {
        self.optional(name)?.ok_or_else(|| invalid(format!("{name} is required")))
    }

    pub(crate) fn flag(&mut self, name: &str) -> Result<bool> {
        self.optional(name).map(Option::unwrap_or_default)
    }

    pub(crate) fn number(
        &mut self,
        name: &str,
        range: RangeInclusive<usize>,
    ) -> Result<Option<usize>> {
        self.optional(name)?.map(|number| within(name, number, range)).transpose()
    }

    /// The field `keys`, without repeats.
    pub(crate) fn keys(&mut self, count_max: usize) -> Result<Vec<String>> {
        let mut keys: Vec<String> = self.required("keys")?;
        within("the number of keys", keys.len(), 1..=count_max)?;
        let mut seen = HashSet::default();
        keys.retain(|key| seen.insert(key.clone()));
        check_keys(keys.iter().map(String::as_str), count_max)?;
        Ok(keys)
    }

    /// The values of a vector, as in `{"float32": [1, 2]}`.
    pub(crate) fn vector(&mut self, name: &str) -> Result<Vec<f32>> {
        let Data { float32 } = self.required(name)?;
        Ok(float32.into_iter().map(|Component(value)| value).collect())
    }

    /// Fails if a field is left that asks for anything.
    pub(crate) fn finish(self) -> Result<()> {
        let mut left =
            self.0.iter().filter(|(_, value)| !matches!(value.get(), "null" | "{}" | "[]"));
        left.next().map_or(Ok(()), |(name, _)| Err(unsupported(name)))
    }
}

/// Python writes NaN and the infinities as bare words, for example for a gap in a pandas column.
fn not_json(json: &[u8], error: &serde_json::Error) -> QueryError {
    let Some(word) = not_finite(json, error) else {
        return invalid(format!("a JSON object was expected: {error}"));
    };
    let line = json.split(|byte| *byte == b'\n').nth(error.line() - 1).unwrap_or_default();
    let end = error.column().saturating_sub(1);
    let before = String::from_utf8_lossy(&line[end.saturating_sub(CONTEXT_BYTES)..end]);
    invalid(format!(
        "JSON has no value {word}, but the request has one at `{before}{word}`; send null or leave \
         the field out"
    ))
}

pub(crate) fn within(name: &str, number: usize, range: RangeInclusive<usize>) -> Result<usize> {
    if range.contains(&number) {
        return Ok(number);
    }
    let (least, most) = range.into_inner();
    Err(invalid(format!("{name} must be from {least} to {most}, but is {number}")))
}

/// Checks the number and the lengths of a request's keys, and that they differ.
pub(crate) fn check_keys<'a>(
    keys: impl ExactSizeIterator<Item = &'a str>,
    count_max: usize,
) -> Result<()> {
    within("the number of keys", keys.len(), 1..=count_max)?;
    let mut seen = HashSet::default();
    for key in keys {
        within("the length of a key", key.chars().count(), 1..=KEY_CHARACTERS_MAX)?;
        if !seen.insert(key) {
            return Err(invalid(format!(
                "the key {key:?} occurs twice in the request; remove one"
            )));
        }
    }
    Ok(())
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Data {
    float32: Vec<Component>,
}

/// AWS's clients send NaN and the infinities as strings. They are read so that the error can name the reason.
struct Component(f32);

impl<'de> Deserialize<'de> for Component {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_any(ComponentVisitor).map(Self)
    }
}

struct ComponentVisitor;

impl Visitor<'_> for ComponentVisitor {
    type Value = f32;

    fn expecting(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("a number")
    }

    fn visit_f64<E>(self, value: f64) -> Result<f32, E> {
        Ok(value as f32)
    }

    fn visit_i64<E>(self, value: i64) -> Result<f32, E> {
        Ok(value as f32)
    }

    fn visit_u64<E>(self, value: u64) -> Result<f32, E> {
        Ok(value as f32)
    }

    fn visit_str<E: de::Error>(self, text: &str) -> Result<f32, E> {
        match text {
            "NaN" => Ok(f32::NAN),
            "Infinity" => Ok(f32::INFINITY),
            "-Infinity" => Ok(f32::NEG_INFINITY),
            _ => Err(E::invalid_type(de::Unexpected::Other("a string"), &self)),
        }
    }
}
