//! The `[platform]` section, which configures the separate process `nilas-platform`.
//! That process checks how the values fit together, so they can never keep a node from starting.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

use nilas_base::Secret;

/// Whether workers run in a sandbox.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SandboxMode {
    /// Always.
    Required,
    /// If the machine allows it.
    Auto,
    /// Never.
    Off,
}

/// `[platform]`.
#[derive(Clone, Debug)]
pub struct PlatformConfig {
    /// The address of the API; port 0 takes any free one.
    pub listen: SocketAddr,
    /// `s3://BUCKET/PREFIX`, without a trailing slash.
    pub location: String,
    /// The access key of the process's own credential.
    pub access_key: Option<String>,
    /// Whether the catalog is served.
    pub catalog: bool,
    /// Whether all tables of that catalog are maintained.
    pub maintenance: bool,
    /// The time between two passes over a table that keeps changing.
    pub maintenance_interval: Duration,
    /// The URL of `nilas-query`, without a trailing slash.
    pub query: String,
    /// A URL, or `managed`.
    pub postgres: Option<Secret>,
    /// The directory for local state.
    pub path: Option<PathBuf>,
    /// The directory of the deployments' secrets.
    pub secrets_path: Option<PathBuf>,
    /// Jobs that run at a time.
    pub runs_max: usize,
    /// Whether workers run in a sandbox.
    pub sandbox: SandboxMode,
    /// The address for requests to containers.
    pub gateway_listen: SocketAddr,
    /// The address for connections to databases.
    pub postgres_listen: SocketAddr,
    /// The name or address at which others reach this process.
    pub host: Option<String>,
    /// The node's URL for the catalog's clients, without a trailing slash.
    pub s3_endpoint: Option<String>,
    /// The bound on all reservations of memory, in bytes.
    pub memory_max: Option<u64>,
    /// The bound on all reservations of CPU, in cores.
    pub cpu_max: Option<f64>,
    /// Where Pods run. Without it, there is no placement `kubernetes`.
    pub kubernetes_namespace: Option<String>,
    /// The image in which Pods run code and databases.
    pub kubernetes_image: Option<String>,
    /// The runtime class of all Pods.
    pub kubernetes_runtime_class: Option<String>,
    /// The bytes that a new claim requests.
    pub kubernetes_claim_size: u64,
}
