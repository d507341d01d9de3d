//! An origin's keys against its kind and against each other.
//! The same rules apply to `[origin]` and to each bucket group.

use super::Rules;
use crate::table::{self, origin};
use crate::{ConfigError, KeyIndex, Settings};

/// Kinds, and the keys that only they read.
const KEYS_OF_KINDS: &[(&[&str], &[KeyIndex])] = &[
    (&["local"], &[origin::path, origin::first_byte_latency]),
    (
        &["s3", "azure", "gcs"],
        &[origin::endpoint, origin::credentials, origin::ca_bundle, origin::write_timeout],
    ),
    (
        &["s3"],
        &[
            origin::region,
            origin::addressing,
            origin::access_key,
            origin::secret_key,
            origin::session_token,
            origin::profile,
        ],
    ),
    (&["s3"], &[origin::encryption, origin::kms_key_id]),
    (&["azure"], &[origin::account, origin::account_key, origin::sas_token]),
    (&["gcs"], &[origin::service_account_file]),
];

/// Checks the `[origin]` of `settings`, which errors call `section`.
pub(crate) fn check(settings: &Settings, section: &str) -> Vec<ConfigError> {
    let rules = OriginRules { rules: Rules { settings }, section };
    let kind = rules.text(origin::kind).expect("it has a default");
    let mut errors = rules.foreign_keys(kind);
    let of_kind = match kind {
        "s3" => [rules.encryption(), rules.s3_credentials()],
        "azure" => [
            rules.required(origin::account, "mystorageaccount"),
            rules.cloud_credentials(&[origin::account_key, origin::sas_token]),
        ],
        "gcs" => [None, rules.cloud_credentials(&[origin::service_account_file])],
        _ => [None, None],
    };
    errors.extend(of_kind.into_iter().flatten());
    errors
}

struct OriginRules<'a> {
    rules: Rules<'a>,
    section: &'a str,
}

impl OriginRules<'_> {
    fn foreign_keys(&self, kind: &str) -> Vec<ConfigError> {
        let section = self.section;
        KEYS_OF_KINDS
            .iter()
            .filter(|(kinds, _)| !kinds.contains(&kind))
            .flat_map(|(kinds, keys)| keys.iter().map(|key| (kinds[0], *key)))
            .filter(|(_, key)| self.is_set(*key))
            .map(|(other, key)| ConfigError::Conflict {
                problem: format!("{} is set, but {}", self.said(key), self.said(origin::kind)),
                cure: format!("set {section}.kind = \"{other}\", or remove {}", self.dotted(key)),
            })
            .collect()
    }

    fn required(&self, key: KeyIndex, example: &str) -> Option<ConfigError> {
        (!self.is_set(key)).then(|| ConfigError::Conflict {
            problem: format!("{}, but there is no {}", self.said(origin::kind), self.dotted(key)),
            cure: format!("set {}, such as {example:?}", self.dotted(key)),
        })
    }

    /// `keys` are alternatives.
    fn cloud_credentials(&self, keys: &[KeyIndex]) -> Option<ConfigError> {
        let given: Vec<_> = keys.iter().copied().filter(|key| self.is_set(*key)).collect();
        match (&given[..], self.text(origin::credentials)) {
            ([one, other, ..], _) => self.contradiction(*one, *other),
            ([one], Some("anonymous")) => self.contradiction(*one, origin::credentials),
            ([], Some("config")) => self.lonely(origin::credentials, &keys[..1]),
            _ => None,
        }
    }

    fn encryption(&self) -> Option<ConfigError> {
        let cure = table::encryption(self.rules.settings).err()?;
        Some(ConfigError::Conflict {
            problem: format!("{} cannot be used", self.said(origin::kms_key_id)),
            cure,
        })
    }

    fn s3_credentials(&self) -> Option<ConfigError> {
        let given = [origin::access_key, origin::secret_key].map(|key| self.is_set(key));
        match given {
            [true, false] => self.lonely(origin::access_key, &[origin::secret_key]),
            [false, true] => self.lonely(origin::secret_key, &[origin::access_key]),
            [true, true] => self.overruled_keys(),
            [false, false] => self.missing_keys(),
        }
    }

    /// Both keys are given: nothing else may say who asks.
    fn overruled_keys(&self) -> Option<ConfigError> {
        if self.text(origin::credentials) == Some("anonymous") {
            self.contradiction(origin::access_key, origin::credentials)
        } else if self.is_set(origin::profile) {
            self.contradiction(origin::access_key, origin::profile)
        } else {
            None
        }
    }

    /// No key is given: nothing may need one.
    fn missing_keys(&self) -> Option<ConfigError> {
        if self.is_set(origin::session_token) {
            return self.lonely(origin::session_token, &[origin::access_key, origin::secret_key]);
        }
        match self.text(origin::credentials) {
            Some("config") => {
                self.lonely(origin::credentials, &[origin::access_key, origin::secret_key])
            }
            Some("anonymous") if self.is_set(origin::profile) => {
                self.contradiction(origin::profile, origin::credentials)
            }
            _ => None,
        }
    }

    fn lonely(&self, key: KeyIndex, missing: &[KeyIndex]) -> Option<ConfigError> {
        let missing = missing.iter().map(|key| self.dotted(*key)).collect::<Vec<_>>().join(" and ");
        Some(ConfigError::Conflict {
            problem: format!("{} is set without {missing}", self.said(key)),
            cure: format!("set {missing}, or remove {}", self.dotted(key)),
        })
    }

    fn contradiction(&self, one: KeyIndex, other: KeyIndex) -> Option<ConfigError> {
        let (one, other) = (self.said(one), self.said(other));
        Some(ConfigError::Conflict {
            problem: format!("{one} contradicts {other}"),
            cure: "remove one of them".to_owned(),
        })
    }

    fn dotted(&self, key: KeyIndex) -> String {
        format!("{}.{}", self.section, key.name())
    }

    fn text(&self, key: KeyIndex) -> Option<&str> {
        self.rules.settings.text(key)
    }

    fn is_set(&self, key: KeyIndex) -> bool {
        self.rules.settings.is_set(key)
    }

    fn said(&self, key: KeyIndex) -> String {
        self.rules.said(key).replacen("origin", self.section, 1)
    }
}
