//! The identity in a peer's certificate, for callers that authorise by certificate. It is available
//! only after the handshake has verified the certificate.

use sha2::{Digest, Sha256};
use webpki::EndEntityCert;

use super::Session;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PeerCertificate {
    /// The certificate's SHA-256 digest in hexadecimal.
    pub fingerprint: String,
    /// The URIs among the subject alternative names.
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
