//! TLS on the S3 listener, apart from single connections (see `client/tls`): what the
//! connections of one shard share. The certificate files are in `nilas_service::tls`.

mod slab;

use std::cell::Cell;
use std::time::Duration;

use nilas_base::Monotonic;
use nilas_service::tls::{CurrentAcceptor, TlsSettings};

pub(crate) use slab::{Slab, Slabs};

/// Anyone can fail a handshake, so a shard warns at most this often.
const WARNING_INTERVAL: Duration = Duration::from_secs(10);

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
