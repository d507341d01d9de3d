//! Verifies HTTPS servers and the clients of our listeners. A peer must satisfy rustls, which also checks its name and the
//! handshake, and then `chain`, which checks the trusted certificates themselves and revocation.

use std::sync::Arc;

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::pki_types::{CertificateDer, ServerName, TrustAnchor, UnixTime};
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::{DigitallySignedStruct, DistinguishedName, Error, SignatureScheme};

use super::chain::{Peer, Role, Store};

#[derive(Debug)]
pub(super) struct Verifier<V: ?Sized> {
    pub(super) standard: Arc<V>,
    /// The CAs of which only a name and a key are known. Nothing remains to check for them after
    /// rustls.
    pub(super) anchors: Vec<TrustAnchor<'static>>,
    pub(super) store: Store,
}

impl<V: ?Sized> Verifier<V> {
    fn check(&self, peer: &Peer<'_>) -> Result<(), Error> {
        if self.anchors.is_empty() || !peer.reaches(&self.anchors, self.store.algorithms) {
            self.store.verify(peer)?;
        }
        Ok(())
    }
}

/// The methods that both traits have, and that are left to rustls.
macro_rules! forward_handshake_checks {
    () => {
        fn verify_tls12_signature(
            &self,
            message: &[u8],
            certificate: &CertificateDer<'_>,
            signed: &DigitallySignedStruct,
        ) -> Result<HandshakeSignatureValid, Error> {
            self.standard.verify_tls12_signature(message, certificate, signed)
        }

        fn verify_tls13_signature(
            &self,
            message: &[u8],
            certificate: &CertificateDer<'_>,
            signed: &DigitallySignedStruct,
        ) -> Result<HandshakeSignatureValid, Error> {
            self.standard.verify_tls13_signature(message, certificate, signed)
        }

        fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
            self.standard.supported_verify_schemes()
        }
    };
}

impl<V: ServerCertVerifier + ?Sized> ServerCertVerifier for Verifier<V> {
    forward_handshake_checks!();

    fn verify_server_cert(
        &self,
        leaf: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        ocsp: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        let verified = self.standard.verify_server_cert(leaf, intermediates, name, ocsp, now)?;
        self.check(&Peer { role: Role::Server, leaf, intermediates, now })?;
        Ok(verified)
    }
}

impl<V: ClientCertVerifier + ?Sized> ClientCertVerifier for Verifier<V> {
    forward_handshake_checks!();

    fn client_auth_mandatory(&self) -> bool {
        self.standard.client_auth_mandatory()
    }

    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        self.standard.root_hint_subjects()
    }

    fn verify_client_cert(
        &self,
        leaf: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        let verified = self.standard.verify_client_cert(leaf, intermediates, now)?;
        self.check(&Peer { role: Role::Client, leaf, intermediates, now })?;
        Ok(verified)
    }
}
