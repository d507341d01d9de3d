//! Signing keys, which are derived from a secret for one day, region and service. They are cached
//! because deriving a key costs more than verifying a signature. A cached key is used only with the
//! secret that it was derived from, so rotating a secret takes effect at once.

use hmac::{Hmac, Mac};
use nilas_base::HashMap;
use sha2::Sha256;
use subtle::ConstantTimeEq;

use super::{ALGORITHM, SERVICE, SIGNING_KEYS_MAX, TERMINATOR};
use crate::ascii::rsplit_once;
use crate::date::parse_amz_date;

/// The parts of `access-key/20130524/us-east-1/s3/aws4_request`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Scope<'a> {
    pub(super) access_key: &'a str,
    pub(super) date: &'a str,
    pub(super) region: &'a str,
    pub(super) service: &'a str,
    pub(super) terminator: &'a str,
    /// The scope as text, without the access key.
    pub(super) text: &'a str,
}

impl<'a> Scope<'a> {
    /// Returns `None` if parts are missing. The access key may contain slashes.
    pub(super) fn parse(credential: &'a str) -> Option<Scope<'a>> {
        let (rest, terminator) = rsplit_once(credential, b'/')?;
        let (rest, service) = rsplit_once(rest, b'/')?;
        let (rest, region) = rsplit_once(rest, b'/')?;
        let (access_key, date) = rsplit_once(rest, b'/')?;
        let text = &credential[access_key.len() + 1..];
        Some(Scope { access_key, date, region, service, terminator, text })
    }
}

/// An HMAC-SHA256 initialised with a signing key. It is cloned for each signature.
#[derive(Clone)]
pub(super) struct SigningKey(Hmac<Sha256>);

impl SigningKey {
    pub(super) fn derive(secret: &str, date: &str, region: &str) -> SigningKey {
        SigningKey::derive_for(SERVICE, secret, date, region)
    }

    pub(super) fn derive_for(service: &str, secret: &str, date: &str, region: &str) -> SigningKey {
        let mut first = Vec::with_capacity(4 + secret.len());
        first.extend_from_slice(b"AWS4");
        first.extend_from_slice(secret.as_bytes());
        let date_key = keyed(&first).chain_update(date).finalize().into_bytes();
        let region_key = keyed(&date_key).chain_update(region).finalize().into_bytes();
        let service_key = keyed(&region_key).chain_update(service).finalize().into_bytes();
        let key = keyed(&service_key).chain_update(TERMINATOR).finalize().into_bytes();
        SigningKey(keyed(&key))
    }

    /// Signs the concatenation of `pieces`.
    #[inline]
    pub(super) fn sign(&self, pieces: &[&[u8]]) -> [u8; 32] {
        let mut mac = self.0.clone();
        for piece in pieces {
            mac.update(piece);
        }
        mac.finalize().into_bytes().into()
    }

    /// Signs a request: `digest` is the canonical request's SHA-256.
    pub(super) fn sign_request(
        &self,
        amz_date: &[u8; 16],
        scope: &str,
        digest: [u8; 32],
    ) -> [u8; 32] {
        self.sign(&[
            ALGORITHM.as_bytes(),
            b"\n",
            amz_date,
            b"\n",
            scope.as_bytes(),
            b"\n",
            &hex32(&digest),
        ])
    }
}

impl std::fmt::Debug for SigningKey {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter.write_str("SigningKey(hidden)")
    }
}

fn keyed(key: &[u8]) -> Hmac<Sha256> {
    Hmac::new_from_slice(key).expect("HMAC takes a key of any length")
}

/// The hexadecimal signature of a form's policy, or `None` if the credential is malformed.
pub fn form_signature(secret: &str, credential: &str, policy: &str) -> Option<String> {
    let scope = Scope::parse(credential)?;
    let key = SigningKey::derive(secret, scope.date, scope.region);
    Some(hex::encode(key.sign(&[policy.as_bytes()])))
}

/// The `x-amz-credential` field of a form signed at `amz_date`.
pub fn form_credential(access_key: &str, amz_date: &str, region: &str) -> String {
    let date = amz_date.get(..8).unwrap_or_default();
    format!("{access_key}/{date}/{region}/{SERVICE}/{TERMINATOR}")
}

/// Whether a form's credential is well formed, is for S3, and has the same day as `amz_date`.
pub(crate) fn is_form_credential(credential: &str, amz_date: &str) -> bool {
    parse_amz_date(amz_date.as_bytes()).is_some()
        && Scope::parse(credential).is_some_and(|scope| {
            scope.terminator == TERMINATOR
                && scope.service == SERVICE
                && !scope.region.is_empty()
                && scope.date.len() == 8
                && amz_date.starts_with(scope.date)
        })
}

/// Lower-case hexadecimal.
pub(super) fn hex32(bytes: &[u8; 32]) -> [u8; 64] {
    let digit = |nibble: u8| nibble + if nibble < 10 { b'0' } else { b'a' - 10 };
    let mut text = [0; 64];
    for (pair, byte) in text.as_chunks_mut().0.iter_mut().zip(bytes) {
        *pair = [digit(byte >> 4), digit(byte & 15)];
    }
    text
}

/// Decodes hexadecimal of either case. Digits and letters alternate unpredictably, so this does not
/// branch on them.
pub(super) fn unhex32(text: &[u8]) -> Option<[u8; 32]> {
    let text: &[u8; 64] = text.try_into().ok()?;
    let nibble = |at: usize| (text[at] & 15) + 9 * (text[at] >> 6);
    let is_hex = text.iter().fold(true, |is_hex, byte| is_hex & byte.is_ascii_hexdigit());
    is_hex.then(|| std::array::from_fn(|at| nibble(2 * at) << 4 | nibble(2 * at + 1)))
}

/// Compares in a time that depends only on the lengths. The differences are accumulated first,
/// because `subtle` makes a call for each element.
#[inline]
pub(super) fn same_secret(one: &[u8], other: &[u8]) -> bool {
    let ((words, rest), (other_words, other_rest)) = (one.as_chunks(), other.as_chunks());
    let of_words = words.iter().zip(other_words).fold(0, |differences, (one, other)| {
        differences | (u64::from_ne_bytes(*one) ^ u64::from_ne_bytes(*other))
    });
    let of_rest = rest.iter().zip(other_rest).fold(0, |all, (one, other)| all | (one ^ other));
    one.len() == other.len() && (of_words | u64::from(of_rest)).ct_eq(&0).into()
}

/// Signing keys by credential text (access key and scope).
#[derive(Default)]
pub(super) struct KeyCache {
    keys: HashMap<Box<str>, CachedKey>,
}

struct CachedKey {
    secret: Box<[u8]>,
    key: SigningKey,
}

impl KeyCache {
    /// Returns the cached key for `credential`, if it was derived from `secret`.
    pub(super) fn find(&self, credential: &str, secret: &str) -> Option<&SigningKey> {
        let cached = self.keys.get(credential)?;
        same_secret(&cached.secret, secret.as_bytes()).then_some(&cached.key)
    }

    /// Caches a key. Call this only after the key has verified a request, so that unauthenticated
    /// clients cannot fill the cache.
    pub(super) fn insert(&mut self, credential: &str, secret: &str, key: SigningKey) {
        // A full cache holds mostly keys of earlier days. Each current key costs one derivation to
        // restore.
        if self.keys.len() >= SIGNING_KEYS_MAX {
            self.keys.clear();
        }
        self.keys.insert(credential.into(), CachedKey { secret: secret.as_bytes().into(), key });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    proptest::proptest! {
        #[test]
        fn digests_are_coded_as_the_library_does(bytes: [u8; 32], at in 0..64_usize, byte: u8) {
            let mut text = hex32(&bytes);
            assert_eq!(text, hex::encode(bytes).as_bytes());
            text[at] = byte;
            assert_eq!(unhex32(&text).map(Vec::from), hex::decode(text).ok());
            assert_eq!(unhex32(&text[..at]), None);
        }

        #[test]
        fn secrets_differ_by_any_byte_or_by_length(secret: Vec<u8>) {
            assert!(same_secret(&secret, &secret));
            for at in 0..secret.len() {
                let mut other = secret.clone();
                other[at] ^= 1;
                assert!(!same_secret(&secret, &other) && !same_secret(&secret, &secret[..at]));
            }
        }
    }

    #[test]
    fn a_scope_is_read_from_its_end() {
        let scope = Scope::parse("a/b/20130524/us-east-1/s3/aws4_request").expect("whole");
        assert_eq!((scope.access_key, scope.date, scope.region), ("a/b", "20130524", "us-east-1"));
        assert_eq!(scope.text, "20130524/us-east-1/s3/aws4_request");
        assert_eq!(Scope::parse("20130524/us-east-1/s3/aws4_request"), None);
    }

    #[test]
    fn a_form_credential_must_match_its_date_and_service() {
        for (credential, amz_date, is_valid) in [
            ("a/b/20130524/us-east-1/s3/aws4_request", "20130524T000000Z", true),
            ("a/20130524/us-east-1/s3/aws4_request", "20130525T000000Z", false),
            ("a/20130524/us-east-1/s3/aws4_request", "20130524", false),
            ("a/20130524/us-east-1/ec2/aws4_request", "20130524T000000Z", false),
            ("a/20130524/us-east-1/s3/aws5_request", "20130524T000000Z", false),
            ("a/20130524//s3/aws4_request", "20130524T000000Z", false),
            ("a//us-east-1/s3/aws4_request", "20130524T000000Z", false),
            ("20130524/us-east-1/s3/aws4_request", "20130524T000000Z", false),
        ] {
            assert_eq!(
                is_form_credential(credential, amz_date),
                is_valid,
                "{credential} {amz_date}"
            );
        }
        let own = form_credential("a/b", "20130524T000000Z", "us-east-1");
        assert!(is_form_credential(&own, "20130524T000000Z"), "{own}");
    }

    #[test]
    fn a_cached_key_is_not_found_under_another_secret() {
        let mut cache = KeyCache::default();
        cache.insert("c", "old", SigningKey::derive("old", "d", "r"));
        assert!(cache.find("c", "old").is_some());
        assert!(cache.find("c", "new").is_none());
        cache.insert("c", "new", SigningKey::derive("new", "d", "r"));
        assert!(cache.find("c", "old").is_none());
    }

    #[test]
    fn the_cache_size_is_limited() {
        let mut cache = KeyCache::default();
        let key = SigningKey::derive("s", "d", "r");
        for number in 0..3 * SIGNING_KEYS_MAX {
            cache.insert(&number.to_string(), "s", key.clone());
            assert!(cache.keys.len() <= SIGNING_KEYS_MAX);
        }
    }
}
