//! The settings of a listener with TLS, and its certificate files.
//! `certificates` loads those and follows their changes.

mod certificates;

use std::path::PathBuf;
use std::time::Duration;

pub use certificates::{Certificates, CurrentAcceptor, LiveCertificates};

/// What TLS adds to a connection at most: its keys, a handshake message of 60 KiB being received,
/// and the one record that it sends at a time when no slab is free.
const CONNECTION_BYTES_MAX: u64 = 96 << 10;
/// What a client's certificate chain adds to that; it is kept for the life of the connection.
const CLIENT_CHAIN_BYTES_MAX: u64 = 64 << 10;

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
