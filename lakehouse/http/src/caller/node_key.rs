//! Credentials that the node accepts, and what they allow: a configured access key, or scoped credentials.

use std::sync::Arc;

use nilas_base::{Secret, UnixMillis};
use nilas_origin::{Signer, SigningKey};
use nilas_service::access::{Grant, Mode, ScopedSession, bearer_string};
use sha2::{Digest, Sha256};

/// One of the node's access keys, or scoped credentials.
#[derive(Clone, Debug)]
pub struct NodeKey {
    /// The public half.
    pub access_key: String,
    /// The secret half.
    pub secret_key: Secret,
    session_token: Option<Secret>,
    grant: Arc<Grant>,
}

impl NodeKey {
    pub(super) fn new(grant: &Arc<Grant>, session_token: Option<&str>) -> Self {
        Self {
            access_key: grant.access_key.clone(),
            secret_key: Secret::new(&grant.secret_key),
            session_token: session_token.map(Secret::new),
            grant: Arc::clone(grant),
        }
    }

    /// Whether it has `mode` for an object, or for a whole folder if `key` ends with a slash.
    pub fn allows(&self, bucket: &str, key: &str, mode: Mode) -> bool {
        self.grant.allows(bucket, key, mode)
    }

    /// Whether it covers every key of every bucket. Scoped credentials never do.
    pub fn is_unrestricted(&self) -> bool {
        self.grant.scope.is_unrestricted()
    }

    /// Whether it may use all system objects: an unrestricted `admin` key, or the platform's own.
    pub fn is_system_admin(&self) -> bool {
        self.grant.is_system_admin
    }

    /// The highest mode that it has anywhere. For a particular place, use [`Self::allows`].
    pub fn mode(&self) -> Mode {
        self.grant.scoped.as_ref().map_or(self.grant.scope.mode, |session| session.mode())
    }

    /// To whom scoped credentials were issued.
    pub fn subject(&self) -> Option<&str> {
        self.grant.scoped.as_ref().map(|session| session.subject.as_str())
    }

    /// A session for its holder, still without grants, that does not outlive it. `None` if it may not be given one.
    pub fn derived_session(&self, expires_at: UnixMillis) -> Option<ScopedSession> {
        self.grant.can_be_vended().then(|| self.grant.derived_session(expires_at))
    }

    /// The identity with which the node sends its holder's requests to the origin.
    pub fn signer(&self) -> &Signer {
        &self.grant.signer
    }

    /// What requests to the node are signed with.
    pub fn signing_key(&self) -> SigningKey {
        SigningKey {
            access_key: self.access_key.clone(),
            secret_key: self.secret_key.expose().to_owned(),
            session_token: self.session_token.as_ref().map(|token| token.expose().to_owned()),
        }
    }

    /// Scoped credentials as one bearer string.
    pub fn bearer_string(&self) -> Option<String> {
        self.session_token.is_some().then(|| bearer_string(&self.signing_key()))
    }

    /// A renewed token is the same caller, with the same limits and cached tables. One with other grants is not, since
    /// callers see their own statements and share their commits of vectors.
    pub(super) fn caller_id(&self) -> String {
        let Some(session) = &self.grant.scoped else { return self.access_key.clone() };
        let digest = Sha256::digest(format!("{:?}", (&session.subject, &session.grants)));
        format!("scoped/{}", hex::encode(digest))
    }
}
