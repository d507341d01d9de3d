//! A fast path for verifying header-signed reads. A client signs all its reads alike, with the same
//! credential and the same header names in the same order. Only the path, some values, the time and
//! the signature differ.
//!
//! After one full verification, a template stores everything that follows from the constant parts:
//! the signing key, the positions of the signed headers, and the fact that no `x-amz-` header is
//! unsigned. For the next matching read, the verifier only fills in the canonical request and
//! computes the signature. The credential, its secret and the time are still checked on every
//! request.
//!
//! A template never rejects a request. Anything that it does not accept goes to the full
//! verification.

use std::hash::BuildHasher;

use nilas_base::{HashMap, UnixMillis};
use sha2::{Digest, Sha256};

use super::claim::SignedClaim;
use super::key::{SigningKey, hex32, same_secret};
use super::{ALGORITHM, Credentials, PayloadHash, SKEW_SECONDS_MAX, Verified};
use crate::ascii::{all, same_name, split};
use crate::date::{UnixSeconds, parse_amz_date};
use crate::head::{Known, Method, ORDERED_FIELDS_MAX, RequestHead};
use crate::percent::is_canonical_path;

/// The cache is direct-mapped: a template replaces the one in its slot.
const SLOTS: usize = 64;
/// A longer `Authorization` header gets no template. With the names, all slots take less than 256 KiB.
const AUTHORIZATION_BYTES_MAX: usize = 1024;
const NAMES_BYTES_MAX: usize = 1024;
const CANONICAL_BYTES_USUAL: usize = 1024;
const SIGNATURE_DIGITS: usize = 64;
/// The only query that templates support. Some SDKs add it, and it is already canonical.
const GET_OBJECT_QUERY: &str = "x-id=GetObject";
/// The offset of the timestamp in a string to sign.
const TIME_OFFSET: usize = ALGORITHM.len() + 1;

#[derive(Default)]
pub(super) struct Templates {
    /// Empty until a template is inserted.
    slots: Vec<Template>,
    canonical: Vec<u8>,
}

#[derive(Default)]
struct Template {
    /// The `Authorization` header up to the signature's digits.
    authorization: Vec<u8>,
    /// See [`RequestHead::order`].
    order: u128,
    /// The fields that could be signed and whose names `order` does not determine. Each entry is
    /// the field's position and the end of its name in `names`.
    named: Vec<(usize, usize)>,
    names: Vec<u8>,
    access_key: String,
    secret: String,
    /// `None` in a vacant slot.
    key: Option<(SigningKey, PayloadHash)>,
    /// For each signed header, its position among the fields and the end of its label in `labels`.
    signed: Vec<(usize, usize)>,
    /// The constant text of the canonical request: the label before each header value, then
    /// everything after the last value.
    labels: Vec<u8>,
    /// The length of the `x-amz-content-sha256` value at the end of `labels`.
    payload_bytes: usize,
    /// The previous string to sign. Each request overwrites its timestamp and digest.
    string_to_sign: Vec<u8>,
    /// The parsed timestamp in `string_to_sign`.
    time: Option<UnixSeconds>,
}

impl Templates {
    /// Verifies a read that fits a template.
    pub(super) fn verify<C: Credentials + ?Sized>(
        &mut self,
        head: &RequestHead<'_>,
        credentials: &C,
        now: UnixMillis,
    ) -> Option<Verified> {
        let (authorization, signature) = split_authorization(head)?;
        let template = self.slots.get_mut(slot(head, authorization))?;
        if template.authorization != authorization || !template.fits(head) {
            return None;
        }
        let credential = credentials.find(&template.access_key)?;
        let time = template.set_time(head.only(Known::AmzDate)?.try_into().ok()?)?;
        if !same_secret(template.secret.as_bytes(), credential.secret.as_bytes())
            || time.0.abs_diff(UnixSeconds::from(now).0) > SKEW_SECONDS_MAX
        {
            return None;
        }
        template.write_canonical(head, &mut self.canonical)?;
        *template.string_to_sign.last_chunk_mut()? = hex32(&Sha256::digest(&self.canonical).into());
        let (key, payload) = template.key.as_ref()?;
        let expected = hex32(&key.sign(&[&template.string_to_sign]));
        let (credential, payload) = (credential.index, *payload);
        same_secret(signature, &expected).then_some(Verified {
            credential,
            presigned: false,
            payload,
            chain: None,
        })
    }

    /// Creates a template from a fully verified request, reusing the memory of the template that it
    /// replaces.
    pub(super) fn insert(
        &mut self,
        head: &RequestHead<'_>,
        claim: &SignedClaim<'_>,
        (secret, key): (&str, &SigningKey),
        payload: PayloadHash,
    ) {
        let Some((authorization, _)) = split_authorization(head) else { return };
        let Some(payload_text) = head.only(Known::AmzContentSha256) else { return };
        if !matches!(payload, PayloadHash::Unsigned | PayloadHash::Sha256(_))
            || !authorization.ends_with(b"Signature=")
            || authorization.len() > AUTHORIZATION_BYTES_MAX
            || head.fields().len() > ORDERED_FIELDS_MAX
            || head.fields().map(|(name, _)| name.len()).sum::<usize>() > NAMES_BYTES_MAX
        {
            return;
        }
        self.slots.resize_with(SLOTS, Template::default);
        self.canonical.clear();
        self.canonical.reserve(CANONICAL_BYTES_USUAL);
        let template = &mut self.slots[slot(head, authorization)];
        template.key = None;
        if template.set_headers(head, &claim.signed_headers).is_none() {
            return;
        }
        template.labels.extend_from_slice(payload_text);
        template.payload_bytes = payload_text.len();
        let scope = claim.scope();
        authorization.clone_into(&mut template.authorization);
        scope.access_key.clone_into(&mut template.access_key);
        secret.clone_into(&mut template.secret);
        let lines: [&[u8]; 3] = [ALGORITHM.as_bytes(), &claim.amz_date, scope.text.as_bytes()];
        template.string_to_sign.clear();
        template.string_to_sign.extend(lines.into_iter().flat_map(|it| [it, b"\n"]).flatten());
        template.string_to_sign.extend([0; SIGNATURE_DIGITS]);
        template.time = Some(claim.time);
        template.key = Some((key.clone(), payload));
    }
}

impl Template {
    /// `None` if a signed header is missing or repeated.
    fn set_headers(&mut self, head: &RequestHead<'_>, signed_headers: &str) -> Option<()> {
        self.order = head.order();
        self.named.clear();
        self.names.clear();
        let is_signed =
            |known| split(signed_headers, b';').any(|it| Known::of(it.as_bytes()) == known);
        for (position, (name, _)) in head.fields().enumerate() {
            if Known::of(name).is_family() && is_signed(Known::of(name)) {
                self.names.extend_from_slice(name);
                self.named.push((position, self.names.len()));
            }
        }
        self.signed.clear();
        self.labels.clear();
        for name in split(signed_headers, b';') {
            let named = |(_, (found, _)): &(usize, (&[u8], _))| same_name(found, name.as_bytes());
            let mut fields = head.fields().enumerate().filter(named);
            let (position, _) = fields.next().filter(|_| fields.next().is_none())?;
            self.labels.push(b'\n');
            self.labels.extend(name.bytes().map(|byte| byte.to_ascii_lowercase()));
            self.labels.push(b':');
            self.signed.push((position, self.labels.len()));
        }
        self.labels.extend([b"\n\n", signed_headers.as_bytes(), b"\n"].into_iter().flatten());
        Some(())
    }

    /// Whether a head has the same signed headers in the same places, no further `x-amz-` header, and the same payload hash.
    fn fits(&self, head: &RequestHead<'_>) -> bool {
        let mut start = 0;
        let mut has_name = |&(position, end)| {
            head.field(position).0 == &self.names[std::mem::replace(&mut start, end)..end]
        };
        let payload = self.labels.get(self.labels.len().wrapping_sub(self.payload_bytes)..);
        self.key.is_some()
            && head.order() == self.order
            && self.named.iter().all(&mut has_name)
            && head.only(Known::AmzContentSha256) == payload
    }

    /// Writes a timestamp into the string to sign. Returns `None` unless it is on the credential's
    /// day. Leap seconds are left to the full verification, which signs them as the next second.
    fn set_time(&mut self, text: &[u8; 16]) -> Option<UnixSeconds> {
        let last = self.string_to_sign[TIME_OFFSET..].first_chunk_mut::<16>()?;
        if last != text {
            let time =
                parse_amz_date(text).filter(|_| text[..8] == last[..8] && text[13] != b'6')?;
            (*last, self.time) = (*text, Some(time));
        }
        self.time
    }

    /// `None` if the path, the query or a value is not in its canonical form already.
    fn write_canonical(&self, head: &RequestHead<'_>, text: &mut Vec<u8>) -> Option<()> {
        let (path, query) = (head.path_raw().as_bytes(), head.query_raw());
        if !is_canonical_path(path) || !(query.is_empty() || query == GET_OBJECT_QUERY) {
            return None;
        }
        text.clear();
        text.extend_from_slice(head.method().name().as_bytes());
        text.push(b'\n');
        text.extend_from_slice(path);
        text.push(b'\n');
        text.extend_from_slice(query.as_bytes());
        let mut label_start = 0;
        for &(position, label_end) in &self.signed {
            let (_, value) = head.field(position);
            if !all(value, |byte| byte > b' ') && !has_single_spaces(value) {
                return None;
            }
            text.extend_from_slice(&self.labels[label_start..label_end]);
            text.extend_from_slice(value);
            label_start = label_end;
        }
        text.extend_from_slice(&self.labels[label_start..]);
        Some(())
    }
}

/// Whether the only whitespace in a value is single spaces between words, as in Java's
/// `amz-sdk-request`.
fn has_single_spaces(value: &[u8]) -> bool {
    all(value, |byte| byte >= b' ')
        && value.trim_ascii().len() == value.len()
        && !value.array_windows().any(|pair| pair == b"  ")
}

/// Splits a read's `Authorization` header into its prefix and the signature's digits.
#[inline]
fn split_authorization<'a>(
    head: &RequestHead<'a>,
) -> Option<(&'a [u8], &'a [u8; SIGNATURE_DIGITS])> {
    let is_read = matches!(head.method(), Method::Get | Method::Head);
    head.only(Known::Authorization).filter(|_| is_read)?.split_last_chunk()
}

fn slot(head: &RequestHead<'_>, authorization: &[u8]) -> usize {
    let hash = HashMap::<(), ()>::default().hasher().hash_one(authorization);
    (hash as usize).wrapping_add(head.fields().len()) % SLOTS
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::head::{Parsed, parse_head};
    use crate::sigv4::{Credential, Presented, SigningIdentity, ToSign, Verifier, sign};

    const NOW: UnixMillis = UnixMillis(1_800_000_000_000);

    /// The secret of the access key `AK`, if it has one.
    struct Key(Option<&'static str>);

    const KEY: Key = Key(Some("secret"));

    impl Credentials for Key {
        fn find(&self, access_key: &str) -> Option<Credential<'_>> {
            self.0.filter(|_| access_key == "AK").map(|secret| Credential { index: 0, secret })
        }
    }

    fn request(path_raw: &str, query_raw: &str, range: &str, now: UnixMillis) -> Vec<u8> {
        let identity = SigningIdentity {
            access_key: "AK",
            secret: "secret",
            session_token: None,
            region: "r",
        };
        let headers = &[("range", range.as_bytes()), ("x-amz-te", b"t"), ("content-type", b"1")];
        let payload = PayloadHash::empty();
        let to_sign = ToSign { method: "GET", host: "h", path_raw, query_raw, headers, payload };
        let mut text = format!(
            "GET {path_raw}?{query_raw} HTTP/1.1\r\nHost: h\r\nAccept: */*\r\nRange: {range}\r\n\
             x-amz-te: t\r\ncontent-type: 1\r\n"
        );
        for (name, value) in sign(&identity, &to_sign, now).unwrap().headers {
            text += &format!("{name}: {value}\r\n");
        }
        (text + "\r\n").into_bytes()
    }

    fn warm() -> Verifier {
        let mut verifier = Verifier::new();
        let first = request("/b/first", "", "bytes=0-9", NOW);
        let Ok(Parsed::Whole(head, _)) = parse_head(&first) else { panic!() };
        verifier.authenticate(&head, &KEY, NOW).unwrap();
        verifier
    }

    /// Whether a template accepts a request. If so, the full verification must too.
    fn accepts(bytes: &[u8], key: &Key, now: UnixMillis) -> bool {
        let Ok(Parsed::Whole(head, _)) = parse_head(bytes) else { return false };
        let Some(verified) = warm().templates.verify(&head, key, now) else { return false };
        let full = Verifier::new().authenticate(&head, key, now);
        assert!(matches!(full, Ok(Presented::V4(it)) if it.payload == verified.payload));
        true
    }

    #[test]
    fn a_template_accepts_other_reads_only_with_a_current_key_and_time() {
        let later = UnixMillis(NOW.0 + 61_000);
        let other = request("/b/day%3D1/other", GET_OBJECT_QUERY, "a; b", later);
        assert!(accepts(&other, &KEY, NOW));
        assert!(!accepts(&other, &Key(None), NOW));
        assert!(!accepts(&other, &Key(Some("rotated")), NOW));
        assert!(!accepts(&other, &KEY, UnixMillis(later.0 + 1000 * (SKEW_SECONDS_MAX + 1))));
    }

    #[test]
    fn a_template_accepts_no_added_or_renamed_header() {
        let text = String::from_utf8(request("/b/k", "", "bytes=1-2", NOW)).unwrap();
        assert!(accepts(text.as_bytes(), &KEY, NOW));
        for (old, new) in [
            ("Accept: */*", "Range: bytes=5-6"),
            ("Accept: */*", "content-type: 2"),
            ("Accept: */*", "x-amz-acl: a"),
            ("Accept: */*", "Accept: */*\r\nx-amz-acl: a"),
            ("x-amz-te: t", "x-amz-acl: t"),
        ] {
            assert!(!accepts(text.replace(old, new).as_bytes(), &KEY, NOW), "{new}");
        }
    }

    proptest! {
        #[test]
        fn a_template_accepts_only_what_the_full_verification_does(
            path in "/b/(a|/|\\+|~|%2F|%3D|%3d|%7E|%25){0,20}",
            query in "(|x-id=GetObject|acl)",
            range in "a[a \t]{0,5}a",
            changes in prop::collection::vec((any::<prop::sample::Index>(), 9..127_u8), 0..2),
        ) {
            let mut bytes = request(&path, &query, &range, NOW);
            for (at, byte) in changes {
                *at.get_mut(&mut bytes) = byte;
            }
            accepts(&bytes, &KEY, NOW);
        }

        #[test]
        fn a_canonical_path_is_one_that_recoding_leaves(path in "(a|/|\\+|~|%|%2F|%3D|%3d|%7E){0,20}") {
            use crate::percent::{Plus, Slash, recode};
            let mut recoded = Vec::new();
            let is_valid = recode(path.as_bytes(), Plus::Literal, Slash::Kept, &mut recoded).is_ok();
            assert_eq!(is_canonical_path(path.as_bytes()), is_valid && recoded == path.as_bytes());
        }
    }
}
