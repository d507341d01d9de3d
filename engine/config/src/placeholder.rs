//! Finds values such as `${SECRET}` that a shell or template should have replaced. Nilas expands no variables,
//! so the placeholder itself would be the value. Messages never repeat it, because it may be a working password.

use super::error::{ConfigError, ConfigWarning};
use super::key::CREDENTIALS;
use super::table::{catalog, credentials};
use super::{KeyIndex, SettingId, Settings, Source, Value};

/// How shells, Kubernetes and template engines enclose a variable.
const DELIMITERS: [(&str, &str); 3] = [("${", "}"), ("$(", ")"), ("{{", "}}")];

/// A placeholder as a whole secret is an error if callers could sign in with it or the main origin depends on it.
pub(super) fn check(settings: &Settings, errors: &mut Vec<ConfigError>) -> Vec<ConfigWarning> {
    let mut warnings = Vec::new();
    for (id, setting) in settings.iter() {
        let (text, is_secret) = match &setting.value {
            Value::Secret(secret) => (secret.expose(), true),
            Value::Text(text) => (text.as_str(), false),
            Value::Path(path) => (path.to_str().unwrap_or_default(), false),
            _ => continue,
        };
        if is_secret && is_essential(*id) && is_placeholder(text) {
            errors.push(refusal(*id, &setting.source));
        } else if has_placeholder(text) {
            warnings.push(describe(*id, &setting.source));
        }
    }
    warnings
}

/// The error for a secret that [`is_placeholder`].
pub(super) fn refusal(id: SettingId, source: &Source) -> ConfigError {
    let ConfigWarning { problem, cure } = describe(id, source);
    ConfigError::Conflict { problem, cure }
}

fn describe(id: SettingId, source: &Source) -> ConfigWarning {
    let key = id.key.key();
    let variable = format!("NILAS_{}", id.dotted().replace('.', "_").to_ascii_uppercase());
    let siblings = ["env", "file"].map(|suffix| format!("{}_{suffix}", key.name));
    let siblings = siblings.iter().filter(|name| KeyIndex::find(key.section, name).is_some());
    let mut cure = match key.name.rsplit_once('_') {
        Some((_, "file")) => "write the file's path and its contents in full".to_owned(),
        Some((_, "env")) => {
            "name the variable without $ or braces, and set it to the value itself".to_owned()
        }
        _ => "write the value itself".to_owned(),
    };
    let siblings: Vec<&str> = siblings.map(String::as_str).collect();
    if !siblings.is_empty() {
        cure += &format!(", or use {}", siblings.join(" or "));
    }
    if matches!(source, Source::File { .. }) && key.section != CREDENTIALS {
        cure += &format!(", or set {variable}");
    }
    let problem = "the value looks like a variable reference, but Nilas does not expand variables";
    ConfigWarning { problem: format!("{}: {problem}", source.place(id)), cure }
}

fn is_essential(id: SettingId) -> bool {
    matches!(id.key.key().section, "server" | "auth" | "origin")
        || matches!(id.key, credentials::secret_key | catalog::hint_secret)
}

/// Whether all of `text` is one enclosed variable.
pub(super) fn is_placeholder(text: &str) -> bool {
    DELIMITERS.iter().any(|(open, close)| {
        let inner = text.trim().strip_prefix(open).and_then(|rest| rest.strip_suffix(close));
        inner.is_some_and(|inner| inner.contains(|it: char| it.is_ascii_alphabetic()))
    })
}

/// Also true for `$NAME`, `%NAME%` and for `${NAME}` within a longer text, which a real password could be.
fn has_placeholder(text: &str) -> bool {
    let is_name = |name: &str| {
        name.starts_with(|first: char| first.is_ascii_uppercase())
            && name.chars().all(|it| it.is_ascii_uppercase() || it.is_ascii_digit() || it == '_')
    };
    let mut enclosed = text.split("${").skip(1).filter_map(|rest| rest.split_once('}'));
    is_placeholder(text)
        || text.strip_prefix('%').and_then(|rest| rest.strip_suffix('%')).is_some_and(is_name)
        || text.strip_prefix('$').is_some_and(is_name)
        || enclosed.any(|(name, _)| is_name(name))
}
