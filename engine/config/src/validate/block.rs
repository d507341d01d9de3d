//! What must hold between the keys of `[block]`, `[write_back]` and `[tls]`.
//! NBD has no authentication of its own, so a listener beyond loopback needs client certificates.

use super::Rules;
use crate::block::{PREFIX_BYTES_MAX, parse_location};
use crate::kind::quoted;
use crate::table::{block, server, tls, write_back};
use crate::{ConfigError, KeyIndex, Settings, Value};

/// Checks the section, if any of its keys is set.
pub(crate) fn check(settings: &Settings) -> Vec<ConfigError> {
    let rules = Rules { settings };
    let found = [
        rules.incomplete_block(),
        rules.block_location(),
        rules.block_exposure(),
        rules.block_key_needs(block::client_ca_bundle, tls::certificate),
        rules.block_key_needs(block::client_crl, block::client_ca_bundle),
        rules.shared_port(block::listen),
        rules.block_socket(),
    ];
    found.into_iter().flatten().collect()
}

impl Rules<'_> {
    fn incomplete_block(&self) -> Option<ConfigError> {
        let set = KeyIndex::of_section("block").find(|key| self.settings.is_set(*key))?;
        let missing = if !self.settings.is_set(block::location) {
            "block.location"
        } else if !self.settings.is_set(write_back::path) {
            "write_back.path, write_back.bytes and write_back.layout"
        } else {
            return None;
        };
        Some(ConfigError::Conflict {
            problem: format!("{} is set, but block devices also need {missing}", self.said(set)),
            cure: format!("set {missing}, or remove all [block] settings"),
        })
    }

    fn block_location(&self) -> Option<ConfigError> {
        let setting = self.settings.setting(block::location)?;
        let Value::Text(text) = &setting.value else { return None };
        parse_location(text).is_none().then(|| ConfigError::Value {
            place: format!("block.location ({})", setting.source),
            found: quoted(text),
            expected: format!(
                "s3://BUCKET/PREFIX, such as s3://lake/devices, with a prefix of at most \
                 {PREFIX_BYTES_MAX} bytes that has no control characters and no empty, . or .. \
                 segments"
            ),
        })
    }

    fn block_exposure(&self) -> Option<ConfigError> {
        let Value::Address(listen) = self.settings.setting(block::listen)?.value else {
            return None;
        };
        let client_auth = &self.settings.setting(tls::client_auth)?.value;
        let is_authenticated = self.settings.is_set(block::client_ca_bundle)
            || (self.settings.is_set(tls::client_ca_bundle)
                && *client_auth == Value::Text("required".to_owned()));
        (!listen.ip().is_loopback() && !is_authenticated).then(|| ConfigError::Conflict {
            problem: format!(
                "{} is not a loopback address, and NBD has no authentication without client \
                 certificates",
                self.said(block::listen)
            ),
            cure: "set tls.certificate, tls.private_key and block.client_ca_bundle, or listen on \
                   127.0.0.1"
                .to_owned(),
        })
    }

    fn block_key_needs(&self, key: KeyIndex, needed: KeyIndex) -> Option<ConfigError> {
        let is_idle = self.settings.is_set(key) && !self.settings.is_set(needed);
        is_idle.then(|| ConfigError::Conflict {
            problem: format!("{} is set, but there is no {needed}", self.said(key)),
            cure: format!("set {needed}, or remove {key}"),
        })
    }

    fn block_socket(&self) -> Option<ConfigError> {
        let path = |key| self.settings.value(key);
        (path(block::unix_socket)? == path(server::unix_socket)?).then(|| ConfigError::Conflict {
            problem: format!(
                "{} is the same path as {}",
                self.said(block::unix_socket),
                self.said(server::unix_socket)
            ),
            cure: "give block.unix_socket a path of its own".to_owned(),
        })
    }
}
