//! Scoped credentials: a session token that lists the buckets, prefixes and modes that its holder may use.
//! Requests go to the origin with the node's own identity, so the checks here and in `request` are the only ones.

mod request;
#[cfg(test)]
pub(super) mod tests;

use nilas_base::UnixMillis;
use nilas_origin::SigningKey;

use super::{Mode, Parent};

/// Marks the token and versions its format. Releases that know only `nilas1.` take it for a stranger's.
pub(super) const SCOPED_TOKEN_PREFIX: &str = "nilas2.";
/// Leaves 2 KiB of the node's limit on request headers for the other headers.
pub(super) const SCOPED_TOKEN_BYTES_MAX: usize = 6 << 10;

/// Access to the objects under one prefix of one bucket.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PrefixGrant {
    /// A bucket's name, not a pattern.
    pub bucket: String,
    /// Ends with a slash, or is empty for the whole bucket.
    pub prefix: String,
    /// [`Mode::ReadOnly`] or [`Mode::ReadWrite`].
    pub mode: Mode,
}

/// The content of a scoped token.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ScopedSession {
    /// To whom it was issued.
    pub subject: String,
    /// The access key that obtained it, and with which it ends. The platform's own sessions have none.
    pub parent: Option<Parent>,
    /// The first moment at which it is refused.
    pub expires_at: UnixMillis,
    /// What it allows. An empty list allows nothing.
    pub grants: Vec<PrefixGrant>,
}

/// Why scoped credentials cannot be issued.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ScopeError {
    /// A bucket's name is empty, a pattern or a path.
    #[error("{0:?} is not a bucket name; use letters, digits, dots, hyphens and underscores")]
    Bucket(String),
    /// A prefix does not name exactly one folder.
    #[error(
        "the prefix {0:?} must end with a slash, and have no empty segment, dot segment or backslash"
    )]
    Prefix(String),
    /// A grant has the mode `admin`.
    #[error("scoped credentials cannot have the mode admin; use read_only or read_write")]
    Admin,
    /// The token would have this many bytes.
    #[error(
        "the session token would have {0} bytes, and the limit is {SCOPED_TOKEN_BYTES_MAX}; \
         grant fewer tables and prefixes"
    )]
    TooLong(usize),
}

/// A grant in a token: bucket, prefix, and whether it allows writes. Every request hashes its token, so the fields
/// have no names.
type EncodedGrant = (String, String, bool);

impl PrefixGrant {
    /// The values are checked when credentials are issued.
    pub fn new(bucket: impl Into<String>, prefix: impl Into<String>, mode: Mode) -> PrefixGrant {
        PrefixGrant { bucket: bucket.into(), prefix: prefix.into(), mode }
    }

    fn encode(&self) -> Result<EncodedGrant, ScopeError> {
        let PrefixGrant { bucket, prefix, mode } = self.clone();
        let is_name_byte = |byte: u8| byte.is_ascii_alphanumeric() || b"-._".contains(&byte);
        if bucket.is_empty() || !bucket.bytes().all(is_name_byte) || may_escape(&bucket) {
            return Err(ScopeError::Bucket(bucket));
        }
        let is_folder = prefix.is_empty() || prefix.ends_with('/');
        if !is_folder || may_escape(&prefix) || prefix.contains("//") || prefix.contains('\\') {
            return Err(ScopeError::Prefix(prefix));
        }
        if mode == Mode::Admin {
            return Err(ScopeError::Admin);
        }
        Ok((bucket, prefix, mode == Mode::ReadWrite))
    }
}

impl ScopedSession {
    /// A session for [`SessionIssuer::issue_scoped`](super::SessionIssuer::issue_scoped).
    pub fn new(
        subject: impl Into<String>,
        expires_at: UnixMillis,
        grants: Vec<PrefixGrant>,
    ) -> ScopedSession {
        ScopedSession { subject: subject.into(), parent: None, expires_at, grants }
    }

    /// Whether one grant allows `mode` for an object, or for a whole folder if `key` ends with a slash.
    pub fn allows(&self, bucket: &str, key: &str, mode: Mode) -> bool {
        self.grants_in(bucket, mode).any(|grant| key.starts_with(&grant.prefix)) && !may_escape(key)
    }

    /// The highest mode of any grant.
    pub fn mode(&self) -> Mode {
        self.grants.iter().map(|grant| grant.mode).max().unwrap_or(Mode::ReadOnly)
    }

    fn grants_in(&self, bucket: &str, mode: Mode) -> impl Iterator<Item = &PrefixGrant> {
        self.grants.iter().filter(move |grant| grant.mode >= mode && grant.bucket == bucket)
    }

    pub(super) fn encode(&self) -> Result<Vec<u8>, ScopeError> {
        let grants = self.grants.iter().map(PrefixGrant::encode).collect::<Result<Vec<_>, _>>()?;
        let subject = self.parent.as_ref().map_or_else(|| self.subject.clone(), Parent::encode);
        let content = (subject, self.expires_at.0, grants);
        Ok(serde_json::to_vec(&content).expect("strings, numbers and booleans"))
    }

    pub(super) fn decode(content: &[u8]) -> Option<ScopedSession> {
        let (subject, expires_at_ms, grants): (String, u64, Vec<EncodedGrant>) =
            serde_json::from_slice(content).ok()?;
        let grants = grants.into_iter().map(|(bucket, prefix, may_write)| {
            let mode = if may_write { Mode::ReadWrite } else { Mode::ReadOnly };
            PrefixGrant { bucket, prefix, mode }
        });
        let (subject, parent) = Parent::decode(&subject);
        let session = ScopedSession::new(subject, UnixMillis(expires_at_ms), grants.collect());
        Some(ScopedSession { parent, ..session })
    }
}

/// Whether an origin that treats keys as paths could resolve this one to a place outside its prefix, or to the bucket
/// itself. Doubled slashes within a key can do neither.
fn may_escape(key: &str) -> bool {
    const SEPARATORS: [char; 2] = ['/', '\\'];
    // Two searches clear almost every key, at a fraction of the cost of splitting it.
    let is_suspect = key.starts_with(['.', '/']) || key.contains("/.") || key.contains('\\');
    is_suspect
        && (key.starts_with(SEPARATORS) || key.split(SEPARATORS).any(|it| matches!(it, "." | "..")))
}

/// Whether a session token or a bearer string claims to be of scoped credentials. Nothing is verified.
pub fn is_scoped_token(token: &str) -> bool {
    token.starts_with(SCOPED_TOKEN_PREFIX)
}

/// Scoped credentials as one string: the token, a dot and the secret key. The token alone proves nothing, because
/// presigned URLs reveal it.
pub fn bearer_string(key: &SigningKey) -> String {
    format!("{}.{}", key.session_token.as_deref().unwrap_or_default(), key.secret_key)
}
