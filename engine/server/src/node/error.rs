//! Why a node did not start.
//! Each message names the setting to change.

use std::net::SocketAddr;
use std::path::PathBuf;

use nilas_shards::device::DeviceError;

use crate::startup::socket_file::SocketFileError;

/// Why a node did not start.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    /// The origin cannot be set up.
    #[error("{0}")]
    Origin(#[from] nilas_origin::OriginSetupError),
    /// The system gives no random bytes.
    #[error("{0}")]
    Randomness(std::io::Error),
    /// A catalog cannot be set up.
    #[error("{0}")]
    Catalog(String),
    /// The access log or the trace exporter cannot be set up.
    #[error("{0}")]
    Telemetry(String),
    /// A file of `[tls]` cannot be used.
    #[error("{0}")]
    Tls(String),
    /// A setting of `[cluster]` cannot be used.
    #[error("{0}")]
    Cluster(String),
    /// The write-back store cannot be used.
    #[error("{0}")]
    WriteBack(String),
    /// A listener of `[block]` cannot be opened.
    #[error("{0}")]
    Nbd(String),
    /// The address cannot be listened on.
    #[error(
        "cannot listen on {address}: {cause}; choose another address with --listen, or stop \
         the process that uses it"
    )]
    Listen {
        /// Which.
        address: SocketAddr,
        /// What the system says.
        cause: std::io::Error,
    },
    /// The Unix socket cannot be listened on.
    #[error("cannot listen on server.unix_socket {}: {cause}. {}", .path.display(), .cause.cure())]
    UnixSocket {
        /// Which.
        path: PathBuf,
        /// Why.
        cause: SocketFileError,
    },
    /// The shards cannot have the cores that are asked for.
    #[error("{0}")]
    Placement(String),
    /// A shard cannot be made.
    #[error("shard {shard} cannot start: {cause}")]
    Shard {
        /// Which.
        shard: u16,
        /// Why.
        cause: std::io::Error,
    },
    /// The audit file cannot be opened.
    #[error(
        "log.audit_file {} cannot be opened: {cause}; give this user write permission, or \
         choose another path", .path.display()
    )]
    Audit {
        /// Which.
        path: PathBuf,
        /// What the system says.
        cause: std::io::Error,
    },
    /// The cache device cannot be used.
    #[error("{0}. {cure}", cure = .0.cure())]
    Device(#[from] DeviceError),
    /// The control runtime cannot be made.
    #[error("the control threads cannot start: {0}")]
    Control(std::io::Error),
}
