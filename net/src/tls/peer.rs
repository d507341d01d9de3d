//! What the certificate of a session's peer says about it, for callers that authorise by certificate.
//! The handshake has verified the certificate before any of this is available.

use sha2::{Digest, Sha256};
use webpki::EndEntityCert;

use super::Session;

/// See the module.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PeerCertificate {
    /// Its SHA-256 digest in hexadecimal.
    pub fingerprint: String,
    /// The URIs among its subject alternative names.
    pub uris: Vec<String>,
}

impl Session {
    /// `None` during the handshake, and if the peer has presented no certificate.
    pub fn peer_certificate(&self) -> Option<PeerCertificate> {
        let leaf = self.peer_certificates().first().filter(|_| !self.is_handshaking())?;
        let parsed = EndEntityCert::try_from(leaf).ok()?;
        let uris = parsed.valid_uri_names().map(str::to_owned).collect();
        Some(PeerCertificate { fingerprint: hex::encode(Sha256::digest(leaf.as_ref())), uris })
    }
}
