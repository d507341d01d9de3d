//! Checks whether an S3 origin is usable: sends one request, and describes the result in a
//! sentence.

use http::Method;

use super::S3Relay;
use super::exchange::ControlTransport;
use crate::s3_api::failure::error_code;
use crate::{Origin, OriginRequest, is_token_error};

/// The most bytes of an error body that are read.
const ERROR_BYTES_MAX: usize = 16 * 1024;

/// Lists the bucket's first key or, without a bucket, the buckets.
pub(super) async fn probe(relay: &S3Relay, bucket: Option<&str>) -> Result<String, String> {
    let request = match bucket {
        Some(bucket) => OriginRequest::listing(bucket, &[("max-keys", "1")]),
        None => OriginRequest::for_bucket(Method::GET, ""),
    };
    let origin = relay.describe();
    let what = bucket.map_or("the list of buckets".to_owned(), |name| format!("bucket {name:?}"));
    let mut response =
        relay.relay(&ControlTransport, request).await.map_err(|error| error.to_string())?;
    let status = response.status;
    if status == 200 {
        return Ok(format!("{origin} responds and lets these credentials read {what}"));
    }
    response.read_error_code().await;
    if response.is_throttled() {
        return Ok(format!("{origin} responds but is throttling, so permissions were not checked"));
    }
    let text = response.body.collect(ERROR_BYTES_MAX).await.unwrap_or_default();
    let code = error_code(&text).unwrap_or("without an S3 error code");
    Err(format!("{origin} responded {status} {code} for {what}: {}", s3_error_cure(code, status)))
}

/// What to do about an S3 error in response to a listing.
pub fn s3_error_cure(code: &str, status: u16) -> &'static str {
    match (code, status) {
        ("InvalidAccessKeyId" | "SignatureDoesNotMatch", _) => {
            "check the access key and the secret key"
        }
        ("RequestTimeTooSkewed", _) => "correct this machine's clock",
        ("AuthorizationHeaderMalformed" | "PermanentRedirect", _) | (_, 301 | 307) => {
            "set the region, and the endpoint if it is not AWS's, to those of the bucket"
        }
        ("NoSuchBucket", _) | (_, 404) => "check the bucket's name, or create it",
        (code, _) if is_token_error(code) => "renew the session token",
        (_, 401 | 403) => "let these credentials list it (s3:ListBucket)",
        (_, 500..) => "the origin has a server error; try again",
        _ => "check that the endpoint speaks S3",
    }
}
