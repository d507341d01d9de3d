//! What object stores demand of uploads, and when a request may be repeated.
//! The node, the command line, SQL and the platform all take these rules from here.
//!
//! | Service | Rule | Item |
//! |---|---|---|
//! | S3 with a policy that demands encryption | Requests that create an object name it, and no others may | [`Encryption`] |
//! | S3 with Object Lock | Each object and part has a checksum; the signed hash does not count | [`add_checksum`] |
//! | All | A throttled request had no effect, so even a conditional write can be repeated | [`is_throttling`] |
//! | Cloud Storage, R2 | One object takes one write a second | [`throttling_pause`] |

mod encryption;

use std::time::Duration;

use http::header::RETRY_AFTER;
use http::{HeaderMap, HeaderValue};
use nilas_net::checksum::{Algorithm, Hasher};

pub use self::encryption::Encryption;
use crate::answer::is_throttling_code;
use crate::s3_api::failure::error_code;

/// The pause before each retry of a request that a user waits for.
pub const RETRY_PAUSES: [Duration; 4] = [
    Duration::from_millis(100),
    Duration::from_millis(300),
    Duration::from_secs(1),
    Duration::from_secs(2),
];
const THROTTLING_PAUSE_MIN: Duration = Duration::from_millis(250);
const THROTTLING_PAUSE_MAX: Duration = Duration::from_secs(2);

/// Adds the checksum of a PUT's body. It is `Content-MD5`, because every service knows that header, it need not be
/// signed, and a multipart upload need not announce it.
pub fn add_checksum(headers: &mut HeaderMap, body: &[impl AsRef<[u8]>]) {
    let mut hasher = Hasher::new(Algorithm::Md5);
    for piece in body {
        hasher.update(piece.as_ref());
    }
    let value = HeaderValue::try_from(hasher.finish().base64());
    headers.insert(Algorithm::Md5.header_name(), value.expect("base64 is valid in headers"));
}

/// Whether a response rejects its request, without any effect, because of the request rate.
pub fn is_throttling(status: u16, body: &[u8]) -> bool {
    is_throttling_status(status, error_code(body))
}

pub(crate) fn is_throttling_status(status: u16, code: Option<&str>) -> bool {
    status == 429 || (status == 503 && code.is_some_and(is_throttling_code))
}

/// The least time to wait after a throttling response with these headers.
pub fn throttling_pause(headers: &HeaderMap) -> Duration {
    let seconds = headers.get(RETRY_AFTER).and_then(|value| value.to_str().ok()?.parse().ok());
    Duration::from_secs(seconds.unwrap_or(0)).clamp(THROTTLING_PAUSE_MIN, THROTTLING_PAUSE_MAX)
}

/// Whether a 503 of a node's admin port quotes throttling or a server error of the origin. Before it creates a log, the
/// node tests the bucket with bursts of writes, and leaves it to its caller to try again.
pub fn quotes_passing_error(message: &str) -> bool {
    let Some((_, response)) = message.split_once("the origin responded with ") else {
        return false;
    };
    let status = response.trim_start_matches("status ");
    ["429", "500", "502", "503", "504"].into_iter().any(|code| status.starts_with(code))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_checksum_covers_all_pieces() {
        let mut headers = HeaderMap::new();
        add_checksum(&mut headers, &["a", "", "bc"]);
        assert_eq!(headers["content-md5"], "kAFQmDzST7DWlj99KOF/cg==");
    }

    #[test]
    fn retry_after_is_followed_within_limits() {
        for (value, pause_ms) in [("1", 1000), ("0", 250), ("3600", 2000), ("tomorrow", 250)] {
            let headers = HeaderMap::from_iter([(RETRY_AFTER, HeaderValue::from_static(value))]);
            assert_eq!(throttling_pause(&headers), Duration::from_millis(pause_ms));
        }
    }
}
