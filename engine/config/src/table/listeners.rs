//! `[server]`, `[tls]` and `[limits]`: the node's ports and threads, and the limits on connections.
//! Of these, only `[tls]` fills a struct of a lower crate.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

use nilas_base::{MIB, Secret};
use nilas_service::settings::{ClientLimits, ProxyTrust};
use nilas_service::tls::TlsSettings;
use nilas_shards::RingChoice;

use super::{BUDGET, DAY, Kind, TIMEOUT, key};
use crate::Settings;
use crate::typed::Choice;

section! {
    #[derive(Clone, Debug)]
    struct ServerConfig from server(settings: &Settings, shard_count: u16) {
        listen: SocketAddr = key(Kind::Address, Some("127.0.0.1:9000"),
            "Address of the S3 endpoint. A non-loopback address requires [[credentials]].").short("listen");
        unix_socket = key(Kind::UnixPath, None,
            "Path of a Unix socket that serves S3 in addition to server.listen. The node creates it at startup and \
             removes it at shutdown; its directory must exist.");
        unix_socket_mode = key(Kind::Choice(&["0600", "0660", "0666"]), Some("0660"),
            "Permissions of the Unix socket: the node's user only, its group too, or all local users.");
        proxy_protocol = key(Kind::Choice(&["off", "v2"]), Some("off"),
            "v2: every connection to server.listen must start with a PROXY protocol v2 header, which gives the client's \
             address. Use it only if the port is reachable solely through a load balancer.");
        proxy_protocol_from = key(Kind::Networks, Some(""),
            "Networks that may send PROXY headers; connections from other addresses are closed. If unset, any address \
             may.");
        admin: SocketAddr = key(Kind::Address, Some("127.0.0.1:9001"),
            "Address of the admin port. A non-loopback address requires server.admin_token.");
        admin_token | admin_token_file: Option<Secret> = key(Kind::Secret, None,
            "Bearer token that the admin port requires, except for /healthz and /readyz. If unset, /metrics is open \
             too, and the node generates a token that only its own user and root can get.").reloadable();
        user: Option<String> = key(Kind::Text, None,
            "The user that a node started as root switches to after reading its configuration. It can still bind ports \
             below 1024.");
        shards = key(Kind::CountOrAuto { max: 1024 }, Some("auto"),
            "Number of serving threads. auto: one per usable core, within the CPU quota and the cache budgets; with four \
             or more cores, one is left for background work. A warning names any budget that is too small for that.").short("shards");
        ring: RingChoice = key(RingChoice::KIND, Some("auto"),
            "The I/O backend. auto: io_uring if it is available, otherwise epoll.").short("ring");
        pin: bool = key(Kind::Boolean, Some("true"),
            "Whether each shard is pinned to one core. If it is not set, shards are pinned, except under a CPU quota \
             below the usable cores and without server.numa_nodes.").different_when_unset();
        numa_nodes: Option<String> = key(Kind::Text, None,
            "NUMA nodes over which shards, and so their memory, are spread evenly: all, or a list such as 0 or \
             0-1,3. Without it, shards fill one node after the other, physical cores first.");
        zero_copy: bool = key(Kind::Boolean, Some("true"),
            "Whether large responses are sent without a copy: from 32 KiB where the network card can read them from memory, \
             and elsewhere, as on loopback, often-read ranges from 128 KiB without TLS.");
        domains: Vec<String> = key(Kind::Domains, Some(""),
            "Domains for virtual-hosted-style requests (bucket.domain).");
        drain_delay = key(Kind::Duration { min_ns: 0, max_ns: DAY }, Some("0s"),
            "How long a stopping node keeps accepting connections while /readyz fails, so that a load balancer can remove \
             it.").reloadable();
        drain_idle_timeout = key(TIMEOUT, Some("1s"),
            "How long a stopping node waits, after server.drain_delay, for a last request on an idle connection.")
            .reloadable();
        drain_timeout = key(TIMEOUT, Some("30s"),
            "How long a stopping node waits for requests in flight.").reloadable();
    }
    computed {
        /// `[tls]`, if connections to `listen` use TLS.
        tls: Option<TlsSettings> = settings.is_set(tls::certificate).then(|| tls(settings));
        /// Whether the admin port uses the certificate of `tls`.
        admin_uses_tls: bool = settings.read(tls::admin);
        unix_socket: Option<UnixSocketConfig> = unix_socket(settings);
        /// Whether connections to `listen` begin with a PROXY header, and whose are trusted.
        proxy: Option<ProxyTrust> = (settings.read::<String>(server::proxy_protocol) == "v2")
            .then(|| ProxyTrust { networks: settings.read(server::proxy_protocol_from) });
        /// Serving threads, with `auto` resolved.
        shard_count: u16 = shard_count;
        /// Whether `pin` was not configured, so that a CPU quota may turn it off.
        pin_is_default: bool = !settings.is_set(server::pin);
        drain: DrainConfig = DrainConfig {
            delay: settings.read(server::drain_delay),
            idle_timeout: settings.read(server::drain_idle_timeout),
            timeout: settings.read(server::drain_timeout),
        };
    }
}

section! {
    tls(settings: &Settings) -> TlsSettings {
        certificate: PathBuf = key(Kind::Path, None,
            "A PEM file with the certificate chain, leaf first. With it, server.listen accepts only TLS. \
             All files of this section are reloaded when they change.").reloadable();
        private_key: PathBuf = key(Kind::Path, None,
            "A PEM file with the certificate's unencrypted private key.").reloadable();
        admin = key(Kind::Boolean, Some("false"),
            "Whether the admin port accepts only TLS too, with the same certificate. It never asks for a client \
             certificate.");
        client_ca_bundle: Option<PathBuf> = key(Kind::Path, None,
            "A PEM file of the CAs that issue client certificates. Without it, none are requested.");
        client_auth = key(Kind::Choice(&["required", "optional"]), Some("required"),
            "With tls.client_ca_bundle: whether a client must present a certificate. One that is \
             presented is always verified.");
        client_crl: Option<PathBuf> = key(Kind::Path, None,
            "A PEM file of certificate revocation lists for client certificates and intermediate CAs.");
        handshake_timeout: Duration = key(TIMEOUT, Some("10s"),
            "How long a whole handshake may take.");
        buffer_bytes_per_shard: u64 = key(BUDGET, Some("32MiB"),
            "Memory for encrypted responses being sent. Beyond it, responses are sent one record at a \
             time, which costs more CPU.");
    }
    computed {
        requires_client_certificate = settings.read::<String>(tls::client_auth) == "required";
    }
}

section! {
    #[derive(Clone, Debug)]
    struct LimitsConfig from limits(settings: &Settings) {
        connections_per_shard_max: usize = key(Kind::Count { min: 1, max: 1_000_000 }, Some("4096"),
            "Maximum number of client connections per shard. When all shards have that many, further connections get \
             SlowDown.").reloadable();
        header_timeout: Duration = key(TIMEOUT, Some("10s"),
            "How long request headers may take from their first byte, and a PROXY header from the start of the \
             connection.").reloadable();
        body_idle_timeout: Duration = key(TIMEOUT, Some("30s"),
            "How long a request body may stall.").reloadable();
        send_idle_timeout: Duration = key(TIMEOUT, Some("60s"),
            "How long a client may stop reading a response before its connection is closed.").reloadable();
        send_stall_max: Duration = key(TIMEOUT, Some("10s"),
            "How long a client may stop reading a response while other requests wait for the memory that it holds. The \
             longest-stalled connection is closed first.").reloadable();
        buffer_bytes: u64 = key(Kind::Size { min: 8 * MIB, max: 1 << 50 }, Some("128MiB"),
            "Memory for uncached data in transit (uploads, relayed responses and origin responses), across all shards. \
             When it is full, requests wait and eventually get SlowDown. The default grows with the node.")
            .or_percentage();
        keep_alive_idle: Duration = key(TIMEOUT, Some("75s"),
            "How long an idle connection stays open between requests.").reloadable();
    }
}

/// The `drain_` keys of `[server]`.
#[derive(Clone, Copy, Debug)]
pub struct DrainConfig {
    pub delay: Duration,
    pub idle_timeout: Duration,
    pub timeout: Duration,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct UnixSocketConfig {
    pub path: PathBuf,
    /// The permissions of the socket's file.
    pub mode: u32,
}

fn unix_socket(settings: &Settings) -> Option<UnixSocketConfig> {
    let path = settings.read::<Option<PathBuf>>(server::unix_socket)?;
    let mode = u32::from_str_radix(&settings.read::<String>(server::unix_socket_mode), 8);
    Some(UnixSocketConfig { path, mode: mode.expect("every choice is an octal number") })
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
