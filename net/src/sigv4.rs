//! AWS Signature Version 4 for S3 (AWS General Reference, "Signature Version 4 signing process").
//!
//! A signature is an HMAC over the hash of a `canonical` request, with a `key` that is derived from
//! the secret, day, region and service. `verifier` authenticates clients, using the fields that
//! `claim` parses. `template` and `presigned` are its fast paths for repeated reads. `signer` signs
//! origin requests, and `chain` signs and verifies the chunks of streaming bodies.
//!
//! No secret appears in an error or in `Debug` output.

mod canonical;
mod chain;
mod claim;
mod key;
mod presigned;
pub(crate) mod refusal;
mod signer;
mod template;
#[cfg(test)]
mod tests;
mod verifier;

use std::borrow::Cow;

pub use chain::ChunkChain;
pub use claim::{claimed_access_key, has_odd_lifetime};
pub(crate) use key::is_form_credential;
pub use key::{form_credential, form_signature};
pub use signer::{Signed, SigningIdentity, ToSign, presign, sign};
pub use verifier::{Verifier, claimed_payload};

/// The allowed difference between a request's time and this node's clock.
pub(crate) const SKEW_SECONDS_MAX: u64 = 15 * 60;
/// The longest lifetime of a presigned URL.
pub(crate) const PRESIGN_SECONDS_MAX: u64 = 7 * 24 * 3600;
/// Limit on the names in a `SignedHeaders` list.
pub(crate) const SIGNED_HEADERS_MAX: usize = crate::head::HEADERS_MAX;
/// Capacity of the signing key cache, which has one key for each access key, day and region in use.
pub(crate) const SIGNING_KEYS_MAX: usize = 1024;

pub const ALGORITHM: &str = "AWS4-HMAC-SHA256";
const TERMINATOR: &str = "aws4_request";
const SERVICE: &str = "s3";
/// SHA-256 of the empty string.
const EMPTY_SHA256_HEX: &str = "e3b0c44298fc1c149afbf4c8996fb92427ae41e4649b934ca495991b7852b855";

/// A client credential from the node's configuration.
#[derive(Clone, Copy)]
pub struct Credential<'a> {
    /// The credential's position in the configuration. Returned in [`Verified`].
    pub index: usize,
    pub secret: &'a str,
}

/// Looks up credentials by access key.
pub trait Credentials {
    fn find(&self, access_key: &str) -> Option<Credential<'_>>;
}

/// How a request is authenticated.
#[derive(Debug)]
pub enum Presented {
    Anonymous,
    /// Signature Version 2, in a header or the query; not verified.
    SigV2,
    /// Signature Version 4, verified.
    V4(Verified),
}

/// A verified request.
#[derive(Debug)]
pub struct Verified {
    /// The [`Credential::index`] of the signer.
    pub credential: usize,
    /// Whether the request used a presigned URL.
    pub presigned: bool,
    /// The payload hash that the signature covers.
    pub payload: PayloadHash,
    /// For signed chunks, the signature chain seeded by this request's signature.
    pub chain: Option<Box<ChunkChain>>,
}

/// The value of `x-amz-content-sha256`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PayloadHash {
    /// `UNSIGNED-PAYLOAD`.
    Unsigned,
    /// The body's digest.
    Sha256([u8; 32]),
    /// `STREAMING-AWS4-HMAC-SHA256-PAYLOAD`, with or without `-TRAILER`.
    StreamingSigned {
        /// Whether a signed trailer follows.
        trailer: bool,
    },
    /// `STREAMING-UNSIGNED-PAYLOAD-TRAILER`.
    StreamingUnsignedTrailer,
}

impl PayloadHash {
    /// The digest of an empty body.
    pub fn empty() -> PayloadHash {
        PayloadHash::parse(EMPTY_SHA256_HEX.as_bytes()).expect("the constant is a digest")
    }

    /// Parses the header's value.
    pub fn parse(value: &[u8]) -> Option<PayloadHash> {
        // A digest is by far the most common value.
        if value.len() == 64 {
            return key::unhex32(value).map(PayloadHash::Sha256);
        }
        match value {
            b"UNSIGNED-PAYLOAD" => Some(PayloadHash::Unsigned),
            b"STREAMING-AWS4-HMAC-SHA256-PAYLOAD" => {
                Some(PayloadHash::StreamingSigned { trailer: false })
            }
            b"STREAMING-AWS4-HMAC-SHA256-PAYLOAD-TRAILER" => {
                Some(PayloadHash::StreamingSigned { trailer: true })
            }
            b"STREAMING-UNSIGNED-PAYLOAD-TRAILER" => Some(PayloadHash::StreamingUnsignedTrailer),
            _ => None,
        }
    }

    /// The header's value.
    pub fn header_value(&self) -> Cow<'static, str> {
        match self {
            PayloadHash::Unsigned => "UNSIGNED-PAYLOAD".into(),
            PayloadHash::Sha256(digest) => hex::encode(digest).into(),
            PayloadHash::StreamingSigned { trailer: false } => {
                "STREAMING-AWS4-HMAC-SHA256-PAYLOAD".into()
            }
            PayloadHash::StreamingSigned { trailer: true } => {
                "STREAMING-AWS4-HMAC-SHA256-PAYLOAD-TRAILER".into()
            }
            PayloadHash::StreamingUnsignedTrailer => "STREAMING-UNSIGNED-PAYLOAD-TRAILER".into(),
        }
    }

    /// Whether the body uses `aws-chunked` encoding; see [`crate::aws_chunked`].
    pub fn is_streaming(&self) -> bool {
        matches!(self, PayloadHash::StreamingSigned { .. } | PayloadHash::StreamingUnsignedTrailer)
    }
}

impl std::fmt::Debug for Credential<'_> {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(formatter, "Credential({}, secret hidden)", self.index)
    }
}
