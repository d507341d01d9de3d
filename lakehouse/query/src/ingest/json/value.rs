//! One level of a JSON value. Its parts stay text until the column that takes them is known.
//! Unlike `serde_json::Value`, this keeps every digit of a number and both values of a repeated key.

use std::borrow::Cow;
use std::fmt;

use serde::Deserialize;
use serde::de::{Deserializer, MapAccess, Visitor};
use serde_json::value::RawValue;

use crate::ingest::shown;

/// An object's keys and values, in the order written.
pub(crate) type Entries<'a> = Vec<(Cow<'a, str>, &'a RawValue)>;

pub(crate) enum Value<'a> {
    Null,
    String(Cow<'a, str>),
    Object(Entries<'a>),
    Array(Vec<&'a RawValue>),
    /// A number or a boolean, or anything that [`Value::scalar`] does not open.
    Literal,
}

impl<'a> Value<'a> {
    pub(crate) fn parse(raw: &'a RawValue) -> Result<Self, String> {
        let text = raw.get();
        let opened = match text.as_bytes().first() {
            Some(b'{') => object(text).map(Self::Object),
            Some(b'[') => serde_json::from_str(text).map(Self::Array),
            _ => return Self::scalar(raw),
        };
        opened.map_err(|error| format!("{} is not valid JSON: {}", shown(text), reason(&error)))
    }

    #[inline]
    pub(crate) fn scalar(raw: &'a RawValue) -> Result<Self, String> {
        let text = raw.get();
        match text.strip_prefix('"').and_then(|rest| rest.strip_suffix('"')) {
            Some(inner) if !inner.contains('\\') => Ok(Self::String(inner.into())),
            Some(_) => serde_json::from_str(text).map(Self::String).map_err(|error| {
                format!("{} is not valid Unicode: {}", shown(text), reason(&error))
            }),
            None if text == "null" => Ok(Self::Null),
            None => Ok(Self::Literal),
        }
    }
}

/// Parses text that is exactly one object.
pub(crate) fn object(text: &str) -> serde_json::Result<Entries<'_>> {
    serde_json::from_str(text).map(|Object(entries)| entries)
}

/// Parses the object at the start of `text`, and returns it with its length.
pub(crate) fn first_object(text: &str) -> serde_json::Result<(Entries<'_>, usize)> {
    let mut objects = serde_json::Deserializer::from_str(text).into_iter();
    let Object(entries) = objects.next().unwrap_or_else(|| serde_json::from_str(text))?;
    Ok((entries, objects.byte_offset()))
}

/// The error without its position, which counts from the start of the value and not of the file.
pub(crate) fn reason(error: &serde_json::Error) -> String {
    let message = error.to_string();
    message.rsplit_once(" at line ").map_or(message.as_str(), |(reason, _)| reason).to_owned()
}

/// The word at which parsing `json` failed, if it is Python's spelling of a float that is not finite.
pub(crate) fn not_finite(json: &[u8], error: &serde_json::Error) -> Option<&'static str> {
    let line = json.split(|byte| *byte == b'\n').nth(error.line().checked_sub(1)?)?;
    let rest = line.get(error.column().saturating_sub(1)..)?;
    ["NaN", "Infinity"].into_iter().find(|word| rest.starts_with(word.as_bytes()))
}

#[derive(Deserialize)]
struct Key<'a>(#[serde(borrow)] Cow<'a, str>);

struct Object<'a>(Entries<'a>);

impl<'a> Deserialize<'a> for Object<'a> {
    fn deserialize<D: Deserializer<'a>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_map(EntriesVisitor).map(Self)
    }
}

struct EntriesVisitor;

impl<'a> Visitor<'a> for EntriesVisitor {
    type Value = Entries<'a>;

    fn expecting(&self, formatter: &mut fmt::Formatter) -> fmt::Result {
        formatter.write_str("an object")
    }

    fn visit_map<M: MapAccess<'a>>(self, mut map: M) -> Result<Entries<'a>, M::Error> {
        let mut entries = Vec::new();
        while let Some((Key(key), value)) = map.next_entry()? {
            entries.push((key, value));
        }
        Ok(entries)
    }
}
