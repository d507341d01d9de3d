//! From settings to typed values. Every key of the table is read here, by `credential` or by `catalog`.
//! Nothing is judged: `validate` has done that, `kind` has bounded each value.

mod block;
mod platform;
mod query;
pub(super) mod sizing;

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

use nilas_base::{Glob, Secret};
use nilas_origin::rules::Encryption;
use nilas_origin::{
    Addressing, CloudService, CloudSettings, CredentialSource, LocalDirectorySettings,
    OriginSettings, S3Settings,
};
use nilas_service::access::Unproven;
use nilas_service::settings::Prices;
use nilas_service::settings::{HeatSettings, Prefetch, TablesSettings, WarmRule};
use nilas_service::settings::{ProxyTrust, WriteAllocate};
use nilas_service::settings::{TelemetrySettings, TracingSettings};
use nilas_service::tls::TlsSettings;
use nilas_shards::RingChoice;
use nilas_shards::admission::AdmissionKind;
use nilas_shards::area::AreaPolicies;
use nilas_shards::carry_over::CarryOverKind;
use nilas_shards::eviction::EvictionKind;
use tracing::level_filters::LevelFilter;

use super::error::{ConfigError, ConfigErrors};
use super::kind::{DECIMAL_SCALE, Value};
use super::setting::{Settings, Source};
use super::validate::Stores;
use super::{
    AuthConfig, CacheConfig, Config, DiskConfig, Inputs, LimitsConfig, LogConfig, LogFormat,
    OriginConfig, ServerConfig, UnixSocketConfig, catalog, credential, validate, warm,
};
use crate::{ClusterConfig, ClusterSecrets, CpuShares, PeerAddress, WriteBackConfig};

/// Makes a configuration of `settings`, and checks it as a whole.
pub(super) fn config(mut settings: Settings, inputs: &Inputs) -> Result<Config, ConfigErrors> {
    super::wal::hide_passwords(&mut settings);
    let mut errors: Vec<ConfigError> = Vec::new();
    let reader = Reader::new(&settings);
    let auth = auth(&reader);
    let mut credentials = credential::read_all(&settings, inputs, &mut errors);
    let mut warnings = validate::values(&settings, &mut errors);
    let path = auth.credentials_file.as_deref();
    let of_file = credential::of_file(path, &credentials, &mut errors, &mut warnings);
    warnings.extend(warm::disabled(&settings));
    warnings.extend(validate::cluster::warning(&settings));
    warnings.extend(validate::write_back::warning(&settings));
    let credentials_of_file = of_file.len();
    credentials.extend(of_file);
    let catalogs = catalog::read_all(&settings, &mut errors);
    let rules = warm::read_all(&settings, !catalogs.is_empty(), &mut errors);
    super::share::check(&settings, &mut errors);
    let cache = cache(&reader);
    let disk = disk(&reader);
    let bucket_groups =
        super::bucket_group::read_all(&settings, limits(&reader).buffer_bytes, &mut errors);
    let is_open_to_nobody = credentials.is_empty() && auth.credentials_file.is_none();
    let stores = Stores { cache: &cache, disk: disk.as_ref() };
    validate::all(&settings, stores, is_open_to_nobody, &mut errors);
    errors.extend(validate::write_back::check(&settings));
    errors.extend(validate::block::check(&settings));
    let wal = super::wal::read_all(&settings, &mut errors);
    let secrets = super::cluster::secret::read(&settings, &mut errors);
    if !errors.is_empty() {
        return Err(ConfigErrors(errors));
    }
    let server = server(&reader, stores, inputs.cores);
    warnings.extend(sizing::unused_cores(&reader, stores, inputs.cores));
    let sampled_shards = if catalogs.is_empty() { 0 } else { server.shard_count };
    Ok(Config {
        server,
        origin: origin(&reader),
        buckets_allow: reader.globs("buckets", "allow"),
        buckets_read_only: reader.globs("buckets", "read_only"),
        buckets_public: reader.globs("buckets", "public"),
        bucket_groups,
        credentials,
        credentials_of_file,
        catalogs,
        tables: tables(&reader, stores, rules, sampled_shards),
        cluster: cluster(&reader, stores, secrets),
        write_back: write_back(&reader),
        wal,
        block: block::read(&reader),
        query: query::read(&reader),
        search: query::search(&reader),
        auth,
        cache,
        disk,
        limits: limits(&reader),
        admin_cpu: admin_cpu(&reader),
        prices: prices(&reader),
        telemetry: telemetry(&reader),
        log: log(&reader),
        settings,
        warnings,
    })
}

fn server(reader: &Reader<'_>, stores: Stores<'_>, cores: usize) -> ServerConfig {
    ServerConfig {
        listen: reader.address("server", "listen"),
        tls: tls(reader),
        unix_socket: unix_socket(reader),
        proxy: proxy(reader),
        admin: reader.address("server", "admin"),
        admin_uses_tls: matches!(reader.value("tls", "admin"), Value::Boolean(true)),
        admin_token: reader.secret("server", "admin_token"),
        user: reader.optional_text("server", "user"),
        shard_count: match reader.value("server", "shards") {
            Value::Count(count) => u16::try_from(*count).expect("the table bounds it"),
            _ => sizing::shard_count_auto(reader, stores, cores),
        },
        ring: match reader.text("server", "ring").as_str() {
            "io_uring" => RingChoice::IoUring,
            "epoll" => RingChoice::Epoll,
            _ => RingChoice::Auto,
        },
        pin: matches!(reader.value("server", "pin"), Value::Boolean(true)),
        pin_is_default: reader.is_default("server", "pin"),
        numa_nodes: reader.optional_text("server", "numa_nodes"),
        zero_copy: matches!(reader.value("server", "zero_copy"), Value::Boolean(true)),
        domains: match reader.value("server", "domains") {
            Value::Names(names) => names.clone(),
            other => reader.mistaken(other),
        },
        drain: super::DrainConfig {
            delay: reader.duration("server", "drain_delay"),
            idle_timeout: reader.duration("server", "drain_idle_timeout"),
            timeout: reader.duration("server", "drain_timeout"),
        },
    }
}

fn tls(reader: &Reader<'_>) -> Option<TlsSettings> {
    let private_key = reader.path("tls", "private_key");
    Some(TlsSettings {
        client_ca_bundle: reader.path("tls", "client_ca_bundle"),
        client_crl: reader.path("tls", "client_crl"),
        requires_client_certificate: reader.text("tls", "client_auth") == "required",
        handshake_timeout: reader.duration("tls", "handshake_timeout"),
        buffer_bytes_per_shard: reader.size("tls", "buffer_bytes_per_shard"),
        certificate: reader.path("tls", "certificate")?,
        private_key: private_key.expect("checked by `validate`"),
    })
}

fn unix_socket(reader: &Reader<'_>) -> Option<UnixSocketConfig> {
    let mode = match reader.text("server", "unix_socket_mode").as_str() {
        "0600" => 0o600,
        "0666" => 0o666,
        _ => 0o660,
    };
    reader.path("server", "unix_socket").map(|path| UnixSocketConfig { path, mode })
}

fn proxy(reader: &Reader<'_>) -> Option<ProxyTrust> {
    let networks = match reader.value("server", "proxy_protocol_from") {
        Value::Networks(networks) => networks.clone(),
        other => reader.mistaken(other),
    };
    let is_on = reader.text("server", "proxy_protocol") == "v2";
    is_on.then_some(ProxyTrust { networks })
}

fn origin(reader: &Reader<'_>) -> OriginConfig {
    OriginConfig {
        settings: origin_settings(reader),
        create_directory: reader.is_default("origin", "path"),
        in_flight_requests_max: reader.count("origin", "in_flight_requests_max"),
        first_byte_timeout: reader.duration("origin", "first_byte_timeout"),
        body_idle_timeout: reader.duration("origin", "body_idle_timeout"),
        hedge: matches!(reader.value("origin", "hedge"), Value::Boolean(true)),
    }
}

/// The `[origin]` of settings that were checked.
pub(super) fn origin_of(settings: &Settings) -> OriginSettings {
    origin_settings(&Reader::new(settings))
}

/// The encryption of `[origin]`. The error says how to correct the settings.
pub(super) fn encryption_of(settings: &Settings) -> Result<Encryption, String> {
    encryption(&Reader::new(settings))
}

fn encryption(reader: &Reader<'_>) -> Result<Encryption, String> {
    let text = |name| reader.optional_text("origin", name);
    Encryption::new(text("encryption").as_deref(), text("kms_key_id").as_deref())
}

fn origin_settings(reader: &Reader<'_>) -> OriginSettings {
    match reader.text("origin", "kind").as_str() {
        "s3" => OriginSettings::S3(s3(reader)),
        "azure" => cloud(reader, azure(reader)),
        "gcs" => cloud(reader, gcs(reader)),
        _ => OriginSettings::LocalDirectory(LocalDirectorySettings {
            path: reader.path("origin", "path").expect("it has a default"),
            first_byte_latency: reader.duration("origin", "first_byte_latency"),
        }),
    }
}

fn azure(reader: &Reader<'_>) -> CloudService {
    CloudService::Azure {
        account: reader.optional_text("origin", "account").unwrap_or_default(),
        account_key: reader.secret("origin", "account_key"),
        sas_token: reader.secret("origin", "sas_token"),
    }
}

fn gcs(reader: &Reader<'_>) -> CloudService {
    CloudService::Gcs { service_account_file: reader.path("origin", "service_account_file") }
}

fn cloud(reader: &Reader<'_>, service: CloudService) -> OriginSettings {
    OriginSettings::Cloud(CloudSettings {
        service,
        endpoint: reader.optional_text("origin", "endpoint"),
        is_anonymous: reader.text("origin", "credentials") == "anonymous",
        ca_bundle: reader.path("origin", "ca_bundle"),
        write_timeout: reader.duration("origin", "write_timeout"),
    })
}

fn s3(reader: &Reader<'_>) -> S3Settings {
    S3Settings {
        endpoint: reader.optional_text("origin", "endpoint").expect("`aws` fills it in"),
        region: reader.text("origin", "region"),
        addressing: match reader.text("origin", "addressing").as_str() {
            "virtual_host" => Addressing::VirtualHost,
            _ => Addressing::Path,
        },
        credentials: origin_credentials(reader),
        ca_bundle: reader.path("origin", "ca_bundle"),
        write_timeout: reader.duration("origin", "write_timeout"),
    }
}

fn origin_credentials(reader: &Reader<'_>) -> CredentialSource {
    let access_key = reader.optional_text("origin", "access_key");
    let secret_key = reader.secret("origin", "secret_key");
    let session_token = reader.secret("origin", "session_token");
    let profile = reader.optional_text("origin", "profile");
    if reader.text("origin", "credentials") == "anonymous" {
        return CredentialSource::Anonymous;
    }
    match (access_key, secret_key) {
        (Some(access_key), Some(secret_key)) => CredentialSource::Keys {
            access_key,
            secret_key: secret_key.expose().to_owned(),
            session_token: session_token.map(|token| token.expose().to_owned()),
        },
        _ => CredentialSource::Default { profile },
    }
}

fn auth(reader: &Reader<'_>) -> AuthConfig {
    let unproven = |name: &str| match reader.text("auth", name).as_str() {
        "relay" => Unproven::Relay,
        _ => Unproven::Deny,
    };
    // `Config::exchanges_keys` has this one.
    reader.value("auth", "exchange");
    AuthConfig {
        credentials_file: reader.path("auth", "credentials_file"),
        anonymous: unproven("anonymous"),
        sigv2: unproven("sigv2"),
        session_secret: reader.secret("auth", "session_secret"),
    }
}

fn cache(reader: &Reader<'_>) -> CacheConfig {
    // `Config::prefetches` and `Config::table_checks` have these.
    reader.value("cache", "prefetch");
    reader.value("cache", "table_checks");
    CacheConfig {
        data_bytes: reader.size("cache", "data_bytes"),
        metadata_bytes: reader.size("cache", "metadata_bytes"),
        mapping_bytes: reader.size("cache", "mapping_bytes"),
        block_bytes: reader.size("cache", "block_bytes"),
        eviction: EvictionKind::named(&reader.text("cache", "eviction"))
            .expect("the table has its names"),
        mutable_ttl: reader.duration("cache", "mutable_ttl"),
        stale_if_error: reader.duration("cache", "stale_if_error"),
        authorisation_ttl: reader.duration("cache", "authorisation_ttl"),
        ambiguous_write_hold: reader.duration("cache", "ambiguous_write_hold"),
        write_allocate: WriteAllocate::named(&reader.text("cache", "write_allocate")),
        immutable_globs: reader.globs("cache", "immutable_globs"),
    }
}

/// What is on the device counts where there is one: all that is in memory is there, too.
fn tables(
    reader: &Reader<'_>,
    stores: Stores<'_>,
    rules: Vec<WarmRule>,
    sampled_shards: u16,
) -> TablesSettings {
    let Stores { cache, disk } = stores;
    let kept = |memory: u64, on_disk: Option<u64>| on_disk.unwrap_or(0).max(memory);
    TablesSettings {
        warms: matches!(reader.value("tables", "warm"), Value::Boolean(true)),
        page_indexes: matches!(reader.value("tables", "page_indexes"), Value::Boolean(true)),
        requests_max: reader.count("tables", "requests_max"),
        bytes_per_second: reader.size("tables", "bytes_per_second"),
        memory_bytes: reader.size("tables", "memory_bytes"),
        footer_bytes: reader.size("tables", "footer_bytes"),
        metadata_bytes: kept(cache.metadata_bytes, disk.map(DiskConfig::all_metadata_bytes)),
        data_bytes: kept(cache.data_bytes, disk.map(DiskConfig::all_data_bytes)),
        rules,
        heat: heat(reader, disk, sampled_shards),
    }
}

fn heat(reader: &Reader<'_>, disk: Option<&DiskConfig>, shards: u16) -> HeatSettings {
    let beside_cache = disk.and_then(DiskConfig::heat_file);
    HeatSettings {
        shards,
        samples_max: reader.count("heat", "samples_max"),
        half_life: reader.duration("heat", "half_life"),
        memory_bytes: reader.size("heat", "memory_bytes"),
        checkpoint_file: reader
            .path("heat", "checkpoint_file")
            .or(beside_cache)
            .filter(|_| shards > 0),
        checkpoint_interval: reader.duration("heat", "checkpoint_interval"),
        read_only_buckets: reader.globs("buckets", "read_only"),
        publishes: matches!(reader.value("heat", "publish"), Value::Boolean(true)),
        prefetch: match reader.text("heat", "prefetch").as_str() {
            "off" => Prefetch::Off,
            "compactions" => Prefetch::Compactions,
            _ => Prefetch::CompactionsAndAppends,
        },
        passes_min: reader.count("heat", "hot_percent") as f64 / 100.0,
    }
}

/// Its keys are read whether there is a device or not.
fn disk(reader: &Reader<'_>) -> Option<DiskConfig> {
    let [data_bytes, metadata_bytes, mapping_bytes] =
        ["data_bytes", "metadata_bytes", "mapping_bytes"].map(|name| reader.size("disk", name));
    // These two have no field; `Config` has methods for them.
    reader.value("disk", "register");
    reader.value("disk", "poll");
    let [admission, carry_over] = ["admission", "carry_over"].map(|name| reader.text("disk", name));
    let policies = AreaPolicies {
        admission: AdmissionKind::named(&admission).expect("the table has its names"),
        carry_over: CarryOverKind::named(&carry_over).expect("the table has its names"),
    };
    let listed = match reader.value("disk", "devices") {
        Value::Names(listed) => listed.iter().filter_map(|item| super::device::parse(item)),
        other => reader.mistaken(other),
    };
    let first =
        reader.path("disk", "path").map(|path| super::DiskDevice { path, data_bytes: None });
    let devices: Vec<_> = first.into_iter().chain(listed).collect();
    let path = devices.first()?.path.clone();
    Some(DiskConfig { path, devices, data_bytes, metadata_bytes, mapping_bytes, policies })
}

/// Its keys are read whether there is a cluster or not.
fn cluster(
    reader: &Reader<'_>,
    stores: Stores<'_>,
    secrets: Option<ClusterSecrets>,
) -> Option<ClusterConfig> {
    let parse = |text: &String| PeerAddress::parse(text).expect("checked by `kind`");
    let is_member = reader.optional("cluster", "listen").is_some();
    let secret_file = reader.path("cluster", "secret_file");
    // `Config::zone` returns it.
    reader.value("cluster", "zone");
    Some(ClusterConfig {
        seeds: match reader.value("cluster", "seeds") {
            Value::Names(seeds) => seeds.iter().map(parse).collect(),
            other => reader.mistaken(other),
        },
        name: reader.optional_text("cluster", "name"),
        advertise: reader.optional_text("cluster", "advertise").as_ref().map(parse),
        weight: match reader.optional("cluster", "weight") {
            Some(_) => reader.size("cluster", "weight"),
            None => stores.disk.map_or(stores.cache.data_bytes, DiskConfig::all_data_bytes),
        },
        peer_timeout: reader.duration("cluster", "peer_timeout"),
        warm_window: reader.duration("cluster", "warm_window"),
        listen: is_member.then(|| reader.address("cluster", "listen"))?,
        secret_file: secret_file?,
        secrets: secrets?,
    })
}

/// Its keys are read whether there is a store or not.
fn write_back(reader: &Reader<'_>) -> Option<WriteBackConfig> {
    let bytes = reader.optional("write_back", "bytes").map(|_| reader.size("write_back", "bytes"));
    let path = reader.path("write_back", "path");
    // `Config::stop_timeout` returns it.
    reader.value("write_back", "stop_timeout");
    let layout = reader.optional_text("write_back", "layout")?;
    let (bucket, key) = super::write_back::parse_layout(&layout).expect("checked by `validate`");
    Some(WriteBackConfig {
        path: path?,
        bytes: bytes?,
        layout_bucket: bucket.to_owned(),
        layout_key: key.to_owned(),
    })
}

fn limits(reader: &Reader<'_>) -> LimitsConfig {
    LimitsConfig {
        connections_per_shard_max: reader.count("limits", "connections_per_shard_max"),
        header_timeout: reader.duration("limits", "header_timeout"),
        body_idle_timeout: reader.duration("limits", "body_idle_timeout"),
        send_idle_timeout: reader.duration("limits", "send_idle_timeout"),
        send_stall_max: reader.duration("limits", "send_stall_max"),
        buffer_bytes: reader.size("limits", "buffer_bytes"),
        keep_alive_idle: reader.duration("limits", "keep_alive_idle"),
    }
}

fn admin_cpu(reader: &Reader<'_>) -> CpuShares {
    let share = |name| reader.decimal("monitoring", name) / 100.0;
    CpuShares { busy: share("admin_busy_cpu_percent"), idle: share("admin_idle_cpu_percent") }
}

fn prices(reader: &Reader<'_>) -> Prices {
    // `Config::client_transfer_per_gb` has this one.
    reader.decimal("prices", "client_transfer_per_gb");
    Prices {
        get_per_1000: reader.decimal("prices", "get_per_1000"),
        transfer_per_gb: reader.decimal("prices", "transfer_per_gb"),
        currency: reader.text("prices", "currency"),
    }
}

fn telemetry(reader: &Reader<'_>) -> TelemetrySettings {
    // `Config::estimates_sizes` has this one.
    reader.value("monitoring", "size_estimate");
    TelemetrySettings {
        slow_threshold: Some(reader.duration("monitoring", "slow_request_threshold")),
        top_samples_per_second: reader.count("monitoring", "top_samples_per_second") as u64,
        access_log_file: reader.path("access_log", "file"),
        access_log_ratio: reader.decimal("access_log", "sample_ratio"),
        tracing: trace_export(reader),
    }
}

fn trace_export(reader: &Reader<'_>) -> Option<TracingSettings> {
    Some(TracingSettings {
        ratio: reader.decimal("tracing", "sample_ratio"),
        is_parent_based: matches!(reader.value("tracing", "parent_based"), Value::Boolean(true)),
        service_name: reader.text("tracing", "service_name"),
        headers: reader.secret("tracing", "headers"),
        ca_bundle: reader.path("tracing", "ca_bundle"),
        endpoint: reader.optional_text("tracing", "endpoint")?,
    })
}

fn log(reader: &Reader<'_>) -> LogConfig {
    LogConfig {
        level: match reader.text("log", "level").as_str() {
            "error" => LevelFilter::ERROR,
            "info" => LevelFilter::INFO,
            "debug" => LevelFilter::DEBUG,
            "trace" => LevelFilter::TRACE,
            _ => LevelFilter::WARN,
        },
        format: match reader.text("log", "format").as_str() {
            "json" => LogFormat::Json,
            _ => LogFormat::Human,
        },
        audit_file: reader.path("log", "audit_file"),
    }
}

/// Reads values as what their keys' kinds say, and notes which keys were read. A key that is not
/// in the table, or of another kind, is a bug.
struct Reader<'a> {
    settings: &'a Settings,
    read: RefCell<BTreeSet<(String, String)>>,
}

impl<'a> Reader<'a> {
    fn new(settings: &'a Settings) -> Reader<'a> {
        Reader { settings, read: RefCell::default() }
    }

    fn optional(&self, section: &str, name: &str) -> Option<&'a Value> {
        self.read.borrow_mut().insert((section.to_owned(), name.to_owned()));
        self.settings.named(section, name).map(|setting| &setting.value)
    }

    fn value(&self, section: &str, name: &str) -> &'a Value {
        self.optional(section, name).expect("this key has a default")
    }

    fn mistaken(&self, value: &Value) -> ! {
        unreachable!("the table says another kind than {value:?}")
    }

    fn is_default(&self, section: &str, name: &str) -> bool {
        self.settings.named(section, name).is_some_and(|setting| setting.source == Source::Default)
    }

    fn address(&self, section: &str, name: &str) -> SocketAddr {
        match self.value(section, name) {
            Value::Address(address) => *address,
            other => self.mistaken(other),
        }
    }

    fn size(&self, section: &str, name: &str) -> u64 {
        match self.value(section, name) {
            Value::Size(bytes) => *bytes,
            other => self.mistaken(other),
        }
    }

    fn count(&self, section: &str, name: &str) -> usize {
        match self.value(section, name) {
            Value::Count(count) => usize::try_from(*count).expect("the table bounds it"),
            other => self.mistaken(other),
        }
    }

    fn decimal(&self, section: &str, name: &str) -> f64 {
        match self.value(section, name) {
            Value::Decimal(scaled) => *scaled as f64 / DECIMAL_SCALE,
            other => self.mistaken(other),
        }
    }

    fn duration(&self, section: &str, name: &str) -> Duration {
        match self.value(section, name) {
            Value::Duration(duration) => *duration,
            other => self.mistaken(other),
        }
    }

    fn globs(&self, section: &str, name: &str) -> Vec<Glob> {
        match self.value(section, name) {
            Value::Globs(globs) => globs.clone(),
            other => self.mistaken(other),
        }
    }

    fn text(&self, section: &str, name: &str) -> String {
        self.optional_text(section, name).expect("this key has a default")
    }

    fn optional_text(&self, section: &str, name: &str) -> Option<String> {
        self.optional(section, name).map(|value| match value {
            Value::Text(text) => text.clone(),
            other => self.mistaken(other),
        })
    }

    fn path(&self, section: &str, name: &str) -> Option<PathBuf> {
        self.optional(section, name).map(|value| match value {
            Value::Path(path) => path.clone(),
            other => self.mistaken(other),
        })
    }

    fn secret(&self, section: &str, name: &str) -> Option<Secret> {
        self.optional(section, name).map(|value| match value {
            Value::Secret(secret) => secret.clone(),
            other => self.mistaken(other),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::super::key::is_listed;
    use super::super::table::KEYS;
    use super::*;

    #[test]
    fn every_key_of_the_table_is_read() {
        let mut settings = Settings::defaults();
        let key = super::super::KeyIndex::find("origin", "endpoint").expect("it is in the table");
        let endpoint = Value::Text("http://127.0.0.1:1".to_owned());
        settings.set(super::super::SettingId::of(key), endpoint, Source::Default);
        let reader = Reader::new(&settings);
        let cache = cache(&reader);
        let disk = disk(&reader);
        server(&reader, Stores { cache: &cache, disk: disk.as_ref() }, 2);
        tables(&reader, Stores { cache: &cache, disk: disk.as_ref() }, Vec::new(), 2);
        cluster(&reader, Stores { cache: &cache, disk: disk.as_ref() }, None);
        write_back(&reader);
        block::read(&reader);
        query::read(&reader);
        query::column_cache_bytes(&reader);
        query::search(&reader);
        platform::read(&reader);
        origin(&reader);
        s3(&reader);
        encryption(&reader).expect("the default is valid");
        azure(&reader);
        gcs(&reader);
        limits(&reader);
        admin_cpu(&reader);
        prices(&reader);
        telemetry(&reader);
        log(&reader);
        auth(&reader);
        reader.globs("buckets", "allow");
        reader.globs("buckets", "read_only");
        reader.globs("buckets", "public");
        let read = reader.read.borrow();
        for key in KEYS.iter().filter(|key| !is_listed(key.section) && !key.is_value_file) {
            let name = (key.section.to_owned(), key.name.to_owned());
            assert!(read.contains(&name), "{} is in the table but nothing reads it", key.dotted());
        }
    }
}
