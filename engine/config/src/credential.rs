//! The clients' credentials: an access key, and a secret key given outright, in a file or in an
//! environment variable. What is read is never repeated in an error.

use std::path::Path;
use std::sync::Arc;

use nilas_base::Secret;
use nilas_origin::SigningKey;
use nilas_service::access::{LimitNumbers, Mode, Scope};

use super::error::{ConfigError, ConfigWarning};
use super::item::Item;
use super::key::{CREDENTIALS, KeyIndex};
use super::kind::Value;
use super::setting::{Setting, SettingId, Settings};
use super::table::credentials;
use super::{ClientCredential, Inputs, placeholder};

/// Characters of an access key.
const ACCESS_KEY_CHARACTERS_MAX: usize = 128;
/// The keys that give a secret key, of which an item has one.
const SECRET_KEYS: [KeyIndex; 3] =
    [credentials::secret_key, credentials::secret_key_file, credentials::secret_key_env];

/// The variables that `settings` names as holders of secrets.
pub(super) fn secret_variables(settings: &Settings) -> Vec<String> {
    Item::all(settings, CREDENTIALS)
        .filter_map(|item| item.text(credentials::secret_key_env))
        .collect()
}

/// Every credential, in order.
pub(super) fn read_all(
    settings: &Settings,
    inputs: &Inputs,
    errors: &mut Vec<ConfigError>,
) -> Vec<ClientCredential> {
    let mut credentials: Vec<ClientCredential> = Vec::new();
    for item in Item::all(settings, CREDENTIALS) {
        match read_one(&item, inputs) {
            Ok(next) if credentials.iter().any(|one| one.access_key == next.access_key) => {
                errors.push(twice(item.number, &next.access_key));
            }
            Ok(credential) => credentials.push(credential),
            Err(error) => errors.push(error),
        }
    }
    credentials
}

/// Those of the credentials file, beside the configured ones.
pub(super) fn of_file(
    path: Option<&Path>,
    configured: &[ClientCredential],
    errors: &mut Vec<ConfigError>,
    warnings: &mut Vec<ConfigWarning>,
) -> Vec<ClientCredential> {
    let Some(path) = path else { return Vec::new() };
    let found = match super::read_credentials_file(path, warnings) {
        Ok(found) => found,
        Err(wrong) => {
            errors.extend(wrong.0);
            return Vec::new();
        }
    };
    for (item, one) in found.iter().enumerate() {
        if configured.iter().any(|other| other.access_key == one.access_key) {
            let problem = format!(
                "the access_key {:?}, which the main configuration also uses",
                one.access_key
            );
            let cure = format!("remove it from the configuration or from {}", path.display());
            errors.push(incomplete(item, &problem, &cure));
        }
    }
    found
}

fn read_one(item: &Item<'_>, inputs: &Inputs) -> Result<ClientCredential, ConfigError> {
    let access_key = match item.setting(credentials::access_key) {
        Some(Setting { value: Value::Text(text), .. }) if is_access_key(text) => text.clone(),
        Some(found) => return Err(malformed_access_key(item, found)),
        None => return Err(item.wrong("no access_key", "set one, or remove the entry")),
    };
    let given: Vec<(KeyIndex, &Setting)> =
        SECRET_KEYS.into_iter().filter_map(|key| Some((key, item.setting(key)?))).collect();
    let secret_key = match given.as_slice() {
        [] => {
            let cure = "set secret_key, secret_key_file or secret_key_env";
            return Err(item.wrong("an access_key but no secret key", cure));
        }
        [(key, setting)] => resolve(item.id(*key), setting, inputs)?,
        [(first, one), (second, other), ..] => {
            let (first, second) = (first.name(), second.name());
            let problem = format!(
                "two secret keys: {first} ({}) and {second} ({})",
                one.source, other.source
            );
            return Err(item.wrong(&problem, "keep one of them"));
        }
    };
    let prefixes: Vec<String> = item.read::<Option<_>>(credentials::prefixes).unwrap_or_default();
    let scope = Scope {
        mode: item.read::<Option<_>>(credentials::mode).unwrap_or(Mode::Admin),
        buckets: item.read::<Option<_>>(credentials::buckets).unwrap_or_default(),
        // A prefix may name an object. Arrow also sends a HEAD for a folder's name, and fails if that is denied.
        objects: prefixes.iter().filter(|it| !it.ends_with(['/', '*'])).cloned().collect(),
        prefixes: key_starts(prefixes),
    };
    let limits = LimitNumbers {
        requests_per_second_max: item.read(credentials::requests_per_second_max),
        bytes_per_second_max: item.read(credentials::bytes_per_second_max),
        requests_in_flight_max: item.read(credentials::requests_in_flight_max),
    };
    Ok(ClientCredential { access_key, secret_key, origin_key: origin_key(item)?, scope, limits })
}

/// The literal starts of keys that `prefixes` stand for. A prefix names a folder unless it ends with `*`, so that `team`
/// does not open `team-hr/`.
fn key_starts(prefixes: Vec<String>) -> Vec<String> {
    if prefixes.iter().any(|prefix| prefix == "*") {
        return Vec::new();
    }
    let start = |prefix: String| match prefix.strip_suffix('*') {
        Some(start) => start.to_owned(),
        None if prefix.ends_with('/') => prefix,
        None => prefix + "/",
    };
    prefixes.into_iter().map(start).collect()
}

/// The origin's key of an item, both halves or none.
fn origin_key(item: &Item<'_>) -> Result<Option<Arc<SigningKey>>, ConfigError> {
    match (item.text(credentials::origin_access_key), item.secret(credentials::origin_secret_key)) {
        (None, None) => Ok(None),
        (Some(access_key), Some(secret)) => {
            let secret_key = secret.expose().to_owned();
            Ok(Some(Arc::new(SigningKey { access_key, secret_key, session_token: None })))
        }
        _ => {
            let problem = "one of origin_access_key and origin_secret_key without the other";
            Err(item.wrong(problem, "set both, or neither"))
        }
    }
}

/// Slashes and commas part the fields of a signature's header, so that they cannot be in a key.
fn is_access_key(text: &str) -> bool {
    text.len() <= ACCESS_KEY_CHARACTERS_MAX
        && text.bytes().all(|byte| byte.is_ascii_graphic() && !matches!(byte, b'/' | b','))
}

fn resolve(id: SettingId, setting: &Setting, inputs: &Inputs) -> Result<Secret, ConfigError> {
    let place = setting.source.place(id);
    let text = match &setting.value {
        Value::Secret(secret) => return Ok(secret.clone()),
        Value::Path(path) => read_file(path).map_err(|cause| format!("an unusable file ({cause})")),
        Value::Text(name) => read_variable(name, inputs),
        other => unreachable!("a secret key is a secret, a path or a name, not {other:?}"),
    };
    match text {
        Ok(text) if placeholder::is_placeholder(&text) => {
            return Err(placeholder::refusal(id, &setting.source));
        }
        Ok(text) if !text.is_empty() => Ok(Secret::new(text)),
        Ok(_) => Err((format!("an empty {}", holder(&setting.value)), "a secret key in it")),
        Err(found) => Err((found, "a readable file or a variable that contains the secret key")),
    }
    .map_err(|(found, expected)| ConfigError::Value {
        place,
        found,
        expected: expected.to_owned(),
    })
}

fn holder(value: &Value) -> &'static str {
    if matches!(value, Value::Path(_)) { "file" } else { "variable" }
}

pub(super) fn read_file(path: &Path) -> Result<String, String> {
    nilas_base::read_secret_text(path).map_err(|error| format!("{}: {error}", path.display()))
}

fn read_variable(name: &str, inputs: &Inputs) -> Result<String, String> {
    let found = inputs.variables.iter().find(|(variable, _)| variable == name);
    found.map(|(_, value)| value.clone()).ok_or_else(|| match name.starts_with('$') {
        true => format!("the unset variable {name} (write its name without $ or braces)"),
        false => format!("the unset variable {name}"),
    })
}

fn malformed_access_key(item: &Item<'_>, found: &Setting) -> ConfigError {
    ConfigError::Value {
        place: found.source.place(item.id(credentials::access_key)),
        found: "an invalid access key".to_owned(),
        expected: format!(
            "at most {ACCESS_KEY_CHARACTERS_MAX} printable ASCII characters without spaces, slashes or commas"
        ),
    }
}

fn incomplete(item: usize, problem: &str, cure: &str) -> ConfigError {
    ConfigError::Conflict {
        problem: format!("{CREDENTIALS}.{item} has {problem}"),
        cure: cure.to_owned(),
    }
}

fn twice(item: usize, access_key: &str) -> ConfigError {
    let problem = format!("the access_key {access_key:?}, which an earlier entry already uses");
    incomplete(item, &problem, "give each entry a different access key")
}
