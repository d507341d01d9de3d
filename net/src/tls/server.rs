//! A server's TLS configuration: its certificate chain and key, and which clients it accepts.
//! It is immutable; a reload builds another, which also starts with an empty session cache.

use std::sync::Arc;
use std::time::Duration;

use nilas_base::Clock;
use rustls::client::verify_server_cert_signed_by_trust_anchor;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, UnixTime};
use rustls::server::danger::ClientCertVerifier;
use rustls::server::{
    NoServerSessionStorage, ParsedCertificate, ServerSessionMemoryCache, WebPkiClientVerifier,
};
use rustls::time_provider::TimeProvider;
use rustls::{CertificateError, Error, RootCertStore, ServerConfig};

use super::trust::{Trust, certificates};
use super::{ALPN, Session, provider};

/// Sessions that are cached for resumption, a few hundred bytes each.
const CACHED_SESSIONS_MAX: usize = 1024;

/// Which client certificates are accepted.
#[derive(Debug)]
pub struct ClientAuth(Arc<dyn ClientCertVerifier>);

impl ClientAuth {
    /// No certificate is requested.
    pub fn none() -> ClientAuth {
        ClientAuth(WebPkiClientVerifier::no_client_auth())
    }

    /// A certificate that is presented must verify; `is_required` also refuses clients without one.
    pub fn new(trust: Trust, is_required: bool) -> Result<ClientAuth, String> {
        trust.client_verifier(is_required).map(ClientAuth)
    }
}

/// Which of the server's own files must be changed, and why.
#[derive(Debug)]
pub enum IdentityError {
    /// The certificate chain.
    Certificate(String),
    /// The private key.
    Key(&'static str),
}

/// Starts the server's side of sessions.
#[derive(Debug)]
pub struct Acceptor {
    config: Arc<ServerConfig>,
    leaf: CertificateDer<'static>,
    clients: ClientAuth,
    time: Arc<WallTime>,
}

impl Acceptor {
    /// Takes a PEM chain, leaf first, and the leaf's key.
    pub fn new(
        chain_pem: &[u8],
        key_pem: &[u8],
        clients: ClientAuth,
        clock: Clock,
    ) -> Result<Acceptor, IdentityError> {
        let chain = certificates(chain_pem).map_err(IdentityError::Certificate)?;
        let key = PrivateKeyDer::from_pem_slice(key_pem)
            .map_err(|_| IdentityError::Key("it holds no unencrypted private key in PEM format"))?;
        let (leaf, time) = (chain[0].clone(), Arc::new(WallTime(clock)));
        let mut config = ServerConfig::builder_with_details(provider(), time.clone())
            .with_safe_default_protocol_versions()
            .expect("ring supports the default versions")
            .with_client_cert_verifier(Arc::clone(&clients.0))
            .with_single_cert(chain, key)
            .map_err(unusable_pair)?;
        config.alpn_protocols = vec![ALPN.to_vec()];
        config.ignore_client_order = true;
        config.enable_secret_extraction = true;
        // Resumption skips verification, which would let a client outlive its certificate.
        config.session_storage = match clients.0.offer_client_auth() {
            true => Arc::new(NoServerSessionStorage {}),
            false => ServerSessionMemoryCache::new(CACHED_SESSIONS_MAX),
        };
        let acceptor = Acceptor { config: Arc::new(config), leaf, clients, time };
        acceptor.check_validity()?;
        Ok(acceptor)
    }

    /// A session that waits for a ClientHello.
    pub fn accept(&self) -> Session {
        Session::accept(Arc::clone(&self.config))
    }

    /// A configuration with the same certificate, for a listener that does not request client
    /// certificates.
    pub fn without_client_auth(&self) -> Arc<ServerConfig> {
        let mut config = ServerConfig::builder_with_details(provider(), self.time.clone())
            .with_safe_default_protocol_versions()
            .expect("ring supports the default versions")
            .with_no_client_auth()
            .with_cert_resolver(Arc::clone(&self.config.cert_resolver));
        config.session_storage = Arc::new(NoServerSessionStorage {});
        Arc::new(config)
    }

    /// The same configuration, client authentication included, for a listener that also serves HTTP/2.
    pub fn with_http2(&self) -> Arc<ServerConfig> {
        let mut config = ServerConfig::clone(&self.config);
        config.alpn_protocols.insert(0, b"h2".to_vec());
        config.enable_secret_extraction = false;
        Arc::new(config)
    }

    /// Whether the server's own certificate is within its validity period now.
    pub fn check_validity(&self) -> Result<(), IdentityError> {
        let leaf = ParsedCertificate::try_from(&self.leaf).map_err(unusable_pair)?;
        // The period is checked before an issuer is looked for, so no CA is needed.
        let (roots, now) = (RootCertStore::empty(), self.time.now());
        let problem = match verify_server_cert_signed_by_trust_anchor(&leaf, &roots, &[], now, &[])
        {
            Err(Error::InvalidCertificate(CertificateError::ExpiredContext { .. })) => {
                "it has expired; renew it"
            }
            Err(Error::InvalidCertificate(CertificateError::NotValidYetContext { .. })) => {
                "it is not valid yet; check this machine's clock"
            }
            _ => return Ok(()),
        };
        Err(IdentityError::Certificate(problem.to_owned()))
    }

    /// Verifies the client certificate, if any, of a session that another acceptor started.
    pub fn verify_client(&self, session: &Session) -> Result<(), Error> {
        let [leaf, intermediates @ ..] = session.peer_certificates() else { return Ok(()) };
        self.clients.0.verify_client_cert(leaf, intermediates, self.time.now()).map(drop)
    }
}

fn unusable_pair(error: Error) -> IdentityError {
    match error {
        Error::InconsistentKeys(_) => {
            IdentityError::Key("it does not match the first certificate of the chain")
        }
        Error::InvalidCertificate(cause) => {
            IdentityError::Certificate(format!("it is not a valid X.509 v3 certificate ({cause})"))
        }
        _ => IdentityError::Key("it must be RSA (2048 to 4096 bits), P-256, P-384 or Ed25519"),
    }
}

#[derive(Debug)]
struct WallTime(Clock);

impl WallTime {
    fn now(&self) -> UnixTime {
        UnixTime::since_unix_epoch(Duration::from_millis(self.0.wall().0))
    }
}

impl TimeProvider for WallTime {
    fn current_time(&self) -> Option<UnixTime> {
        Some(self.now())
    }
}
