//! Deserializers for what catalogs send and Iceberg's clients accept, although the specification is stricter.

use std::collections::BTreeMap;

use serde::{Deserialize, Deserializer};
use serde_json::Value;

use super::Properties;

/// Reads `null` as the type's default.
pub(super) fn or_default<'de, D, T>(deserializer: D) -> Result<T, D::Error>
where
    D: Deserializer<'de>,
    T: Deserialize<'de> + Default,
{
    Option::deserialize(deserializer).map(Option::unwrap_or_default)
}

/// Reads properties whose values need not be strings: `null` is unset, and any other value becomes its JSON text.
pub(super) fn properties<'de, D: Deserializer<'de>>(
    deserializer: D,
) -> Result<Properties, D::Error> {
    let values: BTreeMap<String, Value> = or_default(deserializer)?;
    let texts = values.into_iter().filter_map(|(name, value)| match value {
        Value::Null => None,
        Value::String(text) => Some((name, text)),
        other => Some((name, other.to_string())),
    });
    Ok(texts.collect())
}

/// [`properties`] as a type.
#[derive(Default, Deserialize)]
pub(super) struct LenientProperties(
    #[serde(deserialize_with = "properties")] pub(super) Properties,
);
