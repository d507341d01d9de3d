//! TLS 1.3 between nodes that share a secret. Both sides derive the same Ed25519 key from it with HKDF-SHA256, present
//! that as a raw public key (RFC 7250) and require it of each other, so there are no certificates to manage.

use std::net::IpAddr;
use std::sync::Arc;

use ring::hkdf;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{AlwaysResolvesClientRawPublicKeys, Resumption};
use rustls::crypto::ring::sign::any_eddsa_type;
use rustls::crypto::{WebPkiSupportedAlgorithms, verify_tls13_signature_with_raw_key};
use rustls::pki_types::{CertificateDer, ServerName, SubjectPublicKeyInfoDer, UnixTime};
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::server::{AlwaysResolvesServerRawPublicKeys, NoServerSessionStorage};
use rustls::sign::CertifiedKey;
use rustls::version::TLS13;
use rustls::{
    CertificateError, ClientConfig, DigitallySignedStruct, DistinguishedName, Error, ServerConfig,
    SignatureScheme,
};

use super::{Session, provider};

/// The shortest secret. The public key is visible to anyone who connects, so a secret can be guessed offline.
pub const SECRET_BYTES_MIN: usize = 32;

const HKDF_SALT: &[u8] = b"nilas cluster";
const HKDF_INFO: &[u8] = b"peer key 1";
/// A PKCS8 document of an Ed25519 key, up to its seed of 32 bytes (RFC 8410, section 7).
const PKCS8_PREFIX: [u8; 16] = [
    0x30, 0x2e, 0x02, 0x01, 0x00, 0x30, 0x05, 0x06, 0x03, 0x2b, 0x65, 0x70, 0x04, 0x22, 0x04, 0x20,
];

/// The key that a node presents and the keys that it accepts.
#[derive(Clone, Debug)]
pub struct PeerKeys {
    client: Arc<ClientConfig>,
    server: Arc<ServerConfig>,
    accepted: Arc<AcceptedKeys>,
}

impl PeerKeys {
    /// Presents the key of `secret`. Accepts that key, and during a rotation the key of `also_accepted`.
    pub fn new(secret: &[u8], also_accepted: Option<&[u8]>) -> PeerKeys {
        let own = derive_key(secret);
        let secrets = std::iter::once(secret).chain(also_accepted);
        let accepted = Arc::new(AcceptedKeys {
            public_keys: secrets.flat_map(|secret| derive_key(secret).cert.clone()).collect(),
            algorithms: provider().signature_verification_algorithms,
        });
        let resolver = AlwaysResolvesClientRawPublicKeys::new(Arc::clone(&own));
        let mut client = ClientConfig::builder_with_provider(provider())
            .with_protocol_versions(&[&TLS13])
            .expect("ring supports TLS 1.3")
            .dangerous()
            .with_custom_certificate_verifier(accepted.clone())
            .with_client_cert_resolver(Arc::new(resolver));
        client.resumption = Resumption::disabled();
        let mut server = ServerConfig::builder_with_provider(provider())
            .with_protocol_versions(&[&TLS13])
            .expect("ring supports TLS 1.3")
            .with_client_cert_verifier(accepted.clone())
            .with_cert_resolver(Arc::new(AlwaysResolvesServerRawPublicKeys::new(own)));
        server.session_storage = Arc::new(NoServerSessionStorage {});
        server.send_tls13_tickets = 0;
        server.enable_secret_extraction = true;
        PeerKeys { client: Arc::new(client), server: Arc::new(server), accepted }
    }

    /// The dialer's side of a session.
    pub fn connect(&self, address: IpAddr) -> Session {
        Session::connect(Arc::clone(&self.client), address).expect("the configuration is valid")
    }

    /// The acceptor's side of a session.
    pub fn accept(&self) -> Session {
        Session::accept(Arc::clone(&self.server))
    }

    /// Checks the peer of a session that was established before these keys were loaded.
    pub fn verify(&self, session: &Session) -> Result<(), Error> {
        session.peer_certificates().iter().try_for_each(|key| self.accepted.verify(key))
    }

    /// Whether an error means that one side does not accept the other's key.
    pub fn is_wrong_secret(error: &Error) -> bool {
        matches!(error, Error::InvalidCertificate(_) | Error::AlertReceived(_))
    }
}

fn derive_key(secret: &[u8]) -> Arc<CertifiedKey> {
    let mut seed = [0; 32];
    let extracted = hkdf::Salt::new(hkdf::HKDF_SHA256, HKDF_SALT).extract(secret);
    let expanded = extracted.expand(&[HKDF_INFO], hkdf::HKDF_SHA256);
    expanded.and_then(|key| key.fill(&mut seed)).expect("SHA-256 yields 32 bytes");
    let document = [&PKCS8_PREFIX[..], &seed].concat();
    let key = any_eddsa_type(&document.into()).expect("any 32 bytes are an Ed25519 seed");
    let public_key = key.public_key().expect("ring provides it").to_vec();
    Arc::new(CertifiedKey::new(vec![public_key.into()], key))
}

#[derive(Debug)]
struct AcceptedKeys {
    /// Each as a SubjectPublicKeyInfo, which takes the place of the certificate.
    public_keys: Vec<CertificateDer<'static>>,
    algorithms: WebPkiSupportedAlgorithms,
}

impl AcceptedKeys {
    fn verify(&self, key: &CertificateDer<'_>) -> Result<(), Error> {
        let is_accepted = self.public_keys.iter().any(|accepted| accepted[..] == key[..]);
        is_accepted.then_some(()).ok_or(CertificateError::UnknownIssuer.into())
    }

    fn verify_signature(
        &self,
        message: &[u8],
        key: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        let key = SubjectPublicKeyInfoDer::from(&key[..]);
        verify_tls13_signature_with_raw_key(message, &key, signature, &self.algorithms)
    }
}

/// The methods that rustls's two verifier traits have in common.
macro_rules! signature_methods {
    () => {
        fn verify_tls12_signature(
            &self,
            _message: &[u8],
            _key: &CertificateDer<'_>,
            _signature: &DigitallySignedStruct,
        ) -> Result<HandshakeSignatureValid, Error> {
            Err(Error::General("peers use TLS 1.3 only".to_owned()))
        }

        fn verify_tls13_signature(
            &self,
            message: &[u8],
            key: &CertificateDer<'_>,
            signature: &DigitallySignedStruct,
        ) -> Result<HandshakeSignatureValid, Error> {
            self.verify_signature(message, key, signature)
        }

        fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
            vec![SignatureScheme::ED25519]
        }

        fn requires_raw_public_keys(&self) -> bool {
            true
        }
    };
}

impl ServerCertVerifier for AcceptedKeys {
    fn verify_server_cert(
        &self,
        key: &CertificateDer<'_>,
        _intermediates: &[CertificateDer<'_>],
        _name: &ServerName<'_>,
        _ocsp: &[u8],
        _now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        self.verify(key).map(|()| ServerCertVerified::assertion())
    }

    signature_methods!();
}

impl ClientCertVerifier for AcceptedKeys {
    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        &[]
    }

    fn verify_client_cert(
        &self,
        key: &CertificateDer<'_>,
        _intermediates: &[CertificateDer<'_>],
        _now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        self.verify(key).map(|()| ClientCertVerified::assertion())
    }

    signature_methods!();
}
