//! TLS for measurements: the node serves the tree's test certificate, and the load verifies it.
//! Handshakes end before a burst's measured window, so only records are measured.

use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;

use nilas_net::tls::{ClientConfig, Session, Trust};

use crate::error::{Doing, Error, Result};

const FOLDER: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../net/tests/tls");

/// The flags that turn TLS on in a node.
pub(crate) fn node_flags() -> Vec<String> {
    vec![
        format!("--tls.certificate={FOLDER}/certificate.pem"),
        format!("--tls.private_key={FOLDER}/key.pem"),
    ]
}

/// The same for nginx. Like the node, it uses kernel TLS where there is any.
pub(crate) fn nginx_directives() -> String {
    format!(
        "    ssl_certificate {FOLDER}/certificate.pem;
    ssl_certificate_key {FOLDER}/key.pem;
    ssl_protocols TLSv1.3;
    ssl_conf_command Ciphersuites TLS_AES_128_GCM_SHA256;
    ssl_conf_command Options KTLS;
"
    )
}

/// The flags that give a node an HTTPS origin, which serves the test certificate at `address`.
pub(crate) fn origin_flags(address: SocketAddr) -> Vec<String> {
    vec![
        format!("--origin.endpoint=https://{address}"),
        format!("--origin.ca_bundle={FOLDER}/authority.pem"),
    ]
}

/// The CA of the test certificate.
pub(crate) fn authority_pem() -> Result<String> {
    let path = Path::new(FOLDER).join("authority.pem");
    std::fs::read_to_string(&path).doing(format!("reading {}", path.display()))
}

/// A TLS server's name and what its certificate is verified against.
#[derive(Clone, Debug)]
pub struct TlsPeer {
    config: Arc<ClientConfig>,
    host: String,
}

impl TlsPeer {
    /// `host`, with a certificate from a CA in the PEM file `bundle`.
    pub(crate) fn new(host: &str, bundle: &Path) -> Result<TlsPeer> {
        let pem =
            std::fs::read(bundle).doing(format!("reading --ca-bundle {}", bundle.display()))?;
        TlsPeer::from_pem(host, &pem)
    }

    fn from_pem(host: &str, pem: &[u8]) -> Result<TlsPeer> {
        let config = Trust::from_pem(pem).and_then(Trust::client_config).map_err(failed)?;
        Ok(TlsPeer { config, host: host.to_owned() })
    }

    /// A node that was started with the test certificate.
    pub fn of_node() -> Result<TlsPeer> {
        TlsPeer::of_node_under(authority_pem()?.as_bytes())
    }

    /// The same on a machine without this checkout, given [`authority_pem`].
    pub(crate) fn of_node_under(authority_pem: &[u8]) -> Result<TlsPeer> {
        // The certificate has this name, whichever address the node listens on.
        TlsPeer::from_pem("127.0.0.1", authority_pem)
    }

    /// The client's side of a new connection.
    pub fn session(&self) -> Result<Session> {
        Session::connect_to_host(Arc::clone(&self.config), &self.host).map_err(failed)
    }
}

pub(crate) fn failed(cause: impl std::fmt::Display) -> Error {
    Error::Answer(format!("TLS failed: {cause}"))
}
