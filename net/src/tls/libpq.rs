//! The client's side of TLS to Postgres, which accepts the certificates that libpq does. rustls verifies the chain where it
//! can. It refuses three things that the commands in the PostgreSQL manual produce, so those are checked here: a server
//! certificate that is marked as a CA, one of version 1, and a host name that is only in the common name.

use std::net::IpAddr;
use std::sync::Arc;

use ring::digest;
use rustls::client::WebPkiServerVerifier;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::crypto::{WebPkiSupportedAlgorithms, verify_tls13_signature_with_raw_key};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName, UnixTime};
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::version::{TLS12, TLS13};
use rustls::{CertificateError, ClientConfig, DigitallySignedStruct, Error, SignatureScheme};

use super::trust::certificates;
use super::x509::Certificate;
use super::{Session, Trust, provider};
use crate::postgres::{Ssl, SslMode};

/// The most intermediate CAs that are considered. It bounds the signatures that a server can make a client verify.
const INTERMEDIATES_MAX: usize = 6;

/// The CAs that verify a server.
#[derive(Debug)]
pub struct Authorities {
    certificates: Vec<CertificateDer<'static>>,
    has_crls: bool,
    standard: Arc<WebPkiServerVerifier>,
}

impl Authorities {
    /// Those of a PEM file, with the revocation lists in it and in `crls`.
    pub fn from_pem(pem: &[u8], crls: Option<&[u8]>) -> Result<Authorities, String> {
        Authorities::new(certificates(pem)?, Trust::from_pem(pem)?, crls)
    }

    /// Those of the system's store that can be parsed.
    pub fn from_store(
        certificates: Vec<CertificateDer<'static>>,
        crls: Option<&[u8]>,
    ) -> Result<Authorities, String> {
        let mut store = rustls::RootCertStore::empty();
        store.add_parsable_certificates(certificates.iter().cloned());
        if store.is_empty() {
            return Err("the system has no CA certificates".to_owned());
        }
        Authorities::new(certificates, Trust::from_anchors(&store.roots), crls)
    }

    fn new(
        certificates: Vec<CertificateDer<'static>>,
        mut trust: Trust,
        crls: Option<&[u8]>,
    ) -> Result<Authorities, String> {
        if let Some(crls) = crls {
            trust.add_crls(crls).map_err(|cause| format!("for sslcrl, {cause}"))?;
        }
        let has_crls = trust.has_crls();
        Ok(Authorities { certificates, has_crls, standard: trust.server_verifier()? })
    }
}

/// A client's certificate and key.
pub struct Identity(CertifiedKey);

impl Identity {
    /// From two PEM files. No error quotes them.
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

/// The same for a certificate; `None` if it is malformed, or its signature algorithm does not name a known hash.
pub fn end_point_hash(certificate: &[u8]) -> Option<Vec<u8>> {
    let hash = match Certificate::parse(certificate)?.signature_algorithm {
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

impl Verifier {
    /// Follows the issuers of a certificate that rustls refuses for its form. Name constraints are not evaluated, so a CA
    /// that has them is not accepted.
    fn check_chain(
        &self,
        server: &Certificate<'_>,
        intermediates: &[Certificate<'_>],
        roots: &[Certificate<'_>],
        now: UnixTime,
    ) -> Result<(), CertificateError> {
        let mut current = server;
        for cas_below in 0..=intermediates.len() {
            current.check_validity(now)?;
            if current.is_restricted {
                return Err(CertificateError::InvalidPurpose);
            }
            let is_issuer = |ca: &Certificate<'_>| {
                !(ca.cannot_issue || ca.is_restricted || ca.has_name_constraints)
                    && ca.path_length_max.is_none_or(|most| cas_below <= most)
                    && ca.check_validity(now).is_ok()
                    && ca.has_issued(current, self.algorithms.all)
            };
            if roots.iter().any(|root| (root.is_ca || !root.is_version_3) && is_issuer(root)) {
                return Ok(());
            }
            let issuer = intermediates.iter().find(|ca| ca.is_ca && is_issuer(ca));
            current = issuer.ok_or(CertificateError::UnknownIssuer)?;
        }
        Err(CertificateError::UnknownIssuer)
    }
}

impl ServerCertVerifier for Verifier {
    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        ocsp: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        let Some(Authorities { certificates, has_crls, standard }) = &self.authorities else {
            return Ok(ServerCertVerified::assertion());
        };
        let Err(error) = standard.verify_server_cert(end_entity, intermediates, name, ocsp, now)
        else {
            return Ok(ServerCertVerified::assertion());
        };
        let server = parse(end_entity)?;
        let sent = parse_all(&intermediates[..intermediates.len().min(INTERMEDIATES_MAX)]);
        let roots = parse_all(certificates);
        let is_trusted_itself =
            server.issuer == server.subject && certificates.iter().any(|it| **it == **end_entity);
        match error {
            // rustls checks the name last, so the chain is valid.
            Error::InvalidCertificate(
                CertificateError::NotValidForName | CertificateError::NotValidForNameContext { .. },
            ) => {}
            _ if is_trusted_itself => server.check_validity(now)?,
            _ if server.is_version_3 && !server.is_ca => return Err(error),
            _ if *has_crls => return Err(CertificateError::UnknownRevocationStatus.into()),
            _ => self.check_chain(&server, &sent, &roots, now)?,
        }
        // rustls has applied the name constraints of CAs only to the names that it would accept itself.
        let is_constrained = intermediates.len() > sent.len()
            || sent.iter().any(|ca| ca.has_name_constraints)
            || roots
                .iter()
                .filter(|root| root.has_name_constraints)
                .any(|root| sent.iter().chain([&server]).any(|it| it.issuer == root.subject));
        if self.checks_name && (is_constrained || !is_for_host(&server, &name.to_str())) {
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

fn parse(der: &[u8]) -> Result<Certificate<'_>, CertificateError> {
    Certificate::parse(der).ok_or(CertificateError::BadEncoding)
}

fn parse_all<'a>(certificates: &'a [CertificateDer<'_>]) -> Vec<Certificate<'a>> {
    certificates.iter().filter_map(|der| Certificate::parse(der)).collect()
}

/// libpq's rule: the common name counts unless there is an alternative name of the host's kind.
fn is_for_host(certificate: &Certificate<'_>, host: &str) -> bool {
    let matches = |name: &[u8]| match (name.strip_prefix(b"*."), host.split_once('.')) {
        (Some(domain), Some((_, rest))) => domain.eq_ignore_ascii_case(rest.as_bytes()),
        _ => name.eq_ignore_ascii_case(host.as_bytes()),
    };
    let Certificate { dns_names, addresses, .. } = certificate;
    let (has_address, same_kind) = match host.parse() {
        Ok(IpAddr::V4(address)) => (addresses.contains(&&address.octets()[..]), addresses),
        Ok(IpAddr::V6(address)) => (addresses.contains(&&address.octets()[..]), addresses),
        Err(_) => (false, dns_names),
    };
    has_address
        || dns_names.iter().copied().any(matches)
        || (same_kind.is_empty() && certificate.common_name().is_some_and(matches))
}
