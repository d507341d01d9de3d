//! The ways to write a list in one string: separated by commas, or in brackets as in JSON and TOML.

use toml::de::DeValue;

/// The items between commas, trimmed, without empty ones.
pub(super) fn split(text: &str) -> Vec<String> {
    text.split(',').map(str::trim).filter(|item| !item.is_empty()).map(str::to_owned).collect()
}

/// The items of `["a", "b"]`, or `None` if `text` is not such a list of strings.
pub(super) fn bracketed(text: &str) -> Option<Vec<String>> {
    let text = Some(text.trim()).filter(|text| text.starts_with('['))?;
    serde_json::from_str(text).ok().or_else(|| strings(DeValue::parse(text).ok()?.get_ref()))
}

/// The items of a TOML array, or `None` if `value` is not an array of strings.
pub(super) fn strings(value: &DeValue<'_>) -> Option<Vec<String>> {
    let DeValue::Array(items) = value else { return None };
    items.iter().map(|item| item.get_ref().as_str().map(str::to_owned)).collect()
}
