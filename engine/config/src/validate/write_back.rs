//! What must hold between the keys of `[write_back]` and the cache device.
//! The store itself is checked at startup.

use std::time::Duration;

use super::Rules;
use crate::device;
use crate::kind::quoted;
use crate::table::{cache, disk, write_back};
use crate::write_back::parse_layout;
use crate::{ConfigError, ConfigWarning, KeyIndex, Settings, Value};

const REQUIRED: [KeyIndex; 3] = [write_back::path, write_back::bytes, write_back::layout];
/// S3 accepts a signed request for this long.
const HOLD_SAFE_MIN: Duration = Duration::from_secs(15 * 60);

/// Checks the section, if any of its keys is set.
pub(crate) fn check(settings: &Settings) -> Vec<ConfigError> {
    let rules = Rules { settings };
    let found = [rules.incomplete_write_back(), rules.layout(), rules.store_path()];
    found.into_iter().flatten().collect()
}

/// Warns if the hold ends while the origin would still accept a delayed upload.
pub(crate) fn warning(settings: &Settings) -> Option<ConfigWarning> {
    settings.setting(write_back::path)?;
    let hold = &settings.setting(cache::ambiguous_write_hold)?.value;
    matches!(hold, Value::Duration(hold) if *hold < HOLD_SAFE_MIN).then(|| ConfigWarning {
        problem: format!(
            "{} is under the 15 minutes for which the origin accepts a signed request, so a \
             delayed write-back upload could overwrite a newer version or restore a deleted key",
            Rules { settings }.said(cache::ambiguous_write_hold)
        ),
        cure: "set it to 15m or more".to_owned(),
    })
}

impl Rules<'_> {
    fn incomplete_write_back(&self) -> Option<ConfigError> {
        let (set, missing): (Vec<KeyIndex>, Vec<KeyIndex>) =
            REQUIRED.into_iter().partition(|key| self.settings.is_set(*key));
        let set = set.first().filter(|_| !missing.is_empty())?;
        let missing = missing.iter().map(KeyIndex::to_string).collect::<Vec<_>>().join(" and ");
        Some(ConfigError::Conflict {
            problem: format!("{} is set, but write-back also needs {missing}", self.said(*set)),
            cure: format!("set {missing}, or remove all [write_back] settings"),
        })
    }

    fn layout(&self) -> Option<ConfigError> {
        let setting = self.settings.setting(write_back::layout)?;
        let Value::Text(text) = &setting.value else { return None };
        parse_layout(text).is_none().then(|| ConfigError::Value {
            place: format!("write_back.layout ({})", setting.source),
            found: quoted(text),
            expected: "BUCKET/KEY, such as lake/nilas/layout.json, with a key of at most 1024 \
                       bytes that has no control characters and no empty, . or .. segments"
                .to_owned(),
        })
    }

    fn store_path(&self) -> Option<ConfigError> {
        let Value::Path(store) = &self.settings.setting(write_back::path)?.value else {
            return None;
        };
        let is_store = |key: &KeyIndex| match self.settings.value(*key) {
            Some(Value::Path(path)) => device::is_same(store, path),
            Some(Value::Names(listed)) => {
                let mut devices = listed.iter().filter_map(|item| device::parse(item));
                devices.any(|it| device::is_same(store, &it.path))
            }
            _ => false,
        };
        [disk::path, disk::devices].into_iter().find(is_store).map(|key| ConfigError::Conflict {
            problem: format!(
                "{} is the cache device of {}, which may be erased at any start",
                self.said(write_back::path),
                self.said(key)
            ),
            cure: "give write_back.path a file or block device of its own".to_owned(),
        })
    }
}
