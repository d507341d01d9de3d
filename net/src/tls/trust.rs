//! Trusted CAs and certificate revocation lists (CRLs), for verifying either side of a connection.
//! Revocation is checked along the whole chain; a CA without a CRL has revoked nothing.

use std::sync::Arc;

use rustls::client::WebPkiServerVerifier;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, CertificateRevocationListDer, TrustAnchor};
use rustls::server::danger::ClientCertVerifier;
use rustls::server::{VerifierBuilderError, WebPkiClientVerifier};
use rustls::{ClientConfig, RootCertStore};

use super::{ALPN, provider};

/// What a peer's certificate is verified against.
#[derive(Debug)]
pub struct Trust {
    roots: RootCertStore,
    crls: Vec<CertificateRevocationListDer<'static>>,
}

impl Trust {
    /// These CAs, without CRLs.
    pub fn from_anchors(anchors: &[TrustAnchor<'static>]) -> Trust {
        Trust { roots: anchors.iter().cloned().collect(), crls: Vec::new() }
    }

    /// The certificates of a PEM bundle, and any CRLs in it.
    pub fn from_pem(pem: &[u8]) -> Result<Trust, String> {
        let mut roots = RootCertStore::empty();
        for certificate in certificates(pem)? {
            roots.add(certificate).map_err(|error| error.to_string())?;
        }
        Ok(Trust { roots, crls: sections(pem)? })
    }

    /// Adds the CRLs of a PEM file, which must hold at least one.
    pub fn add_crls(&mut self, pem: &[u8]) -> Result<(), String> {
        let crls = sections(pem)?;
        if crls.is_empty() {
            return Err("it holds no CRL in PEM format".to_owned());
        }
        // In front, because only the first CRL of each issuer is consulted.
        self.crls.splice(..0, crls);
        Ok(())
    }

    /// The configuration of an HTTP/1.1 client that verifies servers against this.
    pub fn client_config(self) -> Result<Arc<ClientConfig>, String> {
        let verifier = self.server_verifier()?;
        let mut config = ClientConfig::builder_with_provider(provider())
            .with_safe_default_protocol_versions()
            .expect("ring supports the default versions")
            .with_webpki_verifier(verifier)
            .with_no_client_auth();
        config.alpn_protocols = vec![ALPN.to_vec()];
        Ok(Arc::new(config))
    }

    pub(super) fn has_crls(&self) -> bool {
        !self.crls.is_empty()
    }

    pub(super) fn server_verifier(self) -> Result<Arc<WebPkiServerVerifier>, String> {
        WebPkiServerVerifier::builder_with_provider(self.roots.into(), provider())
            .with_crls(self.crls)
            .allow_unknown_revocation_status()
            .build()
            .map_err(unusable_crl)
    }

    pub(super) fn client_verifier(
        self,
        is_required: bool,
    ) -> Result<Arc<dyn ClientCertVerifier>, String> {
        let builder = WebPkiClientVerifier::builder_with_provider(self.roots.into(), provider())
            .with_crls(self.crls)
            .allow_unknown_revocation_status();
        let builder = if is_required { builder } else { builder.allow_unauthenticated() };
        builder.build().map_err(unusable_crl)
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
