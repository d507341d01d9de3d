//! Builds and verifies a peer's certificate chain by OpenSSL's rules. rustls treats each
//! certificate in a CA file as only a name and a key, and stops checking there. This module follows
//! the chain through that file up to its root, and requires every certificate in the chain to be
//! current, allowed for its purpose and not revoked.

use std::sync::Arc;

use rustls::pki_types::{CertificateDer, TrustAnchor, UnixTime};
use rustls::{CertificateError, OtherError};

use super::provider;
use super::revocation::{self, List};
use super::x509::{Algorithms, Certificate};

/// These two limits bound the work that a peer can cause.
const CHAIN_LENGTH_MAX: usize = 10;
const ISSUERS_TRIED_MAX: usize = 100;

const SERVER_AUTHENTICATION: &[u8] = &[0x2B, 6, 1, 5, 5, 7, 3, 1];
const CLIENT_AUTHENTICATION: &[u8] = &[0x2B, 6, 1, 5, 5, 7, 3, 2];
const NETSCAPE_SERVER: u8 = 0x40;
const NETSCAPE_CLIENT: u8 = 0x80;

/// Failures for which rustls has no error. Each message follows the words "its certificate".
#[derive(Debug, thiserror::Error)]
pub(super) enum Problem {
    #[error("is from a CA that has expired or is not valid yet; renew the CA's certificate")]
    CaNotCurrent,
    #[error("is from a CA whose constraints or key usage do not allow it; reissue it")]
    CaNotAllowed,
    #[error("is from a CA without a revocation list; give one for each CA, including the root")]
    ListMissing,
    #[error("is from a CA whose revocation list has expired or is not valid yet; update the list")]
    ListNotCurrent,
    #[error(
        "is from a CA whose revocation list is not signed by its key for that; replace the list"
    )]
    ListNotSignedByCa,
}

impl From<Problem> for CertificateError {
    fn from(problem: Problem) -> CertificateError {
        CertificateError::Other(OtherError(Arc::new(problem)))
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Role {
    Server,
    Client,
}

/// The certificates that the peer presented.
pub(super) struct Peer<'a> {
    pub(super) role: Role,
    pub(super) leaf: &'a CertificateDer<'a>,
    pub(super) intermediates: &'a [CertificateDer<'a>],
    pub(super) now: UnixTime,
}

impl Peer<'_> {
    /// Whether rustls finds a chain to one of `anchors`. It evaluates name constraints, but not
    /// revocation.
    pub(super) fn reaches(&self, anchors: &[TrustAnchor<'_>], algorithms: Algorithms) -> bool {
        let usage = match self.role {
            Role::Server => webpki::KeyUsage::server_auth(),
            Role::Client => webpki::KeyUsage::client_auth(),
        };
        let Ok(leaf) = webpki::EndEntityCert::try_from(self.leaf) else { return false };
        leaf.verify_for_usage(algorithms, anchors, self.intermediates, self.now, usage, None, None)
            .is_ok()
    }
}

/// Trusted certificates and revocation lists.
#[derive(Debug)]
pub(super) struct Store {
    pub(super) certificates: Vec<Certificate>,
    pub(super) lists: Vec<List>,
    /// Whether a chain must end at a self-signed certificate. Otherwise it may end at any trusted
    /// certificate whose issuer is not in the store.
    pub(super) needs_root: bool,
    /// Whether each CA must have a revocation list. Otherwise a CA without a list is assumed to
    /// have revoked nothing.
    pub(super) needs_lists: bool,
    pub(super) algorithms: Algorithms,
}

/// A chain that was accepted.
pub(super) struct Chain {
    /// Name constraints were applied to the leaf's alternative names, but not to its common name.
    pub(super) has_name_constraints: bool,
}

impl Store {
    pub(super) fn new() -> Store {
        Store {
            certificates: Vec::new(),
            lists: Vec::new(),
            needs_root: false,
            needs_lists: false,
            algorithms: provider().signature_verification_algorithms.all,
        }
    }

    /// Checks everything but the peer's name.
    pub(super) fn verify(&self, peer: &Peer<'_>) -> Result<Chain, CertificateError> {
        let leaf = Certificate::parse(peer.leaf).ok_or(CertificateError::BadEncoding)?;
        leaf.check_validity(peer.now)?;
        if !may_authenticate(&leaf, peer.role) {
            return Err(CertificateError::InvalidPurpose);
        }
        let sent: Vec<Certificate> =
            peer.intermediates.iter().filter_map(|der| Certificate::parse(der)).collect();
        let is_pinned =
            leaf.is_self_signed() && self.certificates.iter().any(|it| it.der == leaf.der);
        let mut search =
            Search { store: self, peer, sent: &sent, path: vec![&leaf], issuers_tried: 0 };
        search.extend(is_pinned)
    }
}

/// A depth-first search, since a CA that was renewed or cross-signed has several certificates.
struct Search<'a> {
    store: &'a Store,
    peer: &'a Peer<'a>,
    sent: &'a [Certificate],
    /// The leaf first. Each is signed by the next.
    path: Vec<&'a Certificate>,
    issuers_tried: usize,
}

impl<'a> Search<'a> {
    /// `is_trusted` says whether the last certificate of the path is in the store.
    fn extend(&mut self, is_trusted: bool) -> Result<Chain, CertificateError> {
        let (store, last) = (self.store, *self.path.last().expect("it has the leaf"));
        if is_trusted && last.is_self_signed() {
            return self.check();
        }
        // Prefer issuers from the store, so that a peer cannot bypass a CA's restrictions by
        // sending another certificate for it.
        let mut issuers = self.issuers(last, &store.certificates)?;
        let are_trusted = !issuers.is_empty();
        if !are_trusted && !is_trusted {
            issuers = self.issuers(last, self.sent)?;
        } else if !are_trusted && !store.needs_root {
            return self.check();
        }
        let mut error = CertificateError::UnknownIssuer;
        for issuer in issuers {
            self.path.push(issuer);
            match self.extend(are_trusted) {
                Ok(chain) => return Ok(chain),
                Err(CertificateError::UnknownIssuer) => {}
                Err(other) => error = other,
            }
            self.path.pop();
        }
        Err(error)
    }

    fn issuers(
        &mut self,
        certificate: &Certificate,
        candidates: &'a [Certificate],
    ) -> Result<Vec<&'a Certificate>, CertificateError> {
        let mut found = Vec::new();
        for candidate in candidates.iter().filter(|it| it.subject == certificate.issuer) {
            self.issuers_tried += 1;
            if self.issuers_tried > ISSUERS_TRIED_MAX || self.path.len() >= CHAIN_LENGTH_MAX {
                return Err(CertificateError::UnknownIssuer);
            }
            if self.path.iter().all(|it| it.der != candidate.der)
                && certificate.signed.is_signed_by(candidate, self.store.algorithms)
            {
                found.push(candidate);
            }
        }
        Ok(found)
    }

    /// Checks a path that ends at a trusted certificate.
    fn check(&self) -> Result<Chain, CertificateError> {
        let (store, now, cas) = (self.store, self.peer.now, &self.path[1..]);
        let mut cas_below = 0;
        for (number, ca) in cas.iter().enumerate() {
            ca.check_validity(now).map_err(|_| Problem::CaNotCurrent)?;
            if !may_issue(ca, self.peer.role, number + 1 == cas.len())
                || ca.path_length_max.is_some_and(|most| cas_below > most)
            {
                return Err(Problem::CaNotAllowed.into());
            }
            cas_below += usize::from(ca.subject != ca.issuer);
        }
        for (number, &certificate) in self.path.iter().enumerate() {
            let itself = certificate.is_self_signed().then_some(certificate);
            let issuer = cas.get(number).copied().or(itself);
            let is_covered =
                revocation::check(&store.lists, certificate, issuer, store.algorithms, now)?;
            if store.needs_lists && !is_covered {
                return Err(Problem::ListMissing.into());
            }
        }
        let has_name_constraints = cas.iter().any(|ca| ca.has_name_constraints);
        if has_name_constraints && !self.meets_name_constraints() {
            return Err(Problem::CaNotAllowed.into());
        }
        Ok(Chain { has_name_constraints })
    }

    /// Verifies exactly this path with rustls, which rejects a version 1 leaf and a leaf that is
    /// marked as a CA.
    fn meets_name_constraints(&self) -> bool {
        let path: Vec<CertificateDer<'_>> =
            self.path.iter().map(|it| CertificateDer::from(it.der.as_slice())).collect();
        let [leaf, intermediates @ .., root] = &path[..] else { return false };
        let Ok(anchor) = webpki::anchor_from_trusted_cert(root) else { return false };
        let peer = Peer { role: self.peer.role, leaf, intermediates, now: self.peer.now };
        peer.reaches(&[anchor], self.store.algorithms)
    }
}

fn has_purpose(certificate: &Certificate, role: Role) -> bool {
    let purpose = if role == Role::Server { SERVER_AUTHENTICATION } else { CLIENT_AUTHENTICATION };
    !certificate.has_unusable_extension
        && certificate.purposes.as_ref().is_none_or(|all| all.iter().any(|it| **it == *purpose))
}

fn may_authenticate(leaf: &Certificate, role: Role) -> bool {
    let is_server = role == Role::Server;
    let kind = if is_server { NETSCAPE_SERVER } else { NETSCAPE_CLIENT };
    has_purpose(leaf, role)
        && leaf.netscape_type.is_none_or(|kinds| kinds & kind != 0)
        && leaf.key_usage.is_none_or(|it| {
            it.digital_signature() || it.key_agreement() || (is_server && it.key_encipherment())
        })
}

/// Only the top of a chain may lack basic constraints, and only if its version or its key usage explains that.
fn may_issue(ca: &Certificate, role: Role, is_top: bool) -> bool {
    let is_old_root = !ca.is_version_3 && ca.is_self_signed();
    has_purpose(ca, role)
        && ca.is_ca.unwrap_or(is_top && (is_old_root || ca.key_usage.is_some()))
        && ca.key_usage.is_none_or(|usage| usage.key_cert_sign())
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use proptest::prelude::*;
    use rustls::pki_types::pem::PemObject;

    use super::*;

    const AUTHORITY: &[u8] = include_bytes!("../../tests/tls/authority.pem");
    const CERTIFICATE: &[u8] = include_bytes!("../../tests/tls/certificate.pem");

    fn is_accepted(der: &[u8]) -> bool {
        let mut store = Store::new();
        let authority = CertificateDer::from_pem_slice(AUTHORITY).unwrap();
        store.certificates.extend(Certificate::parse(&authority));
        let now = UnixTime::since_unix_epoch(Duration::from_secs(2_000_000_000));
        store
            .verify(&Peer { role: Role::Server, leaf: &der.into(), intermediates: &[], now })
            .is_ok()
    }

    proptest! {
        #[test]
        fn a_certificate_with_any_changed_byte_is_refused(at in any::<usize>(), bits in 1..=u8::MAX) {
            let mut der = CertificateDer::from_pem_slice(CERTIFICATE).unwrap().to_vec();
            prop_assert!(is_accepted(&der));
            let at = at % der.len();
            der[at] ^= bits;
            prop_assert!(!is_accepted(&der));
            prop_assert!(List::parse(&der).is_none());
        }
    }
}
