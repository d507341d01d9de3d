//! Fields and their types, as JSON.
//! A primitive type keeps its spelling, and a default value its text.

use std::fmt;

use serde::de::value::MapAccessDeserializer;
use serde::de::{Error, MapAccess, Visitor};
use serde::{Deserialize, Deserializer, Serialize};

use super::Verbatim;

const DECIMAL_PRECISION_MAX: u32 = 38;

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(super) struct Field {
    pub(super) id: i32,
    pub(super) name: String,
    pub(super) required: bool,
    #[serde(rename = "type")]
    pub(super) kind: Type,
    #[serde(skip_serializing_if = "Option::is_none")]
    doc: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    initial_default: Option<Verbatim>,
    #[serde(skip_serializing_if = "Option::is_none")]
    write_default: Option<Verbatim>,
}

#[derive(Clone, Debug, PartialEq, Serialize)]
#[serde(tag = "type", rename_all = "kebab-case", rename_all_fields = "kebab-case")]
pub(super) enum Type {
    Struct {
        fields: Vec<Field>,
    },
    List {
        element_id: i32,
        element: Box<Type>,
        element_required: bool,
    },
    Map {
        key_id: i32,
        key: Box<Type>,
        value_id: i32,
        value: Box<Type>,
        value_required: bool,
    },
    #[serde(untagged)]
    Primitive(String),
}

impl Field {
    /// Checks that its default values are the right kind of JSON.
    pub(super) fn check_defaults(&self) -> Result<(), String> {
        let Type::Primitive(kind) = &self.kind else { return Ok(()) };
        let fits = |value: &Verbatim| match kind.as_str() {
            "boolean" => value.parse::<bool>().is_ok(),
            "int" => value.parse::<i32>().is_ok(),
            "long" => value.parse::<i64>().is_ok(),
            "float" | "double" => value.parse::<f64>().is_ok(),
            _ => value.parse::<String>().is_ok(),
        };
        if !self.initial_default.iter().chain(&self.write_default).all(fits) {
            return Err(format!("the default of {:?} is not a JSON value for {kind}", self.name));
        }
        Ok(())
    }
}

/// Checks a primitive type, and returns its name without parameters.
pub(super) fn primitive_name(text: &str, format_version: u8) -> Result<&str, String> {
    let (name, parameters) = text.split_at(text.find(['(', '[']).unwrap_or(text.len()));
    let within =
        |open, close| parameters.strip_prefix(open).and_then(|it: &str| it.strip_suffix(close));
    let is_decimal = |(precision, scale): (&str, &str)| {
        whole_number(precision).is_some_and(|it| (1..=DECIMAL_PRECISION_MAX).contains(&it))
            && whole_number(scale).is_some()
    };
    let first_version = match (name, parameters) {
        ("boolean" | "int" | "long" | "float" | "double" | "string" | "uuid" | "binary", "") => 1,
        ("date" | "time" | "timestamp" | "timestamptz", "") => 1,
        ("fixed", _) if within('[', ']').and_then(whole_number).is_some() => 1,
        ("decimal", _)
            if within('(', ')').and_then(|it| it.split_once(',')).is_some_and(is_decimal) =>
        {
            1
        }
        ("timestamp_ns" | "timestamptz_ns" | "unknown" | "variant", "") => 3,
        ("geometry" | "geography", _) if parameters.is_empty() || within('(', ')').is_some() => 3,
        _ => return Err(format!("{text:?} is not an Iceberg type")),
    };
    if format_version < first_version {
        return Err(format!("the type {text} needs format version {first_version}"));
    }
    Ok(name)
}

/// A parameter of a type or a transform.
pub(super) fn whole_number(text: &str) -> Option<u32> {
    let digits = Some(text.trim_matches(' ')).filter(|it| it.bytes().all(|it| it.is_ascii_digit()));
    digits?.parse::<i32>().ok()?.try_into().ok()
}

/// The members of any nested type. Serde's tagged enums buffer their input, which would lose the text of defaults.
#[derive(Deserialize)]
#[serde(rename_all = "kebab-case")]
struct NestedType {
    r#type: String,
    fields: Option<Vec<Field>>,
    element_id: Option<i32>,
    element: Option<Box<Type>>,
    element_required: Option<bool>,
    key_id: Option<i32>,
    key: Option<Box<Type>>,
    value_id: Option<i32>,
    value: Option<Box<Type>>,
    value_required: Option<bool>,
}

impl NestedType {
    fn complete(self) -> Option<Type> {
        Some(match self.r#type.as_str() {
            "struct" => Type::Struct { fields: self.fields? },
            "list" => Type::List {
                element_id: self.element_id?,
                element: self.element?,
                element_required: self.element_required?,
            },
            "map" => Type::Map {
                key_id: self.key_id?,
                key: self.key?,
                value_id: self.value_id?,
                value: self.value?,
                value_required: self.value_required?,
            },
            _ => return None,
        })
    }
}

impl<'de> Deserialize<'de> for Type {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_any(TypeVisitor)
    }
}

struct TypeVisitor;

impl<'de> Visitor<'de> for TypeVisitor {
    type Value = Type;

    fn expecting(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("an Iceberg type")
    }

    fn visit_str<E: Error>(self, text: &str) -> Result<Type, E> {
        Ok(Type::Primitive(text.to_owned()))
    }

    fn visit_map<A: MapAccess<'de>>(self, members: A) -> Result<Type, A::Error> {
        let nested = NestedType::deserialize(MapAccessDeserializer::new(members))?;
        nested.complete().ok_or_else(|| Error::custom("expected a complete struct, list or map"))
    }
}
