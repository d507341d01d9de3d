//! One item of a section that is a list, such as `[[catalog]]`.

use nilas_base::Secret;

use super::error::ConfigError;
use super::key::KeyIndex;
use super::kind::Value;
use super::setting::{Setting, SettingId, Settings, Source};
use super::typed::FromValue;

pub(super) struct Item<'a> {
    pub(super) settings: &'a Settings,
    pub(super) section: &'static str,
    pub(super) number: usize,
}

impl<'a> Item<'a> {
    /// Every item of a section, in order.
    pub(super) fn all(settings: &'a Settings, section: &'static str) -> impl Iterator<Item = Self> {
        (0..settings.items(section)).map(move |number| Item { settings, section, number })
    }

    pub(super) fn id(&self, key: KeyIndex) -> SettingId {
        assert_eq!(key.key().section, self.section);
        SettingId { item: self.number, key }
    }

    pub(super) fn setting(&self, key: KeyIndex) -> Option<&'a Setting> {
        self.settings.get(self.id(key))
    }

    pub(super) fn value(&self, key: KeyIndex) -> Option<&'a Value> {
        self.setting(key).map(|setting| &setting.value)
    }

    pub(super) fn text(&self, key: KeyIndex) -> Option<String> {
        self.read(key)
    }

    pub(super) fn secret(&self, key: KeyIndex) -> Option<Secret> {
        self.read(key)
    }

    pub(super) fn is_set(&self, key: KeyIndex) -> bool {
        self.setting(key).is_some_and(|setting| setting.source != Source::Default)
    }

    /// As [`Settings::read`].
    pub(super) fn read<T: FromValue>(&self, key: KeyIndex) -> T {
        T::from_value(self.value(key)).unwrap_or_else(|| key.misread())
    }

    pub(super) fn wrong(&self, problem: &str, cure: &str) -> ConfigError {
        ConfigError::Conflict {
            problem: format!("{}.{} has {problem}", self.section, self.number),
            cure: cure.to_owned(),
        }
    }
}
