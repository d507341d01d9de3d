//! Trusted CAs and certificate revocation lists (CRLs), for verifying either side of a connection.
//! Revocation is checked along the whole chain. A CA without a CRL is assumed to have revoked
//! nothing.

use std::sync::Arc;

use rustls::client::WebPkiServerVerifier;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, CertificateRevocationListDer, TrustAnchor};
use rustls::server::danger::ClientCertVerifier;
use rustls::server::{VerifierBuilderError, WebPkiClientVerifier};
use rustls::{ClientConfig, RootCertStore};

use super::chain::Store;
use super::revocation::List;
use super::verifier::Verifier;
use super::x509::Certificate;
use super::{ALPN, provider};

/// What a peer's certificate is verified against.
#[derive(Debug)]
pub struct Trust {
    /// All CAs. Each is also in `anchors`, or with its certificate in `store`.
    roots: RootCertStore,
    anchors: Vec<TrustAnchor<'static>>,
    /// The CRLs that rustls applies, because `store` cannot follow a chain to `anchors`.
    anchor_crls: Vec<CertificateRevocationListDer<'static>>,
    pub(super) store: Store,
}

impl Trust {
    /// Trusts these CAs, without CRLs.
    pub fn from_anchors(anchors: &[TrustAnchor<'static>]) -> Trust {
        Trust {
            roots: anchors.iter().cloned().collect(),
            anchors: anchors.to_vec(),
            anchor_crls: Vec::new(),
            store: Store::new(),
        }
    }

    /// The certificates of a PEM bundle, and any CRLs in it.
    pub fn from_pem(pem: &[u8]) -> Result<Trust, String> {
        let mut trust = Trust::from_anchors(&[]);
        for certificate in certificates(pem)? {
            trust.add(certificate)?;
        }
        let crls: Vec<CertificateRevocationListDer<'static>> = sections(pem)?;
        trust.add_lists(&crls)?;
        Ok(trust)
    }

    /// Adds the certificates that can be parsed, and returns their number. Large bundles often
    /// contain some that cannot.
    pub fn add_parsable(&mut self, certificates: Vec<CertificateDer<'_>>) -> usize {
        certificates.into_iter().filter_map(|der| self.add(der).ok()).count()
    }

    fn add(&mut self, der: CertificateDer<'_>) -> Result<(), String> {
        if self.store.certificates.iter().any(|known| *known.der == *der) {
            return Ok(());
        }
        let certificate = Certificate::parse(&der);
        self.roots.add(der).map_err(|error| error.to_string())?;
        self.store.certificates.extend(certificate);
        Ok(())
    }

    fn add_lists(&mut self, crls: &[CertificateRevocationListDer<'static>]) -> Result<(), String> {
        for der in crls {
            let problem =
                "a CRL is malformed, indirect or a delta; only complete CRLs are supported";
            self.store.lists.push(List::parse(der).ok_or(problem)?);
        }
        Ok(())
    }

    /// Adds the CRLs of a PEM file, which must hold at least one.
    pub fn add_crls(&mut self, pem: &[u8]) -> Result<(), String> {
        let crls = sections(pem)?;
        if crls.is_empty() {
            return Err("it holds no CRL in PEM format".to_owned());
        }
        self.add_lists(&crls)?;
        if !self.anchors.is_empty() {
            // Insert at the front, because rustls consults only the first CRL of each issuer.
            self.anchor_crls.splice(..0, crls);
        }
        Ok(())
    }

    /// The configuration of an HTTP/1.1 client that trusts these CAs.
    pub fn client_config(self) -> Result<Arc<ClientConfig>, String> {
        let standard = WebPkiServerVerifier::builder_with_provider(self.roots.into(), provider())
            .with_crls(self.anchor_crls)
            .allow_unknown_revocation_status()
            .build()
            .map_err(unusable_crl)?;
        let verifier = Verifier { standard, anchors: self.anchors, store: self.store };
        let mut config = ClientConfig::builder_with_provider(provider())
            .with_safe_default_protocol_versions()
            .expect("ring supports the default versions")
            .dangerous()
            .with_custom_certificate_verifier(Arc::new(verifier))
            .with_no_client_auth();
        config.alpn_protocols = vec![ALPN.to_vec()];
        Ok(Arc::new(config))
    }

    pub(super) fn client_verifier(
        self,
        is_required: bool,
    ) -> Result<Arc<dyn ClientCertVerifier>, String> {
        let builder = WebPkiClientVerifier::builder_with_provider(self.roots.into(), provider())
            .with_crls(self.anchor_crls)
            .allow_unknown_revocation_status();
        let builder = if is_required { builder } else { builder.allow_unauthenticated() };
        let standard = builder.build().map_err(unusable_crl)?;
        Ok(Arc::new(Verifier { standard, anchors: self.anchors, store: self.store }))
    }
}

fn unusable_crl(error: VerifierBuilderError) -> String {
    format!("{error}; only complete version 2 CRLs are supported")
}

/// The certificates of a PEM file: at least one.
pub(super) fn certificates(pem: &[u8]) -> Result<Vec<CertificateDer<'static>>, String> {
    let found = sections(pem)?;
    if found.is_empty() {
        return Err("it holds no certificate in PEM format".to_owned());
    }
    Ok(found)
}

/// The parser's error is dropped: it quotes the file, which may also hold a private key.
fn sections<T: PemObject>(pem: &[u8]) -> Result<Vec<T>, String> {
    let parsed: Result<_, _> = T::pem_slice_iter(pem).collect();
    parsed.map_err(|_| "it is truncated or not valid PEM".to_owned())
}
