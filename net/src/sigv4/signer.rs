//! Signs origin requests. The signature covers `Host`, `Content-MD5`, `Content-Type` and every
//! `x-amz-*` header. Other headers are unsigned, because an HTTP client may add or change them.

use std::cell::RefCell;
use std::collections::VecDeque;

use nilas_base::UnixMillis;

use super::canonical::{Canonical, Parts};
use super::chain::ChunkChain;
use super::key::{SigningKey, hex32, same_secret};
use super::{ALGORITHM, PayloadHash, SERVICE, TERMINATOR};
use crate::date::{UnixSeconds, amz_date};
use crate::percent::{self, BadEscape};

/// Derived keys cached per thread. Most nodes sign with one key; vended credentials add one for
/// each busy table.
const RECENT_KEYS_MAX: usize = 16;
/// Enough for the names of a read's signed headers.
const SIGNED_NAMES_BYTES_USUAL: usize = 96;

thread_local! {
    /// Cached because deriving a key takes twice the hashing of a signature. Newest first.
    static RECENT_KEYS: RefCell<VecDeque<RecentKey>> = RefCell::default();
    static CANONICAL: RefCell<Canonical> = RefCell::default();
}

struct RecentKey {
    scope: Box<str>,
    secret: Box<[u8]>,
    key: SigningKey,
}

/// The credentials and region to sign with.
#[derive(Clone, Copy)]
pub struct SigningIdentity<'a> {
    pub access_key: &'a str,
    pub secret: &'a str,
    /// Session token of temporary credentials.
    pub session_token: Option<&'a str>,
    /// The origin's region.
    pub region: &'a str,
}

impl std::fmt::Debug for SigningIdentity<'_> {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(formatter, "SigningIdentity({}, secrets hidden)", self.access_key)
    }
}

/// A request to sign, without authentication headers.
#[derive(Clone, Copy, Debug)]
pub struct ToSign<'a> {
    pub method: &'a str,
    /// The Host header that will be sent.
    pub host: &'a str,
    /// The path as it will be sent.
    pub path_raw: &'a str,
    /// The query as it will be sent, without `?`.
    pub query_raw: &'a str,
    /// The headers that will be sent; only those that are signed matter.
    pub headers: &'a [(&'a str, &'a [u8])],
    /// The value to send in `x-amz-content-sha256`.
    pub payload: PayloadHash,
}

/// The result of signing a request.
#[derive(Clone, Debug)]
pub struct Signed {
    /// Headers to add, with lowercase names.
    pub headers: Vec<(&'static str, String)>,
    /// The chain to sign a streamed body's chunks with.
    pub chain: ChunkChain,
}

/// Signs a request with an `Authorization` header.
pub fn sign(
    identity: &SigningIdentity<'_>,
    request: &ToSign<'_>,
    now: UnixMillis,
) -> Result<Signed, BadEscape> {
    let time = amz_date(UnixSeconds::from(now));
    let time_text = ascii(&time);
    let payload_hash = request.payload.header_value();
    let mut headers = Vec::with_capacity(request.headers.len() + SIGNER_HEADERS.len());
    headers.extend(request.headers.iter().copied().filter(|(name, _)| is_signed(name)));
    headers.push(("host", request.host.as_bytes()));
    headers.push(("x-amz-content-sha256", payload_hash.as_bytes()));
    headers.push(("x-amz-date", time_text.as_bytes()));
    if let Some(token) = identity.session_token {
        headers.push(("x-amz-security-token", token.as_bytes()));
    }
    let signed_headers = signed_names(&mut headers);
    let parts = Parts {
        method: request.method,
        path_raw: request.path_raw,
        query_raw: request.query_raw,
        headers: headers.iter().map(|(name, value)| (name.as_bytes(), *value)),
        signed_headers: &signed_headers,
        payload_hash: &payload_hash,
    };
    let digest = CANONICAL.with_borrow_mut(|canonical| canonical.digest(&parts))?;
    let scope = scope(&time_text, identity.region);
    let key = signing_key(identity, &scope);
    let signature = key.sign_request(&time, &scope, digest);
    let authorization = [
        ALGORITHM,
        " Credential=",
        identity.access_key,
        "/",
        &scope,
        ", SignedHeaders=",
        &signed_headers,
        ", Signature=",
        std::str::from_utf8(&hex32(&signature)).expect("hexadecimal digits are ASCII"),
    ]
    .concat();
    let mut auth_headers = vec![
        ("authorization", authorization),
        ("x-amz-content-sha256", payload_hash.into_owned()),
        ("x-amz-date", time_text),
    ];
    auth_headers
        .extend(identity.session_token.map(|token| ("x-amz-security-token", token.to_owned())));
    Ok(Signed { headers: auth_headers, chain: ChunkChain::new(key, time, &scope, signature) })
}

/// Returns the complete query of a presigned URL that is valid for `expires_seconds`. `Host` is the
/// only signed header.
pub fn presign(
    identity: &SigningIdentity<'_>,
    request: &ToSign<'_>,
    expires_seconds: u64,
    now: UnixMillis,
) -> Result<String, BadEscape> {
    let time = amz_date(UnixSeconds::from(now));
    let time_text = ascii(&time);
    let scope = scope(&time_text, identity.region);
    let mut query = String::from(request.query_raw);
    let expires = expires_seconds.to_string();
    let credential = format!("{}/{scope}", identity.access_key);
    let parameters = [
        ("X-Amz-Algorithm", Some(ALGORITHM)),
        ("X-Amz-Credential", Some(credential.as_str())),
        ("X-Amz-Date", Some(time_text.as_str())),
        ("X-Amz-Expires", Some(expires.as_str())),
        ("X-Amz-SignedHeaders", Some("host")),
        ("X-Amz-Security-Token", identity.session_token),
    ];
    for (name, value) in parameters {
        if let Some(value) = value {
            append_parameter(&mut query, name, value);
        }
    }
    let host: [(&[u8], &[u8]); 1] = [(b"host", request.host.as_bytes())];
    let digest = Canonical::default().digest(&Parts {
        method: request.method,
        path_raw: request.path_raw,
        query_raw: &query,
        headers: host.into_iter(),
        signed_headers: "host",
        payload_hash: "UNSIGNED-PAYLOAD",
    })?;
    let key = SigningKey::derive(identity.secret, &time_text[..8], identity.region);
    let signature = key.sign_request(&time, &scope, digest);
    append_parameter(&mut query, "X-Amz-Signature", &hex::encode(signature));
    Ok(query)
}

fn append_parameter(query: &mut String, name: &str, value: &str) {
    let mut encoded = Vec::new();
    percent::encode_query(value.as_bytes(), &mut encoded);
    if !query.is_empty() {
        query.push('&');
    }
    query.push_str(name);
    query.push('=');
    query.push_str(std::str::from_utf8(&encoded).expect("encoded text is ASCII"));
}

fn scope(time_text: &str, region: &str) -> String {
    [&time_text[..8], region, SERVICE, TERMINATOR].join("/")
}

/// The key for `scope`, which names a day and the identity's region.
fn signing_key(identity: &SigningIdentity<'_>, scope: &str) -> SigningKey {
    let secret = identity.secret.as_bytes();
    RECENT_KEYS.with_borrow_mut(|keys| {
        let found = keys.iter().find(|it| *it.scope == *scope && same_secret(&it.secret, secret));
        if let Some(recent) = found {
            return recent.key.clone();
        }
        let key = SigningKey::derive(identity.secret, &scope[..8], identity.region);
        keys.truncate(RECENT_KEYS_MAX - 1);
        keys.push_front(RecentKey { scope: scope.into(), secret: secret.into(), key: key.clone() });
        key
    })
}

/// Headers that the signer supplies. The caller's copies are skipped, so that they are not signed
/// twice.
const SIGNER_HEADERS: [&str; 4] =
    ["host", "x-amz-content-sha256", "x-amz-date", "x-amz-security-token"];

fn is_signed(name: &str) -> bool {
    let is_amz = name.get(..6).is_some_and(|prefix| prefix.eq_ignore_ascii_case("x-amz-"));
    let is_content =
        ["content-md5", "content-type"].iter().any(|known| known.eq_ignore_ascii_case(name));
    (is_amz || is_content) && !SIGNER_HEADERS.iter().any(|own| own.eq_ignore_ascii_case(name))
}

/// Sorts the headers by name, and lists each name once. The values of a name keep their order.
fn signed_names(headers: &mut [(&str, &[u8])]) -> String {
    let lower = |byte: u8| byte.to_ascii_lowercase();
    headers.sort_by(|(one, _), (other, _)| one.bytes().map(lower).cmp(other.bytes().map(lower)));
    let mut names = String::with_capacity(SIGNED_NAMES_BYTES_USUAL);
    for same in headers.chunk_by(|(one, _), (other, _)| one.eq_ignore_ascii_case(other)) {
        names.push_str(same[0].0);
        names.push(';');
    }
    names.pop();
    names.make_ascii_lowercase();
    names
}

fn ascii(text: &[u8; 16]) -> String {
    String::from_utf8_lossy(text).into_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_key_is_reused_only_for_its_secret_day_and_region() {
        for number in 0..2 * RECENT_KEYS_MAX {
            let secret = &format!("secret-{number}");
            for (day, region) in [("20260101", "a"), ("20260102", "a"), ("20260102", "b")].repeat(2)
            {
                let identity =
                    SigningIdentity { access_key: "k", secret, session_token: None, region };
                let key = signing_key(&identity, &scope(day, region));
                assert_eq!(key.sign(&[]), SigningKey::derive(secret, day, region).sign(&[]));
            }
        }
        assert_eq!(RECENT_KEYS.with_borrow(VecDeque::len), RECENT_KEYS_MAX);
    }
}
