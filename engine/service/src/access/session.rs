//! Session credentials: what the catalog proxy returns in place of a vended key. The session token is the vended key,
//! its scope and its expiry under authenticated encryption, so the node stores nothing. The origin is asked with the
//! vended key and never with the node's own: a session cannot do more than the key it wraps.
//! The tokens of scoped credentials (`scoped`) and of listings are sealed in the same way, but wrap no key.

use std::borrow::Cow;
use std::io;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, PoisonError, RwLock, RwLockReadGuard};

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use nilas_base::{Glob, HashMap, Secret, UnixMillis, random_bytes};
use nilas_net::head::RequestHead;
use nilas_net::sigv4::{Credential, Credentials};
use nilas_net::{Code, S3Error, query};
use nilas_origin::{IdentityId, Signer, SigningKey};
use ring::aead::{Aad, CHACHA20_POLY1305, LessSafeKey, NONCE_LEN, Nonce, UnboundKey};
use ring::hmac;
use serde::{Deserialize, Serialize};

use super::scoped::{SCOPED_TOKEN_BYTES_MAX, SCOPED_TOKEN_PREFIX};
use super::table::VendedTable;
use super::{AccessDoor, Grant, Mode, Roster, Scope, ScopeError, ScopedSession, is_scoped_token};

/// Marks a session token as ours, and versions its format.
const TOKEN_PREFIX: &str = "nilas1.";
const PAGE_TOKEN_PREFIX: &str = "nilas-page-1.";
/// A continuation token is padded to a multiple of this, since its length may be that of a hidden name.
const PAGE_TOKEN_STEP_BYTES: usize = 512;
/// Bytes of tokens whose decrypted form one shard keeps.
const CACHED_TOKEN_BYTES_MAX: usize = 512 << 10;
const UNKNOWN_TOKEN: &str = "This session token was not issued by this node since it started. \
    Load the table or run `nilas session` again, or have the operator set the same auth.session_secret on all nodes.";
const PARENT_CHANGED: &str = "The access key that obtained these credentials has been revoked or \
    changed, this process does not have it, or an older release has vended them. Load the table again with a valid key.";

/// The content of a session token.
#[derive(Default, Serialize, Deserialize)]
pub struct Session {
    /// The vended access key, secret key and session token.
    pub vended: (String, String, Option<String>),
    /// The bucket and key prefix that the catalog declared, if any.
    pub prefix: Option<(Box<str>, Box<str>)>,
    /// Milliseconds since 1970.
    pub expires_at_ms: u64,
    /// The buckets and key prefixes that the session reaches beside `prefix`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub further_prefixes: Vec<(Box<str>, Box<str>)>,
    /// A table's `data/` and `metadata/`, if a catalog has vended the key for all of them. The origin's permission for
    /// one file of such a folder stands for the others.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub table_folders: Vec<(Box<str>, Box<str>)>,
}

/// Issues and opens session tokens; clones share their keys. `Debug` shows the algorithm only.
#[derive(Clone, Debug)]
pub struct SessionIssuer(Arc<Keys>);

#[derive(Debug)]
struct Keys {
    /// The first issues tokens, and all of them open tokens.
    accepted: RwLock<Vec<SessionKey>>,
    /// How often they were replaced; written after them.
    rotations: AtomicU64,
}

#[derive(Debug)]
struct SessionKey(hmac::Key);

/// Names a session: a MAC of its content, so equal sessions get equal credentials.
type SessionId = [u8; 32];

impl SessionIssuer {
    /// An issuer keyed with `secret`, or at random.
    pub fn new(secret: Option<&Secret>) -> io::Result<SessionIssuer> {
        match secret {
            Some(secret) => Ok(SessionIssuer::of_secret(secret)),
            None => Ok(SessionIssuer::with_keys(vec![SessionKey::new(&random_bytes::<32>()?)])),
        }
    }

    /// An issuer keyed with `auth.session_secret`.
    pub fn of_secret(secret: &Secret) -> SessionIssuer {
        SessionIssuer::with_keys(vec![SessionKey::new(secret.expose().as_bytes())])
    }

    /// An issuer whose key is derived from a cluster secret. It also opens the tokens of `also_accepted`.
    pub fn of_cluster(secret: &Secret, also_accepted: Option<&Secret>) -> SessionIssuer {
        SessionIssuer::with_keys(SessionKey::of_cluster(secret, also_accepted))
    }

    /// Replaces the keys with those of other cluster secrets. Tokens of any other secret stop working.
    pub fn rotate(&self, secret: &Secret, also_accepted: Option<&Secret>) {
        let keys = SessionKey::of_cluster(secret, also_accepted);
        *self.0.accepted.write().unwrap_or_else(PoisonError::into_inner) = keys;
        self.0.rotations.fetch_add(1, Ordering::Release);
    }

    /// How often the keys were replaced. Cached tokens must not outlive a change of it.
    pub fn rotations(&self) -> u64 {
        self.0.rotations.load(Ordering::Acquire)
    }

    /// The credentials that a client signs with.
    pub fn issue(&self, session: &Session) -> SigningKey {
        let content = serde_json::to_vec(session).expect("strings and a number");
        self.keys()[0].seal(TOKEN_PREFIX, content)
    }

    /// Scoped credentials. Equal sessions get equal credentials.
    pub fn issue_scoped(&self, session: &ScopedSession) -> Result<SigningKey, ScopeError> {
        let key = self.keys()[0].for_scoped().seal(SCOPED_TOKEN_PREFIX, session.encode()?);
        let token_bytes = key.session_token.as_ref().map_or(0, String::len);
        if token_bytes > SCOPED_TOKEN_BYTES_MAX {
            return Err(ScopeError::TooLong(token_bytes));
        }
        Ok(key)
    }

    /// What a scoped token grants, or else `InvalidToken`, `ExpiredToken`, or `AccessDenied` if it has ended with its
    /// parent. The caller must still verify that the sender has the secret key.
    pub fn open_scoped(
        &self,
        token: &str,
        roster: &Roster,
        now: UnixMillis,
    ) -> Result<Arc<Grant>, S3Error> {
        match self.keys().iter().find_map(|key| key.open_scoped(token, roster)) {
            Some((grant, expires_at)) if now < expires_at => {
                check_parent(&grant, roster).map(|()| grant)
            }
            Some(_) => Err(S3Error::new(Code::ExpiredToken)),
            None => Err(S3Error::because(Code::InvalidToken, UNKNOWN_TOKEN)),
        }
    }

    /// Hides an origin's continuation token from a client. `listing` names what is listed.
    pub fn seal_page_token(&self, listing: &str, token: &str) -> String {
        let mut content = serde_json::to_vec(token).expect("a string");
        content.resize(content.len().next_multiple_of(PAGE_TOKEN_STEP_BYTES), b' ');
        self.keys()[0].for_listing(listing).seal_token(PAGE_TOKEN_PREFIX, content).1
    }

    /// The origin's token, if `sealed` was issued for this listing.
    pub fn open_page_token(&self, listing: &str, sealed: &str) -> Option<String> {
        let open = |key: &SessionKey| key.for_listing(listing).unseal(PAGE_TOKEN_PREFIX, sealed);
        serde_json::from_slice(&self.keys().iter().find_map(open)?.1).ok()
    }

    fn with_keys(keys: Vec<SessionKey>) -> SessionIssuer {
        SessionIssuer(Arc::new(Keys { accepted: RwLock::new(keys), rotations: AtomicU64::new(0) }))
    }

    fn open(&self, token: &str, roster: &Roster) -> Option<(Arc<Grant>, UnixMillis)> {
        self.keys()
            .iter()
            .find_map(|key| key.open(token, roster).or_else(|| key.open_scoped(token, roster)))
    }

    fn keys(&self) -> RwLockReadGuard<'_, Vec<SessionKey>> {
        self.0.accepted.read().unwrap_or_else(PoisonError::into_inner)
    }
}

impl SessionKey {
    fn new(secret: &[u8]) -> SessionKey {
        SessionKey(hmac::Key::new(hmac::HMAC_SHA256, secret))
    }

    /// The label keeps these keys independent of the peers' TLS key, which has the same source.
    fn of_cluster(secret: &Secret, also_accepted: Option<&Secret>) -> Vec<SessionKey> {
        let derive = |secret: &Secret| {
            let source = SessionKey::new(secret.expose().as_bytes());
            SessionKey::new(&source.derive("nilas session secret", b"1"))
        };
        std::iter::once(secret).chain(also_accepted).map(derive).collect()
    }

    /// Each kind of token has its own key, so that one cannot pass for the other with a changed prefix.
    fn for_scoped(&self) -> SessionKey {
        SessionKey::new(&self.derive("scoped", b"1"))
    }

    fn for_listing(&self, listing: &str) -> SessionKey {
        SessionKey::new(&self.derive("listing", listing.as_bytes()))
    }

    fn seal(&self, prefix: &str, content: Vec<u8>) -> SigningKey {
        let (id, token) = self.seal_token(prefix, content);
        let (access_key, secret_key) = self.key_pair(&id);
        SigningKey { access_key, secret_key, session_token: Some(token) }
    }

    fn seal_token(&self, prefix: &str, mut content: Vec<u8>) -> (SessionId, String) {
        let id = self.derive("id", &content);
        let (cipher, nonce) = self.cipher(&id);
        cipher.seal_in_place_append_tag(nonce, Aad::empty(), &mut content).expect("it is short");
        (id, format!("{prefix}{}", URL_SAFE_NO_PAD.encode([&id[..], &content].concat())))
    }

    fn unseal(&self, prefix: &str, token: &str) -> Option<(SessionId, Vec<u8>)> {
        let mut bytes = URL_SAFE_NO_PAD.decode(token.strip_prefix(prefix)?).ok()?;
        let (id, sealed) = bytes.split_first_chunk_mut()?;
        let (cipher, nonce) = self.cipher(id);
        let content = cipher.open_in_place(nonce, Aad::empty(), sealed).ok()?;
        Some((*id, content.to_vec()))
    }

    fn open_scoped(&self, token: &str, roster: &Roster) -> Option<(Arc<Grant>, UnixMillis)> {
        let key = self.for_scoped();
        let (id, content) = key.unseal(SCOPED_TOKEN_PREFIX, token)?;
        let session = ScopedSession::decode(&content)?;
        let expires_at = session.expires_at;
        let (access_key, secret_key) = key.key_pair(&id);
        let grant = Grant {
            access_key,
            secret_key,
            signer: Signer::Node,
            is_known_to_origin: false,
            // No bucket has an empty name, so code that looks only at this scope allows nothing.
            scope: Scope { mode: Mode::ReadOnly, buckets: vec![Glob::new("")], ..Scope::default() },
            limits: Arc::default(),
            is_system_admin: false,
            protected: roster.system.below(&session.grants),
            scoped: Some(Arc::new(session)),
            table: None,
        };
        Some((Arc::new(grant), expires_at))
    }

    fn open(&self, token: &str, roster: &Roster) -> Option<(Arc<Grant>, UnixMillis)> {
        let (id, content) = self.unseal(TOKEN_PREFIX, token)?;
        let Session { vended, prefix, expires_at_ms, further_prefixes, table_folders } =
            serde_json::from_slice(&content).ok()?;
        // Of the whole key: where a catalog echoes table properties, a caller can have any access key vended.
        let digest = self.derive("identity", &serde_json::to_vec(&vended).ok()?);
        let identity = IdentityId::vended(u64::from_le_bytes(*digest.first_chunk()?));
        let key =
            SigningKey { access_key: vended.0, secret_key: vended.1, session_token: vended.2 };
        // A scope admits each prefix in each bucket; the origin checks the exact pairs.
        let places = prefix.iter().chain(&further_prefixes);
        let (buckets, prefixes) =
            places.map(|(bucket, key)| (Glob::new(bucket), key.to_string())).unzip();
        let mut scope = Scope { mode: Mode::ReadWrite, buckets, prefixes, objects: Vec::new() };
        if scope.prefixes.iter().any(String::is_empty) {
            scope.prefixes.clear();
        }
        let (access_key, secret_key) = self.key_pair(&id);
        let key = Arc::new(key);
        let grant = |identity: IdentityId, table: Option<VendedTable>| {
            Arc::new(Grant {
                access_key: access_key.clone(),
                secret_key: secret_key.clone(),
                signer: Signer::Vended(Arc::clone(&key), identity),
                is_known_to_origin: false,
                scope: scope.clone(),
                limits: Arc::default(),
                scoped: None,
                is_system_admin: false,
                protected: roster.system.within_reach_of(&scope),
                table,
            })
        };
        let table = (!table_folders.is_empty()).then(|| VendedTable {
            folders: table_folders,
            grant: grant(IdentityId::for_table(&key), None),
        });
        Some((grant(identity, table), UnixMillis(expires_at_ms)))
    }

    fn key_pair(&self, id: &SessionId) -> (String, String) {
        (format!("NILAS{}", hex::encode_upper(&id[..8])), hex::encode(self.derive("secret", id)))
    }

    /// The key encrypts one plaintext only, so the nonce can be constant.
    fn cipher(&self, id: &SessionId) -> (LessSafeKey, Nonce) {
        let key =
            UnboundKey::new(&CHACHA20_POLY1305, &self.derive("cipher", id)).expect("32 bytes");
        (LessSafeKey::new(key), Nonce::assume_unique_for_key([0; NONCE_LEN]))
    }

    fn derive(&self, purpose: &str, input: &[u8]) -> [u8; 32] {
        let tag = hmac::sign(&self.0, &[purpose.as_bytes(), b":", input].concat());
        tag.as_ref().try_into().expect("SHA-256 has 32 bytes")
    }
}

fn check_parent(grant: &Grant, roster: &Roster) -> Result<(), S3Error> {
    match &grant.scoped {
        Some(session) if !roster.backs(session) => {
            Err(S3Error::because(Code::AccessDenied, PARENT_CHANGED))
        }
        _ => Ok(()),
    }
}

/// One shard's opened tokens. It is emptied when the roster changes, so their parents need no check for each request.
#[derive(Default)]
pub(super) struct SessionCache {
    opened: HashMap<Box<str>, (Arc<Grant>, UnixMillis)>,
    token_bytes: usize,
    /// How often the issuer's keys and the roster had been replaced, in all, when they were opened.
    generation: u64,
}

impl SessionCache {
    /// What the holder of an authentic, unexpired token may do. The request's signature is still to be verified.
    pub(super) fn grant(
        &mut self,
        issuer: &SessionIssuer,
        door: &AccessDoor,
        token: &str,
        now: UnixMillis,
    ) -> Result<Arc<Grant>, S3Error> {
        let generation = issuer.rotations() + door.edition();
        if generation != self.generation {
            *self = SessionCache { generation, ..SessionCache::default() };
        }
        let (grant, expires_at) = match self.opened.get(token) {
            Some(opened) => opened.clone(),
            None => {
                let roster = door.roster();
                let opened = issuer
                    .open(token, &roster)
                    .ok_or(S3Error::because(Code::InvalidToken, UNKNOWN_TOKEN))?;
                check_parent(&opened.0, &roster)?;
                if self.token_bytes + token.len() > CACHED_TOKEN_BYTES_MAX {
                    *self = SessionCache { generation, ..SessionCache::default() };
                }
                self.token_bytes += token.len();
                self.opened.insert(token.into(), opened.clone());
                opened
            }
        };
        if now < expires_at { Ok(grant) } else { Err(S3Error::new(Code::ExpiredToken)) }
    }
}

impl std::fmt::Debug for SessionCache {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(formatter, "SessionCache({} tokens hidden)", self.opened.len())
    }
}

/// A request's session token, if it claims to be ours.
pub(super) fn token<'a>(head: &RequestHead<'a>) -> Option<Cow<'a, str>> {
    let token = match head.header("x-amz-security-token") {
        Some(value) => std::str::from_utf8(value).ok()?.into(),
        None => query::find(head.query_raw(), "X-Amz-Security-Token")?.decoded().ok()?,
    };
    is_issued_token(&token).then_some(token)
}

/// Whether a session token claims to come from a [`SessionIssuer`].
#[inline]
pub fn is_issued_token(token: &str) -> bool {
    token.starts_with(TOKEN_PREFIX) || is_scoped_token(token)
}

impl Credentials for Grant {
    fn find(&self, access_key: &str) -> Option<Credential<'_>> {
        (access_key == self.access_key).then_some(Credential { index: 0, secret: &self.secret_key })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn token(issuer: &SessionIssuer, expires_at_ms: u64) -> String {
        let session =
            Session { vended: ("a".into(), "s".into(), None), expires_at_ms, ..Session::default() };
        issuer.issue(&session).session_token.unwrap()
    }

    #[test]
    fn a_changed_truncated_or_foreign_token_does_not_open() {
        let issuer = SessionIssuer::new(None).unwrap();
        let (token, roster) = (token(&issuer, 1), Roster::default());
        assert!(issuer.open(&token, &roster).is_some());
        assert!(SessionIssuer::new(None).unwrap().open(&token, &roster).is_none());
        for at in 0..token.len() {
            let mut changed = token.clone();
            changed.replace_range(at..=at, if &token[at..=at] == "A" { "B" } else { "A" });
            assert!(
                issuer.open(&changed, &roster).is_none()
                    && issuer.open(&token[..at], &roster).is_none()
            );
        }
    }

    #[test]
    fn tokens_of_both_cluster_secrets_work_until_one_is_removed() {
        let (old, new) = (Secret::new("old"), Secret::new("new"));
        let (issuer, mut cache) = (SessionIssuer::of_cluster(&old, None), SessionCache::default());
        let door = AccessDoor::new(Roster::default());
        let mut accepts = |token: &str| cache.grant(&issuer, &door, token, UnixMillis(0)).is_ok();
        let (of_old, of_new) =
            (token(&issuer, 1), token(&SessionIssuer::of_cluster(&new, None), 1));
        let of_raw = token(&SessionIssuer::new(Some(&old)).unwrap(), 1);
        assert!(accepts(&of_old) && !accepts(&of_new) && !accepts(&of_raw));
        for (first, second, issued) in [(&old, &new, &of_old), (&new, &old, &of_new)] {
            issuer.clone().rotate(first, Some(second));
            assert_eq!(&token(&issuer, 1), issued);
            assert!(accepts(&of_old) && accepts(&of_new));
        }
        issuer.rotate(&new, None);
        assert!(!accepts(&of_old) && accepts(&of_new));
    }

    #[test]
    fn cached_tokens_expire_and_are_bounded() {
        let (issuer, mut cache) = (SessionIssuer::new(None).unwrap(), SessionCache::default());
        let door = AccessDoor::new(Roster::default());
        for end in 1..5000 {
            let token = token(&issuer, end);
            assert!(cache.grant(&issuer, &door, &token, UnixMillis(end - 1)).is_ok());
            let refused = cache.grant(&issuer, &door, &token, UnixMillis(end)).unwrap_err();
            assert_eq!(refused.code, Code::ExpiredToken);
        }
        assert!(cache.opened.keys().map(|it| it.len()).sum::<usize>() <= CACHED_TOKEN_BYTES_MAX);
    }
}
