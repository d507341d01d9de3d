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
mod platform;
mod privileges;
mod query;
mod reload;
mod setting;
mod share;
mod suggest;
mod table;
mod unit;
mod validate;
mod value_file;
mod wal;
mod warm;
mod write_back;

#[cfg(test)]
mod tests;

use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use nilas_base::{Glob, Secret};
use nilas_service::settings::{ClientLimits, ProxyTrust, WriteAllocate};
use nilas_shards::RingChoice;

pub use block::BlockConfig;
pub use cluster::{ClusterConfig, ClusterSecrets, PeerAddress};
pub use credential_file::{credentials_file_warnings, exposure, read_credentials_file};
pub use device::DiskDevice;
pub use error::{ConfigError, ConfigErrors, ConfigWarning};
pub use file_stamp::FileStamp;
pub use flag::Task;
pub use help::{help_text, reference_markdown, wrapped};
pub use key::{Key, KeyIndex, sections};
pub use kind::{Kind, Value};
pub use log::{LogLevel, start_log};
pub use period::parse_period;
pub use platform::{PlatformConfig, SandboxMode};
pub use privileges::drop_privileges;
pub use query::{QueryConfig, QueryRole, SearchConfig, endpoint_url};
pub use setting::{Setting, SettingId, Settings, Source};
pub use suggest::{nearest, nearest_setting};
pub use table::KEYS;
pub use unit::{duration_text, parse_duration, parse_size, size_text};
pub use wal::{PostgresConnection, WalConfig};
pub use write_back::WriteBackConfig;

use nilas_shards::area::AreaPolicies;
use nilas_shards::device::DevicePlan;
use nilas_shards::eviction::EvictionKind;

use nilas_catalog_client::CatalogSettings;
use nilas_origin::{BucketGroup, OriginSettings, SigningKey};
use nilas_service::access::{LimitNumbers, Scope, TableChecks, Unproven};
use nilas_service::settings::Prices;

use nilas_service::settings::TablesSettings;
use nilas_service::settings::TelemetrySettings;
use nilas_service::tls::TlsSettings;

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
    Validated,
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
    /// Which buckets are served: a bucket that one of these fits.
    pub buckets_allow: Vec<Glob>,
    /// Which of them no client may write to.
    pub buckets_read_only: Vec<Glob>,
    /// Which of them may be read without a signature.
    pub buckets_public: Vec<Glob>,
    /// Buckets that are at other origins than `origin`.
    pub bucket_groups: Vec<BucketGroup>,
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
    /// The cache device, if there is one.
    pub disk: Option<DiskConfig>,
    /// The cluster, if the node is a member of one.
    pub cluster: Option<ClusterConfig>,
    /// The write-back store and layout, if the node has them.
    pub write_back: Option<WriteBackConfig>,
    /// The Postgres servers whose WAL is received.
    pub wal: Vec<WalConfig>,
    /// The block devices, if the node serves any.
    pub block: Option<BlockConfig>,
    /// The settings of `nilas-query`, which the node ignores.
    pub query: QueryConfig,
    /// The settings of vector search and graph traversal in `nilas-query`.
    pub search: SearchConfig,
    /// What one client may take.
    pub limits: LimitsConfig,
    /// The admin port's CPU budget.
    pub admin_cpu: CpuShares,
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

/// `[server]`.
#[derive(Clone, Debug)]
pub struct ServerConfig {
    /// The S3 endpoint's address; port 0 takes any free one.
    pub listen: SocketAddr,
    /// `[tls]`, where connections to `listen` use TLS.
    pub tls: Option<TlsSettings>,
    /// A Unix socket that it is served on, too.
    pub unix_socket: Option<UnixSocketConfig>,
    /// Whether connections to `listen` begin with a PROXY header, and whose are believed.
    pub proxy: Option<ProxyTrust>,
    /// The admin port's address; port 0 takes any free one.
    pub admin: SocketAddr,
    /// Whether the admin port uses the certificate of `tls`.
    pub admin_uses_tls: bool,
    /// What the admin port asks for.
    pub admin_token: Option<Secret>,
    /// The user to switch to at the start.
    pub user: Option<String>,
    /// Serving threads, `auto` already worked out.
    pub shard_count: u16,
    /// How the kernel is asked.
    pub ring: RingChoice,
    /// Whether shards are pinned to cores.
    pub pin: bool,
    /// Whether `pin` was not configured, so that a CPU quota may turn it off.
    pub pin_is_default: bool,
    /// The NUMA nodes of those cores: `all`, or a list such as `0-1,3`.
    pub numa_nodes: Option<String>,
    /// Whether large, hot ranges are spliced to sockets.
    pub zero_copy: bool,
    /// Domains of virtual-host requests, in lower case.
    pub domains: Vec<String>,
    /// How it shuts down.
    pub drain: DrainConfig,
}

/// The `drain_` keys of `[server]`.
#[derive(Clone, Copy, Debug)]
pub struct DrainConfig {
    /// How long a stopping node still accepts connections.
    pub delay: Duration,
    /// How long it then waits for a request on an idle connection.
    pub idle_timeout: Duration,
    /// How long it then waits for requests in flight.
    pub timeout: Duration,
}

/// A Unix socket.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct UnixSocketConfig {
    /// Where its file is made.
    pub path: PathBuf,
    /// The file's mode.
    pub mode: u32,
}

/// `[origin]`.
#[derive(Clone, Debug)]
pub struct OriginConfig {
    /// Which origin, and how it is reached.
    pub settings: OriginSettings,
    /// Whether a local directory may be created: only when nobody named one.
    pub create_directory: bool,
    /// Requests in flight at the origin.
    pub in_flight_requests_max: usize,
    /// How long a read may wait for its answer's head.
    pub first_byte_timeout: Duration,
    /// How long an answer's body may stand still.
    pub body_idle_timeout: Duration,
    /// Whether the slowest reads are asked a second time.
    pub hedge: bool,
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

/// `[auth]`.
#[derive(Clone, Debug)]
pub struct AuthConfig {
    /// Where more credentials stand; followed while the node runs.
    pub credentials_file: Option<PathBuf>,
    /// Requests without a signature.
    pub anonymous: Unproven,
    /// Requests with a signature of version 2.
    pub sigv2: Unproven,
    /// What session credentials are sealed with.
    pub session_secret: Option<Secret>,
}

/// `[cache]`. Budgets are for the whole node; each shard gets an equal share.
#[derive(Clone, Debug)]
pub struct CacheConfig {
    /// The data store's memory.
    pub data_bytes: u64,
    /// The metadata store's memory.
    pub metadata_bytes: u64,
    /// The mappings' memory.
    pub mapping_bytes: u64,
    /// A block's length, a power of two.
    pub block_bytes: u64,
    /// Who leaves the data store and the metadata store.
    pub eviction: EvictionKind,
    /// How long a mutable object is served unasked.
    pub mutable_ttl: Duration,
    /// How long an identity is believed to be allowed an immutable object.
    pub authorisation_ttl: Duration,
    /// How long a key is not believed after a write of unknown outcome.
    pub ambiguous_write_hold: Duration,
    /// How long after that it is still served while the origin gives no answer.
    pub stale_if_error: Duration,
    /// Which uploads populate the cache as they pass.
    pub write_allocate: WriteAllocate,
    /// Patterns of `bucket/key` for objects that never change.
    pub immutable_globs: Vec<Glob>,
}

/// `[disk]`. Budgets are for each device, and for all shards together.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DiskConfig {
    /// The path of the first device.
    pub path: PathBuf,
    /// All devices: at least one.
    pub devices: Vec<DiskDevice>,
    /// Of the data stores, on a device without a size of its own.
    pub data_bytes: u64,
    /// Of the metadata stores.
    pub metadata_bytes: u64,
    /// Of the mappings.
    pub mapping_bytes: u64,
    /// What of the data is written under pressure, and what stays of both.
    pub policies: AreaPolicies,
}

/// `[limits]`.
#[derive(Clone, Debug)]
pub struct LimitsConfig {
    /// Connections on each shard.
    pub connections_per_shard_max: usize,
    /// How long a head may take from its first byte.
    pub header_timeout: Duration,
    /// How long a request's body may stand still.
    pub body_idle_timeout: Duration,
    /// How long a client may take none of an answer.
    pub send_idle_timeout: Duration,
    /// The same, while others wait for the memory that it keeps.
    pub send_stall_max: Duration,
    /// Memory for bodies on their way that are in no store, over all shards.
    pub buffer_bytes: u64,
    /// How long a connection may wait for its next request.
    pub keep_alive_idle: Duration,
}

/// `[log]`.
#[derive(Clone, Debug)]
pub struct LogConfig {
    /// The least severe lines that are written.
    pub level: tracing::level_filters::LevelFilter,
    /// How a line looks.
    pub format: LogFormat,
    /// Where refused and administrative requests are recorded.
    pub audit_file: Option<PathBuf>,
}

/// How a log line looks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LogFormat {
    /// For people.
    Human,
    /// One JSON object a line.
    Json,
}

/// Reads flags, file and environment, and makes a configuration of them.
pub fn load(inputs: &Inputs) -> Result<Order, ConfigErrors> {
    load_with_warnings(inputs).map(|(order, _)| order)
}

/// Like [`load`], and also returns the warnings, which [`Order::Validated`] does not carry.
pub fn load_with_warnings(inputs: &Inputs) -> Result<(Order, Vec<ConfigWarning>), ConfigErrors> {
    let mut errors = Vec::new();
    let line = flag::parse(&inputs.arguments, &mut errors);
    match line.task {
        Task::Help => return Ok((Order::Help, Vec::new())),
        Task::Reference => return Ok((Order::Reference, Vec::new())),
        Task::Version => return Ok((Order::Version, Vec::new())),
        Task::Serve | Task::Check | Task::Validate => {}
    }
    let mut settings = layers(inputs, line.settings, line.file, &mut errors);
    if !errors.is_empty() {
        return Err(ConfigErrors(errors));
    }
    build::sizing::derive(&mut settings, inputs.cores, machine::memory_bytes(Path::new("/")));
    let config = build::config(settings, inputs)?;
    if line.task == Task::Validate {
        return Ok((Order::Validated, config.warnings));
    }
    let warnings = config.warnings.clone();
    Ok((Order::Run { config: Box::new(config), check_only: line.task == Task::Check }, warnings))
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

    /// `cluster.zone`, unless it is empty.
    pub fn zone(&self) -> Option<&str> {
        match &self.settings.named("cluster", "zone")?.value {
            Value::Text(zone) if !zone.is_empty() => Some(zone),
            _ => None,
        }
    }

    /// Whether `cache.write_allocate` is not set, so that uploaded data files are cached as well as metadata.
    pub fn caches_written_data_files(&self) -> bool {
        let setting = self.settings.named("cache", "write_allocate");
        self.cache.write_allocate == WriteAllocate::Metadata
            && setting.is_some_and(|setting| setting.source == Source::Default)
    }

    /// `cache.prefetch`.
    pub fn prefetches(&self) -> bool {
        self.is_true("cache", "prefetch")
    }

    /// `cache.table_checks`.
    pub fn table_checks(&self) -> TableChecks {
        match self.settings.named("cache", "table_checks").map(|setting| &setting.value) {
            Some(Value::Text(text)) if text == "none" => TableChecks::None,
            Some(Value::Text(text)) if text == "all" => TableChecks::All,
            _ => TableChecks::Vended,
        }
    }

    /// `auth.exchange`.
    pub fn exchanges_keys(&self) -> bool {
        self.is_true("auth", "exchange")
    }

    /// `monitoring.size_estimate`.
    pub fn estimates_sizes(&self) -> bool {
        self.is_true("monitoring", "size_estimate")
    }

    /// `prices.client_transfer_per_gb`.
    pub fn client_transfer_per_gb(&self) -> f64 {
        match self.settings.named("prices", "client_transfer_per_gb").map(|it| &it.value) {
            Some(Value::Decimal(scaled)) => *scaled as f64 / kind::DECIMAL_SCALE,
            _ => 0.0,
        }
    }

    /// `disk.register`.
    pub fn registers_devices(&self) -> bool {
        self.is_true("disk", "register")
    }

    /// `disk.poll`.
    pub fn polls_devices(&self) -> bool {
        self.is_true("disk", "poll")
    }

    fn is_true(&self, section: &str, name: &str) -> bool {
        let setting = self.settings.named(section, name);
        setting.is_some_and(|setting| matches!(setting.value, Value::Boolean(true)))
    }

    /// Whether neither `[[credentials]]` nor a credentials file is configured.
    pub fn lacks_credentials(&self) -> bool {
        self.settings.items(key::CREDENTIALS) == 0 && self.auth.credentials_file.is_none()
    }

    /// The credentials that are not from the credentials file.
    pub fn own_credentials(&self) -> &[ClientCredential] {
        &self.credentials[..self.credentials.len() - self.credentials_of_file]
    }

    /// What is wanted of the first cache device, if there is one.
    pub fn device_plan(&self) -> Option<DevicePlan> {
        self.device_plans().into_iter().next()
    }

    /// What is wanted of each cache device.
    pub fn device_plans(&self) -> Vec<DevicePlan> {
        let Some(disk) = &self.disk else { return Vec::new() };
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

impl From<&LimitsConfig> for ClientLimits {
    fn from(limits: &LimitsConfig) -> ClientLimits {
        ClientLimits {
            connections_max: limits.connections_per_shard_max,
            header_timeout: limits.header_timeout,
            body_idle_timeout: limits.body_idle_timeout,
            send_idle_timeout: limits.send_idle_timeout,
            send_stall_max: limits.send_stall_max,
            keep_alive_idle: limits.keep_alive_idle,
        }
    }
}

/// Shares of one core, from 0 to 1, that the admin thread may use.
#[derive(Clone, Copy, Debug)]
pub struct CpuShares {
    /// While the node is busy with S3 requests.
    pub busy: f64,
    /// At other times.
    pub idle: f64,
}
