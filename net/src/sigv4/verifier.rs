//! Authenticates a request by checking its signature with the secret of the access key that it
//! names.
//!
//! `authenticate` tries two fast paths, a matching `template` and a cached `presigned` URL, and
//! then the full verification, which alone can reject a request. Once its signing key is cached, a
//! header-signed request is verified without allocating.

use nilas_base::UnixMillis;

use super::canonical::{Canonical, Parts};
use super::chain::ChunkChain;
use super::claim::{self, Claim, SignedClaim};
use super::key::{KeyCache, Scope, SigningKey, same_secret, unhex32};
use super::presigned::VerifiedUrls;
use super::template::Templates;
use super::{
    Credential, Credentials, PayloadHash, Presented, SERVICE, SKEW_SECONDS_MAX, Verified, refusal,
};
use crate::ascii::{same_name, split};
use crate::date::UnixSeconds;
use crate::head::{Known, RequestHead};
use crate::{Code, S3Error, query};

/// Verifies request signatures. Each shard has one, with its own key cache and buffers.
#[derive(Default)]
pub struct Verifier {
    keys: KeyCache,
    canonical: Canonical,
    decoded: claim::Decoded,
    urls: VerifiedUrls,
    pub(super) templates: Templates,
}

impl std::fmt::Debug for Verifier {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter.write_str("Verifier(keys hidden)")
    }
}

impl Verifier {
    pub fn new() -> Verifier {
        Verifier::default()
    }

    /// Authenticates a request from its head. The code that streams the body must verify the
    /// payload hash, chunk signatures and checksums.
    pub fn authenticate<C: Credentials + ?Sized>(
        &mut self,
        head: &RequestHead<'_>,
        credentials: &C,
        now: UnixMillis,
    ) -> Result<Presented, S3Error> {
        let verified = self.templates.verify(head, credentials, now);
        match verified.or_else(|| self.verify_cached_url(head, credentials, now)) {
            Some(verified) => Ok(Presented::V4(verified)),
            None => self.authenticate_for(SERVICE, None, head, credentials, now),
        }
    }

    /// Accepts a presigned URL that was verified before. Rejections are left to the full
    /// verification.
    fn verify_cached_url<C: Credentials + ?Sized>(
        &self,
        head: &RequestHead<'_>,
        credentials: &C,
        now: UnixMillis,
    ) -> Option<Verified> {
        let url = self.urls.find(head)?;
        let (credential, (time, seconds)) = (credentials.find(&url.access_key)?, url.lifetime?);
        check_time(time, Some(seconds), now).ok()?;
        refuse_unsigned_headers(head, "host").ok()?;
        same_secret(url.secret.as_bytes(), credential.secret.as_bytes()).then_some(Verified {
            credential: credential.index,
            presigned: true,
            payload: PayloadHash::Unsigned,
            chain: None,
        })
    }

    /// As `authenticate`, for the S3 Vectors API, whose clients sign the body's SHA-256 without
    /// sending it in a header.
    pub fn authenticate_vectors<C: Credentials + ?Sized>(
        &mut self,
        head: &RequestHead<'_>,
        body_sha256: &[u8; 32],
        credentials: &C,
        now: UnixMillis,
    ) -> Result<Presented, S3Error> {
        self.authenticate_for("s3vectors", Some(body_sha256), head, credentials, now)
    }

    fn authenticate_for<C: Credentials + ?Sized>(
        &mut self,
        service: &str,
        body_sha256: Option<&[u8; 32]>,
        head: &RequestHead<'_>,
        credentials: &C,
        now: UnixMillis,
    ) -> Result<Presented, S3Error> {
        let Verifier { keys, canonical, decoded, urls, templates } = self;
        match claim::read(head, decoded, service)? {
            Claim::Anonymous => Ok(Presented::Anonymous),
            Claim::SigV2 => Ok(Presented::SigV2),
            Claim::V4(claim) => {
                let scope = claim.scope();
                let credential = credentials.find(scope.access_key).ok_or_else(|| {
                    refusal::unknown_key(scope.access_key, has_session_token(head))
                })?;
                check_time(claim.time, claim.expires_seconds, now)?;
                refuse_unsigned_headers(head, &claim.signed_headers)?;
                let verified = Verifier::verify(
                    (keys, canonical),
                    head,
                    &claim,
                    scope,
                    credential,
                    body_sha256,
                )?;
                if let Some(seconds) = claim.expires_seconds
                    && claim.signed_headers == "host"
                    && verified.payload == PayloadHash::Unsigned
                    && service == SERVICE
                {
                    urls.insert(head, (scope.access_key, credential.secret), (claim.time, seconds));
                }
                if claim.expires_seconds.is_none()
                    && service == SERVICE
                    && let Some(key) = keys.find(&claim.credential, credential.secret)
                {
                    templates.insert(head, &claim, (credential.secret, key), verified.payload);
                }
                Ok(Presented::V4(verified))
            }
        }
    }

    fn verify(
        (keys, canonical): (&mut KeyCache, &mut Canonical),
        head: &RequestHead<'_>,
        claim: &SignedClaim<'_>,
        scope: Scope<'_>,
        credential: Credential<'_>,
        body_sha256: Option<&[u8; 32]>,
    ) -> Result<Verified, S3Error> {
        let (payload_text, payload) = match body_sha256 {
            Some(digest) => (hex::encode(digest).into(), PayloadHash::Sha256(*digest)),
            None => payload_hash(head, claim)?,
        };
        let parts = Parts {
            method: head.method().name(),
            path_raw: head.path_raw(),
            query_raw: head.query_raw(),
            headers: head.fields(),
            signed_headers: &claim.signed_headers,
            payload_hash: &payload_text,
        };
        let digest = canonical.digest(&parts).map_err(|bad| {
            S3Error::because(Code::InvalidURI, format!("Couldn't parse the specified URI: {bad}."))
        })?;
        let derived;
        let cached = keys.find(&claim.credential, credential.secret);
        let key = match cached {
            Some(key) => key,
            None => {
                derived = SigningKey::derive_for(
                    scope.service,
                    credential.secret,
                    scope.date,
                    scope.region,
                );
                &derived
            }
        };
        let expected = key.sign_request(&claim.amz_date, scope.text, digest);
        if !same_signature(&claim.signature, &expected) {
            return Err(refusal::mismatch(claim, canonical.text(), digest));
        }
        let chain = matches!(payload, PayloadHash::StreamingSigned { .. })
            .then(|| Box::new(ChunkChain::new(key.clone(), claim.amz_date, scope.text, expected)));
        if cached.is_none() {
            let key = key.clone();
            keys.insert(&claim.credential, credential.secret, key);
        }
        let presigned = claim.expires_seconds.is_some();
        Ok(Verified { credential: credential.index, presigned, payload, chain })
    }
}

fn same_signature(provided: &str, expected: &[u8; 32]) -> bool {
    unhex32(provided.as_bytes()).is_some_and(|provided| same_secret(&provided, expected))
}

fn has_session_token(head: &RequestHead<'_>) -> bool {
    head.header("x-amz-security-token").is_some()
        || query::find(head.query_raw(), "X-Amz-Security-Token").is_some()
}

fn check_time(
    time: UnixSeconds,
    expires_seconds: Option<u64>,
    now: UnixMillis,
) -> Result<(), S3Error> {
    let current = UnixSeconds::from(now);
    match expires_seconds {
        None if time.0.abs_diff(current.0) > SKEW_SECONDS_MAX => {
            Err(refusal::too_skewed(time, now))
        }
        Some(_) if time.0 > current.0 + SKEW_SECONDS_MAX => Err(refusal::not_yet_valid(time, now)),
        // Compare milliseconds, so that a lifetime of zero has always expired.
        Some(expires_seconds) if now.0 >= (time.0 + expires_seconds).saturating_mul(1000) => {
            Err(refusal::expired(time, expires_seconds, now))
        }
        _ => Ok(()),
    }
}

/// Every `x-amz-*` header must be signed, so that an intermediary cannot add one.
fn refuse_unsigned_headers(head: &RequestHead<'_>, signed_headers: &str) -> Result<(), S3Error> {
    let amz = [Known::AmzDate, Known::AmzContentSha256, Known::OtherAmz];
    if amz.into_iter().all(|known| head.count(known) == 0) {
        return Ok(());
    }
    for (name, _) in head.fields() {
        let is_amz = name.get(..6).is_some_and(|prefix| prefix.eq_ignore_ascii_case(b"x-amz-"));
        let mut signed = split(signed_headers, b';');
        if is_amz && !signed.any(|signed| same_name(signed.as_bytes(), name)) {
            return Err(refusal::unsigned_header(&String::from_utf8_lossy(name)));
        }
    }
    Ok(())
}

/// The payload hash of an unauthenticated request. Defaults to unsigned.
pub fn claimed_payload(head: &RequestHead<'_>) -> Result<PayloadHash, S3Error> {
    let Some(text) = head.headers_named("x-amz-content-sha256").next() else {
        return Ok(PayloadHash::Unsigned);
    };
    match PayloadHash::parse(text) {
        // Signed chunks require a signed request.
        None | Some(PayloadHash::StreamingSigned { .. }) => Err(refusal::bad_payload_hash(text)),
        Some(payload) => Ok(payload),
    }
}

/// Returns the payload hash as it was signed, and its parsed value.
fn payload_hash<'a>(
    head: &RequestHead<'a>,
    claim: &SignedClaim<'_>,
) -> Result<(std::borrow::Cow<'a, str>, PayloadHash), S3Error> {
    let header = head.headers_named("x-amz-content-sha256").next();
    let in_query = match claim.expires_seconds {
        Some(_) => query::find(head.query_raw(), "X-Amz-Content-Sha256"),
        None => None,
    };
    let text = match (in_query, header) {
        (Some(pair), _) => pair.decoded().map_err(|_| refusal::bad_payload_hash(b""))?,
        (None, Some(value)) => {
            std::str::from_utf8(value).map_err(|_| refusal::bad_payload_hash(value))?.into()
        }
        (None, None) if claim.expires_seconds.is_some() => "UNSIGNED-PAYLOAD".into(),
        (None, None) => return Err(refusal::no_payload_hash()),
    };
    let payload = PayloadHash::parse(text.as_bytes())
        .ok_or_else(|| refusal::bad_payload_hash(text.as_bytes()))?;
    Ok((text, payload))
}
