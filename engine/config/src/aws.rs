//! Regions and S3 endpoints that are not configured, taken from where the AWS SDKs take them. They
//! become settings like any other, so that the effective configuration shows them with their source.

mod profile;

use std::net::{IpAddr, SocketAddr};

use nilas_origin::{AwsHost, DEFAULT_REGION, Endpoint, ProfileAddress, S3Variant};

use super::key::{BUCKET_GROUPS, CATALOGS};
use super::table::{catalog, origin, server};
use super::{ConfigError, KeyIndex, SettingId, Settings, Source, Value};

/// Fills in every S3 origin and every catalog that signs with SigV4.
pub(super) fn fill(
    settings: &mut Settings,
    variables: &[(String, String)],
    errors: &mut Vec<ConfigError>,
) {
    let groups = (0..settings.items(BUCKET_GROUPS)).map(|item| (BUCKET_GROUPS, item));
    let catalogs = (0..settings.items(CATALOGS)).map(|item| (CATALOGS, item));
    for (section, item) in std::iter::once(("origin", 0)).chain(groups).chain(catalogs) {
        let mut service = Service { settings, variables, section, item };
        let filled = match section {
            CATALOGS if service.text(catalog::auth) == Some("sigv4") => {
                service.fill_region(catalog::url, &service.profile())
            }
            "origin" | BUCKET_GROUPS if service.text(origin::kind) == Some("s3") => {
                service.fill_s3()
            }
            _ => Ok(()),
        };
        errors.extend(filled.err().filter(|error| !errors.contains(error)));
    }
}

/// One origin or catalog. A key of `[origin]` stands for the key of the same name in `section`.
struct Service<'a> {
    settings: &'a mut Settings,
    variables: &'a [(String, String)],
    section: &'static str,
    item: usize,
}

impl Service<'_> {
    fn fill_s3(&mut self) -> Result<(), ConfigError> {
        if !self.is_set(origin::endpoint) && !self.is_true("AWS_IGNORE_CONFIGURED_ENDPOINT_URLS") {
            self.take_variable(origin::endpoint, ["AWS_ENDPOINT_URL_S3", "AWS_ENDPOINT_URL"])?;
            self.refuse_own_address()?;
        }
        let profile = self.origin_profile();
        if !self.is_set(origin::endpoint) {
            self.take_from_profile(origin::endpoint, &profile, profile.endpoint.as_deref())?;
            let addressing = profile.is_virtual_host.then_some("virtual_host");
            self.take_from_profile(origin::addressing, &profile, addressing)?;
        }
        self.fill_region(origin::endpoint, &profile)?;
        if self.is_set(origin::endpoint) {
            return Ok(());
        }
        let variant = S3Variant {
            is_fips: profile.is_fips || self.is_true("AWS_USE_FIPS_ENDPOINT"),
            is_dual_stack: profile.is_dual_stack || self.is_true("AWS_USE_DUALSTACK_ENDPOINT"),
        };
        let region = self.text(origin::region).expect("it was filled in");
        let host = variant.host(region).ok_or_else(|| ConfigError::Conflict {
            problem: format!("{} is not an AWS region", self.describe(origin::region)),
            cure: format!(
                "name one, such as \"eu-central-1\", or set {} for another store",
                self.id(origin::endpoint).dotted()
            ),
        })?;
        self.set(origin::endpoint, format!("https://{host}"));
        Ok(())
    }

    /// The setting, else the region in the host of the key `address`, else the environment's, else the profile's.
    fn fill_region(
        &mut self,
        address: KeyIndex,
        profile: &ProfileAddress,
    ) -> Result<(), ConfigError> {
        if self.is_set(origin::region) {
            return Ok(());
        }
        let endpoint = self.endpoint(address);
        match endpoint.as_ref().and_then(|it| AwsHost::parse(it.host())?.region()) {
            Some(region) => self.set(origin::region, region.to_owned()),
            None => {
                self.take_variable(origin::region, ["AWS_REGION", "AWS_DEFAULT_REGION"])?;
                self.take_from_profile(origin::region, profile, profile.region.as_deref())?;
            }
        }
        // `aws-global` is the SDKs' name for the global endpoint.
        if matches!(self.text(origin::region), None | Some("aws-global")) {
            self.set(origin::region, DEFAULT_REGION.to_owned());
        }
        Ok(())
    }

    /// A shell that is set up for the node's clients names the node in `AWS_ENDPOINT_URL`.
    fn refuse_own_address(&self) -> Result<(), ConfigError> {
        match self.endpoint(origin::endpoint) {
            Some(endpoint) if self.is_own_address(&endpoint) => Err(ConfigError::Conflict {
                problem: format!("{} is this node's own address", self.describe(origin::endpoint)),
                cure: format!("unset the variable, or set {}", self.id(origin::endpoint).dotted()),
            }),
            _ => Ok(()),
        }
    }

    fn is_own_address(&self, endpoint: &Endpoint) -> bool {
        let listen = self.settings.value(server::listen);
        matches!(listen, Some(Value::Address(listen)) if reaches(endpoint, *listen))
    }

    fn take_variable(&mut self, key: KeyIndex, names: [&str; 2]) -> Result<(), ConfigError> {
        let found = names.into_iter().find_map(|name| Some((name, self.variable(name)?)));
        let Some((name, text)) = found else { return Ok(()) };
        let (id, source) = (self.id(key), Source::Variable(name.to_owned()));
        let value = id.key.key().kind.parse_text(text).map_err(|it| source.refusal(id, it))?;
        self.settings.set(id, value, source);
        Ok(())
    }

    /// An empty variable counts as unset.
    fn variable(&self, name: &str) -> Option<&str> {
        let (_, value) = self.variables.iter().find(|(other, _)| other == name)?;
        Some(value.trim()).filter(|value| !value.is_empty())
    }

    fn is_true(&self, name: &str) -> bool {
        self.variable(name).is_some_and(|value| value.eq_ignore_ascii_case("true"))
    }

    fn id(&self, key: KeyIndex) -> SettingId {
        let key = key.in_section(self.section).expect("the section has this key");
        SettingId { item: self.item, key }
    }

    fn is_set(&self, key: KeyIndex) -> bool {
        self.settings.get(self.id(key)).is_some_and(|it| it.source != Source::Default)
    }

    fn text(&self, key: KeyIndex) -> Option<&str> {
        match &self.settings.get(self.id(key))?.value {
            Value::Text(text) => Some(text),
            _ => None,
        }
    }

    fn endpoint(&self, key: KeyIndex) -> Option<Endpoint> {
        let without_path: Vec<&str> = self.text(key)?.split('/').take(3).collect();
        Endpoint::parse(&without_path.join("/")).ok()
    }

    fn set(&mut self, key: KeyIndex, text: String) {
        self.settings.set(self.id(key), Value::Text(text), Source::Default);
    }

    fn describe(&self, key: KeyIndex) -> String {
        let setting = self.settings.get(self.id(key)).expect("only what is set is described");
        let value = super::effective::toml_value(&setting.value);
        format!("{} = {value} ({})", self.id(key).dotted(), setting.source)
    }
}

fn reaches(endpoint: &Endpoint, listen: SocketAddr) -> bool {
    let is_own_host = match endpoint.host().parse::<IpAddr>() {
        Ok(ip) => ip == listen.ip() || (ip.is_loopback() && listen.ip().is_unspecified()),
        Err(_) => {
            endpoint.host() == "localhost"
                && (listen.ip().is_loopback() || listen.ip().is_unspecified())
        }
    };
    is_own_host && endpoint.port() == listen.port()
}

#[cfg(test)]
mod tests;
