//! What must hold between keys: budgets against blocks and shards, addresses against each other,
//! an origin's keys against its kind, and who may ask from beyond loopback.

pub(super) mod block;
pub(super) mod cluster;
pub(super) mod origin;
pub(super) mod write_back;

use std::net::SocketAddr;

use nilas_shards::device::shared_budget_min;
use nilas_shards::disk::AreaKind;

use super::build::sizing::configured_shards;
use super::error::{ConfigError, ConfigWarning};
use super::key::{CREDENTIALS, KeyIndex};
use super::kind::Value;
use super::setting::Settings;
use super::table::{self, access_log, auth, cache, credentials, disk, server, tls, tracing};
use super::unit::size_text;
use super::{CacheConfig, DiskConfig};

/// Blocks that a shard's share of a store must hold: half of it may be filling while the other
/// half is read.
const BLOCKS_PER_SHARD_MIN: u64 = 4;
/// What a store's budget must have beside them with a cache device, a shard: its buffers, and the least that its index
/// is of use with.
const DISK_TABLE_BYTES_MIN: u64 = 8 << 20;

/// Checks everything.
pub(super) fn all(
    settings: &Settings,
    stores: Stores<'_>,
    without_credentials: bool,
    errors: &mut Vec<ConfigError>,
) {
    let rules = Rules { settings };
    errors.extend(rules.addresses());
    errors.extend(rules.proxy_ports());
    errors.extend(rules.idle_keys(stores.disk.is_some()));
    errors.extend(rules.cluster());
    errors.extend(rules.nobody_to_trust());
    errors.extend(rules.exposure(without_credentials));
    errors.extend(origin::check(settings, "origin"));
    errors.extend(rules.origin_decides());
    errors.extend(tracing_headers(settings));
    errors.extend(rules.budgets(stores));
    errors.extend(stores.disk.into_iter().flat_map(|disk| rules.disk(disk, stores.cache)));
    errors.extend(stores.disk.and_then(DiskConfig::conflict));
}

/// Finds single values that parse but cannot work. Applies to the credentials file too.
pub(super) fn values(settings: &Settings, errors: &mut Vec<ConfigError>) -> Vec<ConfigWarning> {
    let mut warnings = super::pattern::check(settings, errors);
    warnings.extend(super::placeholder::check(settings, errors));
    warnings
}

fn tracing_headers(settings: &Settings) -> Option<ConfigError> {
    let Value::Secret(headers) = &settings.setting(tracing::headers)?.value else { return None };
    nilas_service::settings::parse_headers(headers.expose()).is_none().then(|| ConfigError::Value {
        place: "tracing.headers".to_owned(),
        found: "an invalid value (hidden)".to_owned(),
        expected: "name=value pairs separated by commas".to_owned(),
    })
}

/// The least that a store's budget must be.
pub(super) fn budget_min(cache: &CacheConfig, shards: u64, has_disk: bool) -> u64 {
    let tables = if has_disk { DISK_TABLE_BYTES_MIN } else { 0 };
    shards * (BLOCKS_PER_SHARD_MIN * cache.block_bytes + tables)
}

/// What shards are fed from.
#[derive(Clone, Copy)]
pub(super) struct Stores<'a> {
    pub(super) cache: &'a CacheConfig,
    pub(super) disk: Option<&'a DiskConfig>,
}

impl<'a> Stores<'a> {
    pub(super) fn new(cache: &'a CacheConfig, disk: &'a DiskConfig) -> Stores<'a> {
        Stores { cache, disk: Some(disk).filter(|disk| !disk.devices.is_empty()) }
    }

    /// The budgets that are too small for so many shards, each with its least size.
    pub(super) fn shortages(self, shards: u16) -> Vec<(KeyIndex, u64)> {
        let Stores { cache, disk } = self;
        let least = budget_min(cache, shards.into(), disk.is_some());
        let memory = memory_budgets(cache).map(|(key, bytes)| (key, bytes, least));
        let on_disk = disk.into_iter().flat_map(disk_budgets).map(|(key, kind, bytes)| {
            (key, bytes, shared_budget_min(kind, shards, cache.block_bytes))
        });
        let short = memory.into_iter().chain(on_disk).filter(|(_, bytes, least)| bytes < least);
        short.map(|(key, _, least)| (key, least)).collect()
    }
}

fn memory_budgets(cache: &CacheConfig) -> [(KeyIndex, u64); 2] {
    [(cache::data_bytes, cache.data_bytes), (cache::metadata_bytes, cache.metadata_bytes)]
}

pub(super) fn disk_budgets(disk: &DiskConfig) -> [(KeyIndex, AreaKind, u64); 3] {
    [
        (disk::data_bytes, AreaKind::Data, disk.data_bytes),
        (disk::metadata_bytes, AreaKind::Metadata, disk.metadata_bytes),
        (disk::mapping_bytes, AreaKind::Mappings, disk.mapping_bytes),
    ]
}

fn share_a_port(one: SocketAddr, other: SocketAddr) -> bool {
    let overlap =
        one.ip() == other.ip() || one.ip().is_unspecified() || other.ip().is_unspecified();
    overlap && one.port() == other.port() && one.port() != 0
}

fn counted(shards: u64) -> String {
    format!("{shards} shard{}", if shards == 1 { "" } else { "s" })
}

struct Rules<'a> {
    settings: &'a Settings,
}

impl Rules<'_> {
    fn addresses(&self) -> Option<ConfigError> {
        let (listen, admin) =
            (self.settings.read(server::listen), self.settings.read(server::admin));
        share_a_port(listen, admin).then(|| ConfigError::Conflict {
            problem: format!(
                "{} and {} share a port",
                self.said(server::listen),
                self.said(server::admin)
            ),
            cure: "change one of the ports".to_owned(),
        })
    }

    /// Refuses a catalog proxy on the port of the server or of an earlier proxy. Other sections check their own `listen`.
    fn proxy_ports(&self) -> Option<ConfigError> {
        let addresses = |section| {
            self.settings.iter().filter_map(move |(id, setting)| match setting.value {
                Value::Address(address) if id.key.key().section == section => {
                    Some((address, format!("{} ({})", id.dotted(), setting.source)))
                }
                _ => None,
            })
        };
        addresses("catalog").enumerate().find_map(|(earlier, (address, proxy))| {
            let mut others = addresses("server").chain(addresses("catalog").take(earlier));
            let (_, other) = others.find(|(other, _)| share_a_port(address, *other))?;
            Some(ConfigError::Conflict {
                problem: format!("{proxy} and {other} share a port"),
                cure: "change one of the ports".to_owned(),
            })
        })
    }

    /// A list of balancers that names none, as an empty variable of a template gives: everybody would be
    /// believed.
    fn nobody_to_trust(&self) -> Option<ConfigError> {
        let key = server::proxy_protocol_from;
        let setting = self.settings.setting(key)?;
        let is_empty = setting.value == Value::Networks(Vec::new());
        (is_empty && self.settings.is_set(key)).then(|| ConfigError::Conflict {
            problem: format!("{} is an empty list", self.said(key)),
            cure: "list the load balancers' networks, or remove it to trust every address"
                .to_owned(),
        })
    }

    /// Keys that say more of what is off: who sets one believes it to be on.
    fn idle_keys(&self, has_disk: bool) -> Vec<ConfigError> {
        let is_off =
            |key| self.settings.value(key).is_none_or(|it| *it == Value::Text("off".to_owned()));
        let state = |needed| match needed {
            server::proxy_protocol => format!("{needed} is off"),
            _ => format!("there is no {needed}"),
        };
        [
            (server::unix_socket_mode, server::unix_socket),
            (server::proxy_protocol_from, server::proxy_protocol),
            (tls::certificate, tls::private_key),
            (tls::private_key, tls::certificate),
            (tls::admin, tls::certificate),
            (tls::client_ca_bundle, tls::certificate),
            (tls::client_auth, tls::client_ca_bundle),
            (tls::client_crl, tls::client_ca_bundle),
            (tls::handshake_timeout, tls::certificate),
            (tls::buffer_bytes_per_shard, tls::certificate),
            (access_log::sample_ratio, access_log::file),
            (tracing::sample_ratio, tracing::endpoint),
            (tracing::parent_based, tracing::endpoint),
            (tracing::service_name, tracing::endpoint),
            (tracing::headers, tracing::endpoint),
            (tracing::ca_bundle, tracing::endpoint),
            (disk::data_bytes, disk::path),
            (disk::metadata_bytes, disk::path),
            (disk::mapping_bytes, disk::path),
            (disk::admission, disk::path),
            (disk::carry_over, disk::path),
        ]
        .into_iter()
        .filter(|(_, needed)| *needed != disk::path || !has_disk)
        .filter(|(key, needed)| self.settings.is_set(*key) && is_off(*needed))
        .map(|(key, needed)| ConfigError::Conflict {
            problem: format!("{} is set, but {}", self.said(key), state(needed)),
            cure: format!("set {needed}, or remove {key}"),
        })
        .collect()
    }

    fn exposure(&self, without_credentials: bool) -> Vec<ConfigError> {
        let exposed = |key| !self.settings.read::<SocketAddr>(key).ip().is_loopback();
        let mut errors = Vec::new();
        if exposed(server::listen) && without_credentials {
            errors.push(ConfigError::Conflict {
                problem: format!(
                    "{} is not a loopback address, and no credentials are configured",
                    self.said(server::listen)
                ),
                cure: "add [[credentials]] with access_key and secret_key to the file, or set \
                       NILAS_CREDENTIALS_ACCESS_KEY and NILAS_CREDENTIALS_SECRET_KEY, or listen \
                       on 127.0.0.1"
                    .to_owned(),
            });
        }
        if exposed(server::admin) && self.settings.setting(server::admin_token).is_none() {
            errors.push(ConfigError::Conflict {
                problem: format!(
                    "{} is not a loopback address, and no token is configured",
                    self.said(server::admin)
                ),
                cure: "set server.admin_token (NILAS_SERVER_ADMIN_TOKEN), or use 127.0.0.1"
                    .to_owned(),
            });
        }
        errors
    }

    /// What leaves a decision to the origin needs one that decides.
    fn origin_decides(&self) -> Vec<ConfigError> {
        if self.settings.text(table::origin::kind) == Some("s3") {
            return Vec::new();
        }
        let relays = |key: &KeyIndex| self.settings.text(*key) == Some("relay");
        let reason = match self.settings.text(table::origin::kind) {
            Some("local") => "a local directory cannot authorise requests",
            _ => "only an S3 origin can authorise S3 requests",
        };
        let conflict = |problem: String| ConfigError::Conflict {
            problem: format!("{problem}, but {reason}"),
            cure: "remove it, or set origin.kind = \"s3\"".to_owned(),
        };
        let mut errors: Vec<ConfigError> = [auth::anonymous, auth::sigv2]
            .into_iter()
            .filter(relays)
            .map(|key| conflict(self.said(key)))
            .collect();
        let named = self.settings.iter().find(|(id, _)| id.key == credentials::origin_access_key);
        errors.extend(named.map(|(id, _)| {
            conflict(format!("{CREDENTIALS}.{} has an origin_access_key", id.item))
        }));
        errors
    }

    /// The shards that are asked for; one where it is the budgets that decide.
    fn shards(&self) -> u16 {
        configured_shards(self.settings).unwrap_or(1)
    }

    fn disk(&self, disk: &DiskConfig, cache: &CacheConfig) -> Vec<ConfigError> {
        let shards = self.shards();
        disk_budgets(disk)
            .into_iter()
            .map(|(key, kind, bytes)| {
                (key, bytes, shared_budget_min(kind, shards, cache.block_bytes))
            })
            .filter(|(_, bytes, least)| bytes < least)
            .map(|(key, _, least)| ConfigError::Conflict {
                problem: format!(
                    "{} is too small for {} with blocks of {}",
                    self.said(key),
                    counted(u64::from(shards)),
                    size_text(cache.block_bytes)
                ),
                cure: format!(
                    "raise it to {} or more, or lower cache.block_bytes or server.shards",
                    size_text(least)
                ),
            })
            .collect()
    }

    fn budgets(&self, stores: Stores<'_>) -> Vec<ConfigError> {
        let cache = stores.cache;
        let shards = u64::from(self.shards());
        let least = budget_min(cache, shards, stores.disk.is_some());
        memory_budgets(cache)
            .into_iter()
            .filter(|(_, bytes)| *bytes < least)
            .map(|(key, _)| ConfigError::Conflict {
                problem: format!(
                    "{} is too small for {} of {BLOCKS_PER_SHARD_MIN} blocks of {} each{}",
                    self.said(key),
                    counted(shards),
                    size_text(cache.block_bytes),
                    if stores.disk.is_some() {
                        " plus the disk cache's index and buffers"
                    } else {
                        ""
                    }
                ),
                cure: format!(
                    "raise it to {} or more, or lower cache.block_bytes or server.shards",
                    size_text(least)
                ),
            })
            .collect()
    }

    /// `section.name = value (source)`, secrets hidden.
    fn said(&self, key: KeyIndex) -> String {
        let setting = self.settings.setting(key).expect("only what is set is told of");
        let value = super::effective::toml_value(&setting.value);
        format!("{key} = {value} ({})", setting.source)
    }
}
