//! TLS 1.2 and 1.3 without I/O: PEM text becomes a configuration (`server`, `trust`), and a `session` converts
//! between records and plaintext. rustls runs the `handshake` and derives all keys; after that, `traffic` and
//! `record` protect records in the caller's buffers. The caller owns sockets and files.

mod chain;
mod handshake;
pub mod libpq;
mod peer;
mod record;
mod revocation;
mod server;
mod session;
mod shared_secret;
mod traffic;
mod trust;
mod verifier;
mod x509;

use std::sync::Arc;

use rustls::crypto::{CryptoProvider, ring};
use rustls::{CertificateError, CipherSuite};

pub use peer::PeerCertificate;
pub use record::{RECORD_BYTES_MAX, RECORD_PLAINTEXT_BYTES_MAX};
pub use rustls::{ClientConfig, Error};
pub use server::{Acceptor, ClientAuth, IdentityError};
pub use session::Session;
pub use shared_secret::{PeerKeys, SECRET_BYTES_MIN};
pub use trust::Trust;

/// The only application protocol that is negotiated.
const ALPN: &[u8] = b"http/1.1";

/// ring's algorithms with AES-128-GCM first, which needs ten rounds a block instead of fourteen.
fn provider() -> Arc<CryptoProvider> {
    let preferred = [
        CipherSuite::TLS13_AES_128_GCM_SHA256,
        CipherSuite::TLS_ECDHE_ECDSA_WITH_AES_128_GCM_SHA256,
        CipherSuite::TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256,
    ];
    let mut provider = ring::default_provider();
    provider.cipher_suites.sort_by_key(|suite| !preferred.contains(&suite.suite()));
    Arc::new(provider)
}

/// Explains what is wrong with the peer and what to change, followed by rustls's message. `bundle`
/// names the setting that holds the trusted CAs.
pub fn explain(error: &Error, bundle: &str) -> String {
    let advice = match error {
        Error::InvalidCertificate(error) => &explain_certificate(error, bundle),
        Error::NoCertificatesPresented => "it sent no certificate; configure it with one",
        Error::NoApplicationProtocol => "it does not offer HTTP/1.1; enable that protocol",
        Error::PeerIncompatible(_) => {
            "it must support TLS 1.2 or 1.3 with ECDHE and an AEAD cipher"
        }
        Error::InvalidMessage(_) => "it sent data that is not TLS; check the scheme and the port",
        Error::AlertReceived(_) => "it aborted the connection; check which certificates it accepts",
        _ => return error.to_string(),
    };
    format!("{advice} ({error})")
}

fn explain_certificate(error: &CertificateError, bundle: &str) -> String {
    use CertificateError as Invalid;
    let advice = match error {
        Invalid::Expired | Invalid::ExpiredContext { .. } => {
            "has expired; renew it, or correct this machine's clock"
        }
        Invalid::NotValidYet | Invalid::NotValidYetContext { .. } => {
            "is not valid yet; check this machine's clock"
        }
        Invalid::NotValidForName | Invalid::NotValidForNameContext { .. } => {
            "is for another host; use a name that it lists, or reissue it"
        }
        Invalid::Revoked => "or a CA in its chain is revoked; replace it",
        Invalid::InvalidPurpose => {
            "has a key usage or an extension that forbids this use; reissue it"
        }
        Invalid::Other(other) if other.0.is::<chain::Problem>() => &other.to_string(),
        Invalid::UnknownIssuer | Invalid::BadSignature => &format!(
            "is self-signed or from an untrusted CA; add its issuer to {bundle}, up to the root"
        ),
        // `openssl req -x509` creates such certificates. rustls has no error variant for this.
        Invalid::Other(other) if other.to_string().contains("CaUsedAsEndEntity") => &format!(
            "is self-signed as a CA; issue one with CA:FALSE and add its issuer to {bundle}"
        ),
        _ => "is invalid; reissue it",
    };
    format!("its certificate {advice}")
}
