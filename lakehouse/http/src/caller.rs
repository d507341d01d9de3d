//! Who makes a request: the holder of one of the node's access keys, of scoped credentials, or of a token for the
//! catalog. The last is only carried here; the catalog decides whether it is valid.

mod node_key;
mod signature;
#[cfg(test)]
mod tests;

use std::sync::Arc;

use base64::Engine;
use base64::engine::general_purpose::STANDARD_NO_PAD;
use http::header::AUTHORIZATION;
use http::request::Parts;
use nilas_base::{Clock, Secret, UnixMillis};
use nilas_config::Config;
use nilas_config::live_credentials::{CredentialSource, LiveCredentials};
use nilas_net::Code;
use nilas_net::sigv4::{ALGORITHM, Credentials};
use nilas_service::access::{AccessDoor, Grant, SessionIssuer, is_scoped_token};
use sha2::{Digest, Sha256};
use subtle::ConstantTimeEq;

pub use node_key::NodeKey;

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
    /// The access key, or a digest of the token or its scope. Cached tables, limits and queries belong to it.
    pub id: String,
    /// What the client presented.
    pub credential: Credential,
}

/// What a caller is authorised by.
#[derive(Clone, Debug)]
pub enum Credential {
    /// One of the node's access keys, or scoped credentials.
    Node(NodeKey),
    /// A token that is passed to the catalog.
    Bearer(Secret),
}

impl From<NodeKey> for Caller {
    fn from(key: NodeKey) -> Self {
        Self { id: key.caller_id(), credential: Credential::Node(key) }
    }
}

/// The node's credentials, which change when their files do.
pub struct Keys {
    current: AccessDoor,
    updates: LiveCredentials,
    /// Opens the tokens of scoped credentials.
    issuer: Option<SessionIssuer>,
    clock: Clock,
}

impl Keys {
    /// The credentials of a configuration.
    pub fn new(config: &Config) -> Self {
        let source = CredentialSource::new(config);
        let current = AccessDoor::new(source.roster());
        let updates = LiveCredentials::new(current.clone(), source);
        let issuer = config.auth.session_secret.as_ref().map(SessionIssuer::of_secret);
        Self { current, updates, issuer, clock: Clock::system() }
    }

    /// The handle through which changed files are applied.
    pub fn updates(&self) -> &LiveCredentials {
        &self.updates
    }

    /// The credential with this access key, as it is configured now.
    pub fn get(&self, access_key: &str) -> Option<NodeKey> {
        let roster = self.current.roster();
        let index = roster.find(access_key)?.index;
        Some(NodeKey::new(roster.grant(index), None))
    }

    /// All access keys that are configured now.
    pub fn all(&self) -> Vec<NodeKey> {
        self.current.roster().grants().iter().map(|grant| NodeKey::new(grant, None)).collect()
    }

    /// An earlier caller with the rights that it has now, for work that outlasts a request. `None` if its access key
    /// has been removed or its scoped credentials have ended.
    pub fn revalidate(&self, caller: &Caller) -> Option<Caller> {
        let Credential::Node(key) = &caller.credential else { return Some(caller.clone()) };
        match key.bearer_string() {
            Some(text) => self.check_bearer_string(&text, self.clock.wall()).ok().map(Caller::from),
            None => self.get(&key.access_key).map(Caller::from),
        }
    }

    /// Identifies the sender of a request by Signature Version 4, Basic or Bearer.
    pub fn authenticate(&self, request: &Parts, now: UnixMillis) -> Result<Caller> {
        let header = request.headers.get(AUTHORIZATION).ok_or_else(no_credentials)?;
        let header = header.to_str().map_err(|_| no_credentials())?;
        if header.starts_with(ALGORITHM) {
            return signature::verify(request, None, self, now).map(Caller::from);
        }
        self.authenticate_header(header)
    }

    /// Checks all that can be checked of a request of the S3 Vectors API before its body is read.
    pub fn screen_vectors(&self, request: &Parts, now: UnixMillis) -> Result<()> {
        signature::screen(request, self, now)
    }

    /// Identifies the sender of a request of the S3 Vectors API.
    pub fn authenticate_vectors(
        &self,
        request: &Parts,
        body_sha256: &[u8; 32],
        now: UnixMillis,
    ) -> Result<Caller> {
        signature::verify(request, Some(body_sha256), self, now).map(Caller::from)
    }

    /// Identifies the sender of an `Authorization` header with the scheme Basic or Bearer.
    pub fn authenticate_header(&self, authorization: &str) -> Result<Caller> {
        let (scheme, value) = authorization.trim().split_once(' ').ok_or_else(no_credentials)?;
        let value = value.trim_start();
        if scheme.eq_ignore_ascii_case("basic") {
            self.check_password(value).map(Caller::from)
        } else if scheme.eq_ignore_ascii_case("bearer") {
            if is_scoped_token(value) {
                return self.check_bearer_string(value, self.clock.wall()).map(Caller::from);
            }
            // No access key contains a slash, so the kinds of ID cannot collide.
            let id = format!("token/{}", hex::encode(Sha256::digest(value)));
            Ok(Caller { id, credential: Credential::Bearer(Secret::new(value)) })
        } else {
            Err(no_credentials())
        }
    }

    /// Checks the bearer string of scoped credentials, which must not have expired at `now`.
    pub fn check_bearer_string(&self, text: &str, now: UnixMillis) -> Result<NodeKey> {
        let parts = text.rsplit_once('.').filter(|(token, _)| is_scoped_token(token));
        let Some((token, secret_key)) = parts else {
            let message = "a session token alone is not accepted; send SESSION_TOKEN.SECRET_KEY";
            return Err(Unauthenticated::new(message));
        };
        let grant = self.open_scoped(token, now)?;
        if !is_same_secret(secret_key, &grant.secret_key) {
            return Err(Unauthenticated::new(
                "the secret key does not belong to the session token",
            ));
        }
        Ok(NodeKey::new(&grant, Some(token)))
    }

    fn open_scoped(&self, token: &str, now: UnixMillis) -> Result<Arc<Grant>> {
        let roster = self.current.roster();
        let message =
            match self.issuer.as_ref().map(|issuer| issuer.open_scoped(token, &roster, now)) {
                Some(Ok(grant)) => return Ok(grant),
                Some(Err(error)) if error.code == Code::ExpiredToken => {
                    "the scoped credentials have expired; request new ones"
                }
                Some(Err(error)) if error.code == Code::AccessDenied => {
                    "the access key that obtained these credentials has been revoked or changed, \
                     this process does not have it, or an older release has vended them; load \
                     the table again with a valid key"
                }
                Some(Err(_)) => {
                    "the session token is damaged, or was issued with another auth.session_secret"
                }
                None => {
                    "scoped credentials need auth.session_secret, which is not set for this process"
                }
            };
        Err(Unauthenticated::new(message))
    }

    fn check_password(&self, encoded: &str) -> Result<NodeKey> {
        // The Go driver for Flight SQL omits the padding.
        let decoded = STANDARD_NO_PAD.decode(encoded.trim_end_matches('=')).ok();
        let Some(pair) = decoded.and_then(|bytes| String::from_utf8(bytes).ok()) else {
            let message = "Basic credentials must be ACCESS_KEY:SECRET_KEY in Base64";
            return Err(Unauthenticated::new(message));
        };
        // Both halves may contain colons.
        let matching = pair.match_indices(':').take(ACCESS_KEY_BYTES_MAX).find_map(|(colon, _)| {
            let key = self.get(&pair[..colon])?;
            is_same_secret(&pair[colon + 1..], key.secret_key.expose()).then_some(key)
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

/// Digests are compared, so that time reveals no length.
fn is_same_secret(sent: &str, known: &str) -> bool {
    Sha256::digest(sent).ct_eq(&Sha256::digest(known)).into()
}

fn no_credentials() -> Unauthenticated {
    Unauthenticated::new(
        "send an Authorization header with one of the node's credentials (Basic or AWS Signature \
         Version 4), or with a token for the catalog (Bearer)",
    )
}
