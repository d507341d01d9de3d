//! The identity with which a request is sent to an origin. Each client's credential maps to one
//! identity, and access that the origin grants to one identity implies nothing about another.
//! `Debug` hides every secret.

use std::fmt;
use std::sync::Arc;

use sha2::{Digest, Sha256};
use xxhash_rust::xxh3::xxh3_64;

use super::SignerWithTerms;

/// A key to sign with.
#[derive(Clone, PartialEq, Eq)]
pub struct SigningKey {
    pub access_key: String,
    pub secret_key: String,
    /// The token of temporary credentials.
    pub session_token: Option<String>,
}

impl fmt::Debug for SigningKey {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "SigningKey {{ access_key: {:?}, secret_key: hidden }}", self.access_key)
    }
}

/// The identity with which a request is sent to the origin.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum Signer {
    /// The node itself, with its configured credentials.
    #[default]
    Node,
    /// A specific key instead of the node's.
    Key(Arc<SigningKey>),
    /// A key that a catalog vended to the client. Only an origin that checks this key may serve the
    /// request.
    Vended(Arc<SigningKey>, IdentityId),
    /// Anonymous: the request is not signed.
    Nobody,
    /// The client's own signature, which is forwarded unchanged.
    AsSent,
    /// Another signer, with a client's terms. The node converts it to that signer and headers when
    /// it builds a request.
    WithTerms(Arc<SignerWithTerms>),
}

/// Distinguishes one identity at the origin from another.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct IdentityId(u64);

impl IdentityId {
    /// That of [`Signer::Node`].
    pub const NODE: IdentityId = IdentityId(0);
    /// Set in the identities of vended keys, and in no others.
    const VENDED_BIT: u64 = 1 << 63;
    /// Set in the identities of signers with terms. In that of a vended key, it means a check by table.
    const TERMS_BIT: u64 = 1 << 62;

    /// The identity of a vended key with this unpredictable digest.
    pub fn vended(digest: u64) -> IdentityId {
        IdentityId((digest | IdentityId::VENDED_BIT) & !IdentityId::TERMS_BIT)
    }

    /// The identity of a vended key within the table that it was vended for. It depends on nothing but the key, so that
    /// a peer can tell it from the random digest of an earlier release.
    pub fn for_table(key: &SigningKey) -> IdentityId {
        let parts = [&key.access_key, &key.secret_key].into_iter().chain(&key.session_token);
        let digest = parts.fold(Sha256::new(), |digest, part| {
            digest.chain_update((part.len() as u64).to_le_bytes()).chain_update(part)
        });
        let digest = u64::from_le_bytes(*digest.finalize().first_chunk().expect("32 bytes"));
        IdentityId(digest | IdentityId::VENDED_BIT | IdentityId::TERMS_BIT)
    }

    /// Whether it is an identity of [`IdentityId::for_table`].
    pub fn is_for_table(self) -> bool {
        self.0 >= IdentityId::VENDED_BIT | IdentityId::TERMS_BIT
    }

    /// Whether it is a vended key's.
    pub fn is_vended(self) -> bool {
        self.0 & IdentityId::VENDED_BIT != 0
    }

    /// The identity of a signer with terms that have this digest.
    pub(super) fn with_terms(digest: u64) -> IdentityId {
        IdentityId(digest >> 2 | IdentityId::TERMS_BIT)
    }

    /// Whether it is that of a vended key or of a signer with terms, whose denial says nothing about other identities.
    pub fn is_isolated(self) -> bool {
        self.0 >= IdentityId::TERMS_BIT
    }

    /// The inverse of [`IdentityId::to_bytes`].
    pub fn from_bytes(bytes: [u8; 8]) -> IdentityId {
        IdentityId(u64::from_le_bytes(bytes))
    }

    /// Its value, for storage within this process.
    pub fn to_bytes(self) -> [u8; 8] {
        self.0.to_le_bytes()
    }
}

impl Signer {
    /// Whether it is a vended key, which shares authorisation with no other.
    pub fn is_vended(&self) -> bool {
        match self {
            Signer::WithTerms(terms) => terms.signer.is_vended(),
            _ => matches!(self, Signer::Vended(..)),
        }
    }

    /// The signer's identity, or `None` if only the origin can determine it.
    pub fn identity(&self) -> Option<IdentityId> {
        match self {
            Signer::Node => Some(IdentityId::NODE),
            Signer::Nobody => Some(IdentityId(1)),
            // 0 and 1 are taken. The secret is not hashed, so rotating it keeps the identity.
            Signer::Key(key) => Some(IdentityId((xxh3_64(key.access_key.as_bytes()) >> 2).max(2))),
            Signer::Vended(_, identity) => Some(*identity),
            Signer::WithTerms(terms) => Some(terms.identity),
            Signer::AsSent => None,
        }
    }

    /// Whether the client's own signature is forwarded.
    pub fn keeps_proof(&self) -> bool {
        matches!(self, Signer::AsSent)
    }
}
