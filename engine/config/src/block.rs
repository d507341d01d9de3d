//! The `[block]` section: where block devices are stored, and where they are served over NBD.
//! The rules between its keys are in `validate/block`.

#[cfg(test)]
mod tests;

use std::net::SocketAddr;
use std::time::Duration;

use nilas_service::tls::TlsSettings;

use crate::write_back::parse_layout;
use crate::{Config, UnixSocketConfig, Value};

/// The longest prefix that leaves room for the names of a device and its objects in an S3 key.
pub(super) const PREFIX_BYTES_MAX: usize = 800;

/// `[block]`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BlockConfig {
    /// The bucket of the devices. Its origin is S3.
    pub bucket: String,
    /// Their common prefix, which ends in a slash.
    pub prefix: String,
    /// The TCP address for NBD; port 0 takes any free one.
    pub listen: Option<SocketAddr>,
    /// The Unix socket for NBD.
    pub unix_socket: Option<UnixSocketConfig>,
    /// Memory for the writes that are not in the bucket yet, of all devices together.
    pub dirty_bytes: u64,
    /// How long an object is kept after nothing needs it any more.
    pub delete_delay: Duration,
}

impl Config {
    /// The TLS settings of `block.listen`, if `block.client_ca_bundle` makes them differ from those of the S3 port.
    pub fn block_tls(&self) -> Option<TlsSettings> {
        let path = |name| match &self.settings.named("block", name)?.value {
            Value::Path(path) => Some(path.clone()),
            _ => None,
        };
        Some(TlsSettings {
            client_ca_bundle: Some(path("client_ca_bundle")?),
            client_crl: path("client_crl"),
            requires_client_certificate: true,
            ..self.server.tls.clone()?
        })
    }
}

/// Splits `s3://BUCKET/PREFIX` into the bucket and the prefix without a trailing slash.
pub(super) fn parse_location(text: &str) -> Option<(&str, &str)> {
    let parts = parse_layout(text.strip_suffix('/').unwrap_or(text));
    parts.filter(|(_, prefix)| prefix.len() <= PREFIX_BYTES_MAX)
}
