//! The client's side of TLS to Postgres, which accepts the certificates that libpq does. `chain` verifies them without
//! rustls, which refuses three things that the commands in the PostgreSQL manual produce: a server certificate that is
//! marked as a CA, one of version 1, and a host name that is only in the common name.

use std::net::IpAddr;
use std::sync::Arc;

use ring::digest;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::crypto::{WebPkiSupportedAlgorithms, verify_tls13_signature_with_raw_key};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName, UnixTime};
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::version::{TLS12, TLS13};
use rustls::{CertificateError, ClientConfig, DigitallySignedStruct, Error, SignatureScheme};

use super::chain::{Peer, Role, Store};
use super::trust::certificates;
use super::x509::Certificate;
use super::{Session, Trust, provider};
use crate::postgres::{Ssl, SslMode};

/// The CAs that verify a server.
#[derive(Debug)]
pub struct Authorities {
    store: Store,
}

impl Authorities {
    /// Loads the CAs of a PEM file, with the revocation lists in that file and in `crls`.
    pub fn from_pem(pem: &[u8], crls: Option<&[u8]>) -> Result<Authorities, String> {
        Authorities::new(Trust::from_pem(pem)?, crls)
    }

    /// Loads the system's CAs, skipping any that cannot be parsed.
    pub fn from_store(
        certificates: Vec<CertificateDer<'static>>,
        crls: Option<&[u8]>,
    ) -> Result<Authorities, String> {
        let mut trust = Trust::from_anchors(&[]);
        if trust.add_parsable(certificates) == 0 {
            return Err("the system has no CA certificates".to_owned());
        }
        Authorities::new(trust, crls)
    }

    fn new(mut trust: Trust, crls: Option<&[u8]>) -> Result<Authorities, String> {
        if let Some(crls) = crls {
            trust.add_crls(crls).map_err(|cause| format!("for sslcrl, {cause}"))?;
        }
        let store = Store { needs_root: true, needs_lists: crls.is_some(), ..trust.store };
        Ok(Authorities { store })
    }
}

/// A client's certificate and key.
pub struct Identity(CertifiedKey);

impl Identity {
    /// Parses two PEM files. Errors never quote their contents.
    pub fn from_pem(chain: &[u8], key: &[u8]) -> Result<Identity, String> {
        let chain = certificates(chain)?;
        let key = PrivateKeyDer::from_pem_slice(key).map_err(|_| {
            "the key is encrypted or not in PEM format; convert it with `openssl pkey`".to_owned()
        })?;
        let key = provider().key_provider.load_private_key(key).map_err(|it| it.to_string())?;
        let certificate = Certificate::parse(&chain[0]).ok_or("the certificate is malformed")?;
        if key.public_key().is_some_and(|public| *public != *certificate.key_info) {
            return Err("the key is not that of the certificate".to_owned());
        }
        Ok(Identity(CertifiedKey::new(chain, key)))
    }
}

/// The configuration for one connection. Without `authorities`, any certificate is accepted.
pub fn client_config(
    ssl: &Ssl,
    authorities: Option<Authorities>,
    identity: Option<Identity>,
) -> Result<Arc<ClientConfig>, String> {
    if authorities.is_none() && ssl.mode >= SslMode::VerifyCa {
        return Err("this sslmode needs sslrootcert".to_owned());
    }
    let verifier = Verifier {
        authorities,
        checks_name: ssl.mode == SslMode::VerifyFull,
        algorithms: provider().signature_verification_algorithms,
    };
    let versions = [ssl.allows_tls_1_3.then_some(&TLS13), ssl.allows_tls_1_2.then_some(&TLS12)];
    let builder = ClientConfig::builder_with_provider(provider())
        .with_protocol_versions(&versions.into_iter().flatten().collect::<Vec<_>>())
        .map_err(|error| error.to_string())?
        .dangerous()
        .with_custom_certificate_verifier(Arc::new(verifier));
    let mut config = match identity {
        Some(it) => builder.with_client_cert_resolver(Arc::new(SingleCertAndKey::from(it.0))),
        None => builder.with_no_client_auth(),
    };
    // Postgres 17 and later refuse any other protocol name.
    config.alpn_protocols = vec![b"postgresql".to_vec()];
    config.enable_sni = ssl.sends_name;
    Ok(Arc::new(config))
}

/// The channel binding `tls-server-end-point` of a session (RFC 5929, section 4.1).
pub fn server_end_point(session: &Session) -> Option<Vec<u8>> {
    end_point_hash(session.peer_certificates().first()?)
}

/// The `tls-server-end-point` hash of a certificate; `None` if it is malformed, or its signature
/// algorithm does not name a known hash.
pub fn end_point_hash(certificate: &[u8]) -> Option<Vec<u8>> {
    let hash = match Certificate::parse(certificate)?.signed.algorithm.as_slice() {
        // RSASSA-PKCS1-v1_5. MD5 and SHA-1 are replaced by SHA-256.
        [6, 9, 0x2A, 0x86, 0x48, 0x86, 0xF7, 0x0D, 1, 1, number, ..] => match number {
            4 | 5 | 11 => &digest::SHA256,
            12 => &digest::SHA384,
            13 => &digest::SHA512,
            _ => return None,
        },
        // ECDSA with SHA-2.
        [6, 8, 0x2A, 0x86, 0x48, 0xCE, 0x3D, 4, 3, number] => match number {
            2 => &digest::SHA256,
            3 => &digest::SHA384,
            4 => &digest::SHA512,
            _ => return None,
        },
        _ => return None,
    };
    Some(digest::digest(hash, certificate).as_ref().to_vec())
}

#[derive(Debug)]
struct Verifier {
    authorities: Option<Authorities>,
    checks_name: bool,
    algorithms: WebPkiSupportedAlgorithms,
}

impl ServerCertVerifier for Verifier {
    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        _ocsp: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        let Some(Authorities { store }) = &self.authorities else {
            return Ok(ServerCertVerified::assertion());
        };
        let chain =
            store.verify(&Peer { role: Role::Server, leaf: end_entity, intermediates, now })?;
        // Name constraints were applied only to the names that rustls accepts.
        let has_name = webpki::EndEntityCert::try_from(end_entity)
            .is_ok_and(|server| server.verify_is_valid_for_subject_name(name).is_ok())
            || (!chain.has_name_constraints && is_for_host(&parse(end_entity)?, &name.to_str()));
        if self.checks_name && !has_name {
            return Err(CertificateError::NotValidForName.into());
        }
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        let server = parse(certificate)?;
        let schemes = self.algorithms.mapping.iter().filter(|(scheme, _)| *scheme == signed.scheme);
        let mut algorithms = schemes.flat_map(|(_, algorithms)| algorithms.iter());
        if !algorithms.any(|it| server.has_signed(*it, message, signed.signature())) {
            return Err(CertificateError::BadSignature.into());
        }
        Ok(HandshakeSignatureValid::assertion())
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        let key = parse(certificate)?.key_info.into();
        verify_tls13_signature_with_raw_key(message, &key, signed, &self.algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.algorithms.supported_schemes()
    }
}

fn parse(der: &[u8]) -> Result<Certificate, CertificateError> {
    Certificate::parse(der).ok_or(CertificateError::BadEncoding)
}

/// libpq's rule: the common name counts unless there is an alternative name of the host's kind.
fn is_for_host(certificate: &Certificate, host: &str) -> bool {
    let matches = |name: &[u8]| match (name.strip_prefix(b"*."), host.split_once('.')) {
        (Some(domain), Some((_, rest))) => domain.eq_ignore_ascii_case(rest.as_bytes()),
        _ => name.eq_ignore_ascii_case(host.as_bytes()),
    };
    let Certificate { dns_names, addresses, .. } = certificate;
    let (has_address, same_kind) = match host.parse() {
        Ok(IpAddr::V4(address)) => (addresses.contains(&address.octets().to_vec()), addresses),
        Ok(IpAddr::V6(address)) => (addresses.contains(&address.octets().to_vec()), addresses),
        Err(_) => (false, dns_names),
    };
    has_address
        || dns_names.iter().any(|name| matches(name))
        || (same_kind.is_empty() && certificate.common_name().is_some_and(|name| matches(&name)))
}
