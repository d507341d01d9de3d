//! Who makes a request: the holder of one of the node's credentials, or of a token for the catalog.
//! A token is only carried here; the catalog decides whether it is valid.

mod signature;
#[cfg(test)]
mod tests;

use base64::Engine;
use base64::engine::general_purpose::STANDARD_NO_PAD;
use http::header::AUTHORIZATION;
use http::request::Parts;
use nilas_base::{Secret, UnixMillis};
use nilas_config::Config;
use nilas_config::live_credentials::{CredentialSource, LiveCredentials};
use nilas_net::sigv4::{ALGORITHM, Credentials};
use nilas_service::access::{AccessDoor, Grant, Scope};
use sha2::{Digest, Sha256};
use subtle::ConstantTimeEq;

type Result<T, E = Unauthenticated> = std::result::Result<T, E>;

/// Credentials are missing or wrong. The message says what to send.
#[derive(Clone, Debug, thiserror::Error)]
#[error("{0}")]
pub struct Unauthenticated(String);

impl Unauthenticated {
    fn new(message: impl Into<String>) -> Self {
        Self(message.into())
    }
}

/// An authenticated client.
#[derive(Clone, Debug)]
pub struct Caller {
    /// The access key, or a digest of the token. Cached tables, limits and queries belong to it.
    pub id: String,
    /// What the client presented.
    pub credential: Credential,
}

/// What a caller is authorised by.
#[derive(Clone, Debug)]
pub enum Credential {
    /// One of the node's credentials.
    Node(NodeKey),
    /// A token that is passed to the catalog.
    Bearer(Secret),
}

/// One of the node's credentials.
#[derive(Clone, Debug)]
pub struct NodeKey {
    /// The public half.
    pub access_key: String,
    /// The secret half.
    pub secret_key: Secret,
    /// What it may do.
    pub scope: Scope,
}

impl From<&Grant> for NodeKey {
    fn from(grant: &Grant) -> Self {
        Self {
            access_key: grant.access_key.clone(),
            secret_key: Secret::new(&grant.secret_key),
            scope: grant.scope.clone(),
        }
    }
}

impl From<NodeKey> for Caller {
    fn from(key: NodeKey) -> Self {
        Self { id: key.access_key.clone(), credential: Credential::Node(key) }
    }
}

/// The node's credentials, which change when their files do.
pub struct Keys {
    current: AccessDoor,
    updates: LiveCredentials,
}

impl Keys {
    /// The credentials of a configuration.
    pub fn new(config: &Config) -> Self {
        let source = CredentialSource::new(config);
        let current = AccessDoor::new(source.roster());
        Self { updates: LiveCredentials::new(current.clone(), source), current }
    }

    /// The handle through which changed files are applied.
    pub fn updates(&self) -> &LiveCredentials {
        &self.updates
    }

    /// The credential with this access key, as it is configured now.
    pub fn get(&self, access_key: &str) -> Option<NodeKey> {
        let roster = self.current.roster();
        let index = roster.find(access_key)?.index;
        Some(NodeKey::from(&**roster.grant(index)))
    }

    /// Identifies the sender of a request by Signature Version 4, Basic or Bearer.
    pub fn authenticate(&self, request: &Parts, now: UnixMillis) -> Result<Caller> {
        let header = request.headers.get(AUTHORIZATION).ok_or_else(no_credentials)?;
        let header = header.to_str().map_err(|_| no_credentials())?;
        if header.starts_with(ALGORITHM) {
            return signature::verify(request, None, &self.current.roster(), now).map(Caller::from);
        }
        self.authenticate_header(header)
    }

    /// Checks all that can be checked of a request of the S3 Vectors API before its body is read.
    pub fn screen_vectors(&self, request: &Parts, now: UnixMillis) -> Result<()> {
        signature::screen(request, &self.current.roster(), now)
    }

    /// Identifies the sender of a request of the S3 Vectors API.
    pub fn authenticate_vectors(
        &self,
        request: &Parts,
        body_sha256: &[u8; 32],
        now: UnixMillis,
    ) -> Result<Caller> {
        signature::verify(request, Some(body_sha256), &self.current.roster(), now).map(Caller::from)
    }

    /// Identifies the sender of an `Authorization` header with the scheme Basic or Bearer.
    pub fn authenticate_header(&self, authorization: &str) -> Result<Caller> {
        let (scheme, value) = authorization.trim().split_once(' ').ok_or_else(no_credentials)?;
        let value = value.trim_start();
        if scheme.eq_ignore_ascii_case("basic") {
            self.check_password(value).map(Caller::from)
        } else if scheme.eq_ignore_ascii_case("bearer") {
            // No access key contains a slash, so the two kinds of ID cannot collide.
            let id = format!("token/{}", hex::encode(Sha256::digest(value)));
            Ok(Caller { id, credential: Credential::Bearer(Secret::new(value)) })
        } else {
            Err(no_credentials())
        }
    }

    fn check_password(&self, encoded: &str) -> Result<NodeKey> {
        // The Go driver for Flight SQL omits the padding.
        let decoded = STANDARD_NO_PAD.decode(encoded.trim_end_matches('=')).ok();
        let Some(pair) = decoded.and_then(|bytes| String::from_utf8(bytes).ok()) else {
            let message = "Basic credentials must be ACCESS_KEY:SECRET_KEY in Base64";
            return Err(Unauthenticated::new(message));
        };
        // Both halves may contain colons. Digests are compared so that time reveals no length.
        let matching = pair.match_indices(':').take(ACCESS_KEY_BYTES_MAX).find_map(|(colon, _)| {
            let key = self.get(&pair[..colon])?;
            let (sent, known) = (&pair[colon + 1..], key.secret_key.expose());
            bool::from(Sha256::digest(sent).ct_eq(&Sha256::digest(known))).then_some(key)
        });
        matching.ok_or_else(|| {
            let message =
                "the access key or the secret key is wrong; use one of the node's [[credentials]]";
            Unauthenticated::new(message)
        })
    }
}

/// The longest access key that a configuration accepts.
const ACCESS_KEY_BYTES_MAX: usize = 128;

fn no_credentials() -> Unauthenticated {
    Unauthenticated::new(
        "send an Authorization header with one of the node's credentials (Basic or AWS Signature \
         Version 4), or with a token for the catalog (Bearer)",
    )
}
