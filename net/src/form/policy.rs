//! Parses a POST policy: base64-encoded JSON with an expiration time and conditions (AWS, "Creating
//! a POST policy"). Its size and number of conditions are limited. `verdict` evaluates a policy
//! against a form.

use std::fmt;

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use nilas_base::UnixMillis;
use serde::Deserialize;
use serde::de::{Deserializer, MapAccess, SeqAccess, Visitor};

use crate::date::parse_iso_date;
use crate::{Code, S3Error};

/// Limit on the base64 policy. It equals S3's limit on all fields together.
pub const POLICY_BYTES_MAX: usize = 20 << 10;
/// One condition for each field that a form may have.
pub(crate) const CONDITIONS_MAX: usize = super::FIELDS_MAX;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Policy {
    pub expiration: UnixMillis,
    pub conditions: Vec<Condition>,
}

/// A condition on a form. Field names are lowercase.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Condition {
    Equals {
        field: String,
        value: String,
    },
    StartsWith {
        field: String,
        prefix: String,
    },
    /// The file's length must be in this range.
    Length(LengthRange),
}

/// The allowed length of a file. Both bounds are inclusive.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LengthRange {
    pub bytes_min: u64,
    pub bytes_max: u64,
}

/// Why a policy rejects a form.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum PolicyError {
    #[error("Invalid Policy: {0}.")]
    Malformed(String),
    #[error("Invalid according to Policy: Policy expired.")]
    Expired,
    #[error("Invalid according to Policy: Policy Condition failed: {0}")]
    Failed(Condition),
    /// No condition covers a field.
    #[error("Invalid according to Policy: Extra input fields: {0}")]
    Uncovered(String),
}

impl From<PolicyError> for S3Error {
    fn from(error: PolicyError) -> S3Error {
        let code = match error {
            PolicyError::Malformed(_) => Code::InvalidPolicyDocument,
            _ => Code::AccessDenied,
        };
        S3Error::because(code, error.to_string())
    }
}

impl LengthRange {
    pub const ANY: LengthRange = LengthRange { bytes_min: 0, bytes_max: u64::MAX };
}

impl fmt::Display for Condition {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Condition::Equals { field, value } => {
                write!(formatter, "[\"eq\", \"${field}\", {value:?}]")
            }
            Condition::StartsWith { field, prefix } => {
                write!(formatter, "[\"starts-with\", \"${field}\", {prefix:?}]")
            }
            Condition::Length(LengthRange { bytes_min, bytes_max }) => {
                write!(formatter, "[\"content-length-range\", {bytes_min}, {bytes_max}]")
            }
        }
    }
}

impl Policy {
    /// Parses the value of a form's `policy` field.
    pub fn parse(base64: &str) -> Result<Policy, PolicyError> {
        if base64.len() > POLICY_BYTES_MAX {
            return Err(malformed("it is too long"));
        }
        // S3 accepts line breaks in the base64 text. They are part of the signed string.
        let text: Vec<u8> = base64.bytes().filter(|byte| !byte.is_ascii_whitespace()).collect();
        let json = BASE64_STANDARD.decode(text).map_err(|_| malformed("it is not in base64"))?;
        Policy::of_json(&json)
    }

    /// Parses a policy from decoded JSON.
    pub fn of_json(json: &[u8]) -> Result<Policy, PolicyError> {
        if json.len() > POLICY_BYTES_MAX {
            return Err(malformed("it is too long"));
        }
        let document: Document = serde_json::from_slice(&to_standard_json(json))
            .map_err(|error| PolicyError::Malformed(format!("invalid JSON: {error}")))?;
        let expiration = parse_iso_date(document.expiration.as_bytes())
            .ok_or_else(|| malformed("'expiration' is not a time such as 2030-01-31T12:00:00Z"))?;
        let mut conditions = Vec::new();
        for item in document.conditions {
            item.add_to(&mut conditions)?;
            if conditions.len() > CONDITIONS_MAX {
                return Err(malformed("it has too many conditions"));
            }
        }
        Ok(Policy { expiration, conditions })
    }
}

fn malformed(what: &str) -> PolicyError {
    PolicyError::Malformed(what.to_owned())
}

/// Converts S3's extra escapes `\$` and `\v` to standard JSON escapes.
fn to_standard_json(json: &[u8]) -> Vec<u8> {
    let mut plain = Vec::with_capacity(json.len());
    let mut bytes = json.iter();
    while let Some(&byte) = bytes.next() {
        match (byte, (byte == b'\\').then(|| bytes.next()).flatten()) {
            (_, Some(b'$')) => plain.extend_from_slice(b"\\u0024"),
            (_, Some(b'v')) => plain.extend_from_slice(b"\\u000b"),
            (_, Some(&escaped)) => plain.extend_from_slice(&[byte, escaped]),
            (_, None) => plain.push(byte),
        }
    }
    plain
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Document {
    expiration: String,
    conditions: Vec<Item>,
}

/// A condition in its JSON form. Conditions do not nest, which bounds the parser's depth.
enum Item {
    Exact(Vec<(String, String)>),
    Listed(Vec<Argument>),
}

#[derive(Deserialize)]
#[serde(untagged)]
enum Argument {
    Text(String),
    Number(u64),
}

impl Item {
    fn add_to(self, conditions: &mut Vec<Condition>) -> Result<(), PolicyError> {
        match self {
            Item::Exact(pairs) if pairs.is_empty() => Err(malformed("a condition is empty")),
            Item::Exact(pairs) => {
                conditions.extend(pairs.into_iter().map(|(field, value)| Condition::Equals {
                    field: field.to_ascii_lowercase(),
                    value,
                }));
                Ok(())
            }
            Item::Listed(arguments) => {
                conditions.push(listed(&arguments)?);
                Ok(())
            }
        }
    }
}

fn listed(arguments: &[Argument]) -> Result<Condition, PolicyError> {
    let refused = |what: &str| Err(malformed(what));
    let [Argument::Text(operator), first, second] = arguments else {
        return refused("a condition in brackets has an operator and two arguments");
    };
    if operator.eq_ignore_ascii_case("content-length-range") {
        return match (number(first), number(second)) {
            (Some(bytes_min), Some(bytes_max)) => {
                Ok(Condition::Length(LengthRange { bytes_min, bytes_max }))
            }
            _ => refused("content-length-range takes two numbers of bytes"),
        };
    }
    let (Argument::Text(name), Argument::Text(value)) = (first, second) else {
        return refused("the arguments of a condition must be strings");
    };
    let Some(field) = name.strip_prefix('$').map(str::to_ascii_lowercase) else {
        return refused("the field name in a condition must start with a dollar sign");
    };
    match operator.to_ascii_lowercase().as_str() {
        "eq" => Ok(Condition::Equals { field, value: value.clone() }),
        "starts-with" => Ok(Condition::StartsWith { field, prefix: value.clone() }),
        _ => refused("the operators are eq, starts-with and content-length-range"),
    }
}

/// S3 accepts a quoted number.
fn number(argument: &Argument) -> Option<u64> {
    match argument {
        Argument::Number(number) => Some(*number),
        Argument::Text(text) => text.parse().ok(),
    }
}

impl<'de> Deserialize<'de> for Item {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Item, D::Error> {
        deserializer.deserialize_any(ItemVisitor)
    }
}

struct ItemVisitor;

impl<'de> Visitor<'de> for ItemVisitor {
    type Value = Item;

    fn expecting(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("a condition, in braces or in brackets")
    }

    // Collect pairs, not a map: if a name is repeated, both conditions apply.
    fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<Item, A::Error> {
        let mut pairs = Vec::new();
        while let Some(pair) = map.next_entry()? {
            pairs.push(pair);
        }
        Ok(Item::Exact(pairs))
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut list: A) -> Result<Item, A::Error> {
        let mut arguments = Vec::new();
        while let Some(argument) = list.next_element()? {
            arguments.push(argument);
        }
        Ok(Item::Listed(arguments))
    }
}

#[cfg(test)]
mod tests;
