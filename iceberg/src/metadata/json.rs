//! JSON as engines accept it: a member may be repeated, and an integer may be written in other ways.

use std::fmt;

use nilas_base::HashMap;
use serde::de::{Error, MapAccess, Visitor};
use serde::{Deserialize, Deserializer};
use serde_json::Value;
use serde_json::value::RawValue;

/// Some members of an object, unparsed.
pub(super) type Members<'a> = HashMap<&'static str, &'a RawValue>;

/// The members of an object that are among `names` and not null. The last of a repeated member counts. Other
/// members take no memory.
pub(super) fn members<'a>(
    text: &'a [u8],
    names: &'static [&'static str],
) -> serde_json::Result<Members<'a>> {
    let mut from = serde_json::Deserializer::from_slice(text);
    let mut members = from.deserialize_map(MembersVisitor(names))?;
    from.end()?;
    members.retain(|_, raw| raw.get() != "null");
    Ok(members)
}

struct MembersVisitor(&'static [&'static str]);

impl<'de> Visitor<'de> for MembersVisitor {
    type Value = Members<'de>;

    fn expecting(&self, text: &mut fmt::Formatter<'_>) -> fmt::Result {
        text.write_str("an object")
    }

    fn visit_map<A: MapAccess<'de>>(self, mut object: A) -> Result<Members<'de>, A::Error> {
        let mut members = Members::default();
        while let Some((name, raw)) = object.next_entry::<String, &RawValue>()? {
            members.extend(self.0.iter().find(|known| **known == name).map(|known| (*known, raw)));
        }
        Ok(members)
    }
}

/// An integer, also as a string or with a fraction of zero. Snapshot IDs that were written unsigned wrap around.
pub(super) fn integer(value: &Value) -> Option<i64> {
    /// Larger floats have lost digits.
    const EXACT_MAX: f64 = (1_u64 << f64::MANTISSA_DIGITS) as f64;
    let whole = || value.as_f64().filter(|it| it.fract() == 0.0 && it.abs() < EXACT_MAX);
    value
        .as_i64()
        .or_else(|| value.as_u64().map(u64::cast_signed))
        .or_else(|| value.as_str()?.parse().ok())
        .or_else(|| whole().map(|it| it as i64))
}

/// What [`integer`] accepts.
pub(super) struct Integer(pub(super) i64);

impl<'de> Deserialize<'de> for Integer {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Integer, D::Error> {
        let value = integer(&Value::deserialize(from)?);
        value.map(Integer).ok_or_else(|| D::Error::custom("expected an integer"))
    }
}
