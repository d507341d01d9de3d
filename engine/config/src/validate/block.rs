//! What must hold between the keys of `[block]`, `[write_back]` and `[tls]`.
//! NBD has no authentication of its own, so a listener beyond loopback needs client certificates.

use super::Rules;
use crate::block::{PREFIX_BYTES_MAX, parse_location};
use crate::kind::quoted;
use crate::{ConfigError, KEYS, Settings, Value};

/// Checks the section, if any of its keys is set.
pub(crate) fn check(settings: &Settings) -> Vec<ConfigError> {
    let rules = Rules { settings };
    let found = [
        rules.incomplete_block(),
        rules.block_location(),
        rules.block_exposure(),
        rules.block_key_needs("client_ca_bundle", ("tls", "certificate")),
        rules.block_key_needs("client_crl", ("block", "client_ca_bundle")),
        rules.shared_port("block"),
        rules.block_socket(),
    ];
    found.into_iter().flatten().collect()
}

impl Rules<'_> {
    fn incomplete_block(&self) -> Option<ConfigError> {
        let mut keys = KEYS.iter().filter(|key| key.section == "block");
        let set = keys.find(|key| self.is_set("block", key.name))?;
        let missing = if !self.is_set("block", "location") {
            "block.location"
        } else if !self.is_set("write_back", "path") {
            "write_back.path, write_back.bytes and write_back.layout"
        } else {
            return None;
        };
        Some(ConfigError::Conflict {
            problem: format!(
                "{} is set, but block devices also need {missing}",
                self.said("block", set.name)
            ),
            cure: format!("set {missing}, or remove all [block] settings"),
        })
    }

    fn block_location(&self) -> Option<ConfigError> {
        let setting = self.settings.named("block", "location")?;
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
        let Value::Address(listen) = self.settings.named("block", "listen")?.value else {
            return None;
        };
        let client_auth = &self.settings.named("tls", "client_auth")?.value;
        let is_authenticated = self.is_set("block", "client_ca_bundle")
            || (self.is_set("tls", "client_ca_bundle")
                && *client_auth == Value::Text("required".to_owned()));
        (!listen.ip().is_loopback() && !is_authenticated).then(|| ConfigError::Conflict {
            problem: format!(
                "{} is not a loopback address, and NBD has no authentication without client \
                 certificates",
                self.said("block", "listen")
            ),
            cure: "set tls.certificate, tls.private_key and block.client_ca_bundle, or listen on \
                   127.0.0.1"
                .to_owned(),
        })
    }

    fn block_key_needs(&self, name: &str, (section, needed): (&str, &str)) -> Option<ConfigError> {
        let is_idle = self.is_set("block", name) && !self.is_set(section, needed);
        is_idle.then(|| ConfigError::Conflict {
            problem: format!(
                "{} is set, but there is no {section}.{needed}",
                self.said("block", name)
            ),
            cure: format!("set {section}.{needed}, or remove block.{name}"),
        })
    }

    fn block_socket(&self) -> Option<ConfigError> {
        let path = |section| self.settings.named(section, "unix_socket").map(|it| &it.value);
        (path("block")? == path("server")?).then(|| ConfigError::Conflict {
            problem: format!(
                "{} is the same path as {}",
                self.said("block", "unix_socket"),
                self.said("server", "unix_socket")
            ),
            cure: "give block.unix_socket a path of its own".to_owned(),
        })
    }
}
