//! TLS on the S3 listener, apart from single connections (see `client/tls`): the certificate
//! files and their reload, and what the connections of one shard share.

mod certificates;
mod slab;

use std::cell::Cell;
use std::path::PathBuf;
use std::time::Duration;

use nilas_base::Monotonic;

pub use certificates::LiveCertificates;
pub use certificates::{Certificates, CurrentAcceptor};
pub(crate) use slab::{Slab, Slabs};

/// What TLS adds to a connection at most: its keys, a handshake message of 60 KiB being received,
/// and the one record that it sends at a time when no slab is free.
const CONNECTION_BYTES_MAX: u64 = 96 << 10;
/// What a client's certificate chain adds to that; it is kept for the life of the connection.
const CLIENT_CHAIN_BYTES_MAX: u64 = 64 << 10;

/// Anyone can fail a handshake, so a shard warns at most this often.
const WARNING_INTERVAL: Duration = Duration::from_secs(10);

/// `[tls]`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TlsSettings {
    /// The certificate chain, leaf first.
    pub certificate: PathBuf,
    /// The leaf's key.
    pub private_key: PathBuf,
    /// The CAs of client certificates; without it none are requested.
    pub client_ca_bundle: Option<PathBuf>,
    /// The CRLs of those CAs.
    pub client_crl: Option<PathBuf>,
    /// Whether a client without a certificate is refused.
    pub requires_client_certificate: bool,
    /// For a whole handshake.
    pub handshake_timeout: Duration,
    /// Memory for slabs.
    pub buffer_bytes_per_shard: u64,
}

impl TlsSettings {
    /// The memory that TLS adds to a shard with so many connections, at most.
    pub fn shard_bytes_max(&self, connections: usize) -> u64 {
        let chain_bytes = self.client_ca_bundle.as_ref().map_or(0, |_| CLIENT_CHAIN_BYTES_MAX);
        self.buffer_bytes_per_shard + connections as u64 * (CONNECTION_BYTES_MAX + chain_bytes)
    }
}

/// What the TLS connections of one shard share.
pub struct ShardTls {
    pub(crate) acceptor: CurrentAcceptor,
    pub(crate) handshake_timeout: Duration,
    /// Buffers for encrypted records.
    pub slabs: Slabs,
    next_warning: Cell<Monotonic>,
}

impl ShardTls {
    /// The TLS state of one shard.
    pub fn new(settings: &TlsSettings, acceptor: CurrentAcceptor) -> ShardTls {
        ShardTls {
            acceptor,
            handshake_timeout: settings.handshake_timeout,
            slabs: Slabs::new(settings.buffer_bytes_per_shard),
            next_warning: Cell::new(Monotonic(0)),
        }
    }

    /// Logs why a connection failed: as a warning if none was written lately.
    pub(crate) fn log_failure(&self, client: &str, cause: &str, now: Monotonic) {
        if now < self.next_warning.get() {
            tracing::debug!(client, "TLS with a client failed: {cause}");
        } else {
            self.next_warning.set(now.after(WARNING_INTERVAL));
            tracing::warn!(client, "TLS with a client failed: {cause}");
        }
    }
}
