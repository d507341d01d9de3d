//! An origin identity together with the terms that a client attached to its request: see [`nilas_net::terms`].
//! Each combination is a separate identity to the cache. The origin therefore checks the terms before a cached object
//! is served, and no request carries the terms of another client.

use http::{HeaderMap, HeaderValue};
use nilas_net::terms::{EXPECTED_BUCKET_OWNER, REQUEST_PAYER, REQUESTER, Terms};
use sha2::{Digest, Sha256};

use super::{IdentityId, Signer};

/// A signer and the terms that go into each of its requests.
#[derive(Debug, PartialEq, Eq)]
pub struct SignerWithTerms {
    pub(super) identity: IdentityId,
    pub(super) signer: Signer,
    requester_pays: bool,
    expected_owner: Option<HeaderValue>,
}

impl SignerWithTerms {
    /// `None` if the signer has no identity that the node knows.
    pub fn new(signer: &Signer, terms: Terms<'_>) -> Option<SignerWithTerms> {
        // Clients choose the owner, so the hash must resist collisions.
        let digest = Sha256::new_with_prefix(signer.identity()?.to_bytes())
            .chain_update([u8::from(terms.requester_pays)])
            .chain_update(terms.expected_owner.unwrap_or_default())
            .finalize();
        Some(SignerWithTerms {
            identity: IdentityId::with_terms(u64::from_le_bytes(*digest.first_chunk()?)),
            signer: signer.clone(),
            requester_pays: terms.requester_pays,
            expected_owner: terms.expected_owner.map(HeaderValue::from_str).transpose().ok()?,
        })
    }

    /// The terms that it was made of.
    pub(super) fn terms(&self) -> Terms<'_> {
        let expected_owner = self.expected_owner.as_ref().and_then(|owner| owner.to_str().ok());
        Terms { requester_pays: self.requester_pays, expected_owner }
    }

    /// Whether it was made of this signer and these terms.
    pub fn is(&self, signer: &Signer, terms: Terms<'_>) -> bool {
        self.requester_pays == terms.requester_pays
            && self.expected_owner.as_ref().map(HeaderValue::as_bytes)
                == terms.expected_owner.map(str::as_bytes)
            && self.signer == *signer
    }
}

impl Signer {
    /// Whether its requests accept the charges of a requester-pays bucket.
    pub fn pays(&self) -> bool {
        matches!(self, Signer::WithTerms(terms) if terms.requester_pays)
    }

    /// The same signer without terms.
    pub fn without_terms(&self) -> &Signer {
        match self {
            Signer::WithTerms(terms) => &terms.signer,
            _ => self,
        }
    }

    /// Adds its terms to a request's headers, and returns the signer for that request.
    pub fn apply_terms(&self, headers: &mut HeaderMap) -> &Signer {
        let Signer::WithTerms(terms) = self else { return self };
        if terms.requester_pays {
            headers.insert(REQUEST_PAYER, HeaderValue::from_static(REQUESTER));
        }
        if let Some(owner) = &terms.expected_owner {
            headers.insert(EXPECTED_BUCKET_OWNER, owner.clone());
        }
        &terms.signer
    }
}
