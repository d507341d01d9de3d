//! Configuration: one TOML file, each key overridable by environment and flag, all from one table.
//! [`load`] reads every layer and gives typed values, or everything that is wrong at once.
//! Every process applies three parts in the same way, so those are here too: `log`, `live_credentials` and `privileges`.

mod aws;
mod block;
mod bucket_group;
mod build;
mod catalog;
mod cluster;
mod credential;
mod credential_file;
mod device;
mod effective;
mod environment;
mod error;
mod file;
mod file_stamp;
mod flag;
mod headers;
mod help;
mod item;
mod key;
mod kind;
mod list;
pub mod live_credentials;
mod log;
mod machine;
mod pattern;
mod period;
mod placeholder;
mod privileges;
mod query;
mod reload;
mod setting;
mod share;
mod suggest;
mod table;
mod typed;
mod unit;
mod validate;
mod value_file;
mod wal;
mod warm;
mod write_back;

#[cfg(test)]
mod tests;

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use nilas_base::Secret;
use nilas_catalog_client::CatalogSettings;
use nilas_origin::rules::Encryption;
use nilas_origin::{BucketGroup, OriginSettings, SigningKey};
use nilas_service::access::{LimitNumbers, Scope};
use nilas_service::memory::usable_bytes;
use nilas_service::settings::{Prices, ShareRule, TablesSettings, TelemetrySettings};
use nilas_shards::device::DevicePlan;

pub use cluster::{ClusterSecrets, PeerAddress};
pub use credential_file::{exposure, read_credentials_file};
pub(crate) use device::DiskDevice;
pub use error::ConfigWarning;
pub(crate) use error::{ConfigError, ConfigErrors};
pub use file_stamp::FileStamp;
pub(crate) use flag::Task;
pub use help::{help_text, reference_markdown, wrapped};
pub use key::{Key, KeyIndex, sections};
pub(crate) use kind::Kind;
pub use kind::Value;
pub use log::{LogLevel, start_log};
pub use period::parse_period;
pub use privileges::drop_privileges;
pub use query::endpoint_url;
pub use setting::{SettingId, Settings, Source};
pub use suggest::{nearest, nearest_setting};
pub(crate) use table::{
    AuthConfig, BlockConfig, BucketsConfig, DiskConfig, LogConfig, LogFormat, MonitoringConfig,
    OriginConfig,
};
pub use table::{
    CacheConfig, ClusterConfig, CpuShares, DrainConfig, LimitsConfig, PlatformConfig, QueryConfig,
    QueryRole, SandboxMode, SearchConfig, ServerConfig, UnixSocketConfig, WriteBackConfig,
};
pub use unit::{duration_text, parse_duration, parse_size, size_text};
pub use wal::WalConfig;

/// What configuration is made from.
#[derive(Clone, Debug, Default)]
pub struct Inputs {
    /// The command line without the program's name.
    pub arguments: Vec<String>,
    /// The environment.
    pub variables: Vec<(String, String)>,
    /// Cores that this process may use, within its CPU quota.
    pub cores: usize,
}

/// What [`load`] found to do.
#[derive(Clone, Debug)]
pub enum Order {
    /// Serve, or check whether it would serve.
    Run {
        /// The typed values.
        config: Box<Config>,
        /// Whether only to check.
        check_only: bool,
    },
    /// Nothing: the configuration was only to be validated, and is valid.
    Validated { warnings: Vec<ConfigWarning> },
    /// Print the flags.
    Help,
    /// Print every key.
    Reference,
    /// Print the version.
    Version,
}

/// The node's configuration, checked as a whole.
#[derive(Clone, Debug)]
pub struct Config {
    /// Addresses and threads.
    pub server: ServerConfig,
    /// Where the objects are.
    pub origin: OriginConfig,
    /// Which buckets are served.
    pub buckets: BucketsConfig,
    /// Buckets that are at other origins than `origin`.
    pub bucket_groups: Vec<BucketGroup>,
    /// The encryption that each of [`Config::origins`] asks for.
    pub encryption: Vec<Encryption>,
    /// Who may ask. Empty on loopback where none are configured: then one is to be generated.
    pub credentials: Vec<ClientCredential>,
    /// How many of them, the last ones, stand in the credentials file.
    pub credentials_of_file: usize,
    /// The catalogs that are watched.
    pub catalogs: Vec<CatalogSettings>,
    /// What is done for their tables.
    pub tables: TablesSettings,
    /// What is done with requests that prove nothing.
    pub auth: AuthConfig,
    /// What is kept, and for how long.
    pub cache: CacheConfig,
    /// How the cache is divided, in the order of the rules.
    pub shares: Vec<ShareRule>,
    /// The cache devices.
    pub disk: DiskConfig,
    /// The cluster, if the node is a member of one.
    pub cluster: Option<ClusterConfig>,
    /// The write-back store and layout, if the node has them.
    pub write_back: Option<WriteBackConfig>,
    /// `write_back.stop_timeout`, which has a value without a store too.
    pub stop_timeout: Duration,
    /// The Postgres servers whose WAL is received.
    pub wal: Vec<WalConfig>,
    /// The block devices, if the node serves any.
    pub block: Option<BlockConfig>,
    /// The settings of `nilas-query`, which the node ignores.
    pub query: QueryConfig,
    /// The settings of vector search and graph traversal in `nilas-query`.
    pub search: SearchConfig,
    /// The settings of `nilas-platform`.
    pub platform: PlatformConfig,
    /// What one client may take.
    pub limits: LimitsConfig,
    /// The size estimate and the admin port's CPU budget.
    pub monitoring: MonitoringConfig,
    /// What the origin charges.
    pub prices: Prices,
    /// What is recorded of single requests.
    pub telemetry: TelemetrySettings,
    /// What is logged.
    pub log: LogConfig,
    /// Every value and its source, for people.
    pub settings: Settings,
    /// Settings that do not do what they appear to.
    pub warnings: Vec<ConfigWarning>,
}

/// A key that clients may sign with.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ClientCredential {
    /// Its public half.
    pub access_key: String,
    /// Its secret half.
    pub secret_key: Secret,
    /// What its requests are signed with for the origin, instead of the node's own key.
    pub origin_key: Option<Arc<SigningKey>>,
    /// What it may do.
    pub scope: Scope,
    /// How much of it.
    pub limits: LimitNumbers,
}

impl ClientCredential {
    /// One that may do everything, as the node itself.
    pub fn new(access_key: impl Into<String>, secret_key: impl Into<String>) -> ClientCredential {
        ClientCredential {
            access_key: access_key.into(),
            secret_key: Secret::new(secret_key),
            origin_key: None,
            scope: Scope::default(),
            limits: LimitNumbers::default(),
        }
    }
}

/// Reads flags, file and environment, and makes a configuration of them.
pub fn load(inputs: &Inputs) -> Result<Order, ConfigErrors> {
    let mut errors = Vec::new();
    let line = flag::parse(&inputs.arguments, &mut errors);
    match line.task {
        Task::Help => return Ok(Order::Help),
        Task::Reference => return Ok(Order::Reference),
        Task::Version => return Ok(Order::Version),
        Task::Serve | Task::Check | Task::Validate => {}
    }
    let mut settings = layers(inputs, line.settings, line.file, &mut errors);
    if !errors.is_empty() {
        return Err(ConfigErrors(errors));
    }
    build::sizing::derive(&mut settings, inputs.cores, usable_bytes(Path::new("/")));
    let config = build::config(settings, inputs)?;
    if line.task == Task::Validate {
        return Ok(Order::Validated { warnings: config.warnings });
    }
    Ok(Order::Run { config: Box::new(config), check_only: line.task == Task::Check })
}

fn layers(
    inputs: &Inputs,
    flags: Settings,
    file_flag: Option<PathBuf>,
    errors: &mut Vec<ConfigError>,
) -> Settings {
    let path = file_path(inputs, file_flag);
    let file = path.map(|path| file::read(&path, errors)).unwrap_or_default();
    let exempt: Vec<String> =
        [&file, &flags].into_iter().flat_map(credential::secret_variables).collect();
    let mut settings = Settings::defaults();
    settings.overlay(file);
    settings.overlay(environment::parse(&inputs.variables, &exempt, errors));
    settings.overlay(flags);
    settings.fill_items();
    value_file::resolve(&mut settings, errors);
    pattern::normalise(&mut settings);
    aws::fill(&mut settings, &inputs.variables, errors);
    settings
}

fn file_path(inputs: &Inputs, flag: Option<PathBuf>) -> Option<PathBuf> {
    let named = inputs.variables.iter().find(|(name, _)| name == environment::FILE_VARIABLE);
    flag.or_else(|| named.map(|(_, value)| PathBuf::from(value)))
}

impl Config {
    /// Every origin, in the order in which [`nilas_origin::Routes`] numbers them.
    pub fn origins(&self) -> impl Iterator<Item = &OriginSettings> {
        std::iter::once(&self.origin.settings)
            .chain(self.bucket_groups.iter().map(|group| &group.origin))
    }

    /// Whether neither `[[credentials]]` nor a credentials file is configured.
    pub fn lacks_credentials(&self) -> bool {
        self.settings.items(key::CREDENTIALS) == 0 && self.auth.credentials_file.is_none()
    }

    /// The credentials that are not from the credentials file.
    pub fn own_credentials(&self) -> &[ClientCredential] {
        &self.credentials[..self.credentials.len() - self.credentials_of_file]
    }

    /// What is wanted of each cache device.
    pub fn device_plans(&self) -> Vec<DevicePlan> {
        let disk = &self.disk;
        let plan = |device: &DiskDevice| DevicePlan {
            path: device.path.clone(),
            shards: self.server.shard_count,
            data_bytes: device.data_bytes.unwrap_or(disk.data_bytes),
            metadata_bytes: disk.metadata_bytes,
            mapping_bytes: disk.mapping_bytes,
            block_bytes: self.cache.block_bytes,
        };
        disk.devices.iter().map(plan).collect()
    }

    /// The configuration as TOML, each value with its source, secrets hidden.
    pub fn effective_text(&self) -> String {
        effective::text(&self.settings)
    }

    /// The configuration as `{"section.key": {"value", "source"}}`, secrets hidden.
    pub fn effective_json(&self) -> serde_json::Value {
        effective::json(&self.settings)
    }
}
