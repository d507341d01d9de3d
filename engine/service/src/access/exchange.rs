//! The messages by which `nilas session` exchanges a key of the origin for session credentials. None is `Debug`, and no
//! error quotes one, because they hold secrets.

use std::time::Duration;

use nilas_base::UnixMillis;
use nilas_origin::SigningKey;
use serde::{Deserialize, Serialize};

use super::scope::climbs;
use super::{Session, SessionIssuer};

/// The query of the request, which is a POST to `/` on the S3 port.
pub const EXCHANGE_QUERY: &str = "nilas-session";
/// The largest request or response.
pub const EXCHANGE_BYTES_MAX: usize = 32 << 10;
/// Locations in one request. Each costs an origin request.
const LOCATIONS_MAX: usize = 16;
/// The session token contains the key, and must fit into the head of a request.
const KEY_BYTES_MAX: usize = 4096;
const OBJECT_KEY_BYTES_MAX: usize = 1024;
const BUCKET_BYTES_MAX: usize = 255;
/// The lifetime of a session whose key states none, and the longest of any: that of an AWS role session.
const LIFETIME_DEFAULT: Duration = Duration::from_secs(3600);
const LIFETIME_MAX: Duration = Duration::from_secs(12 * 3600);

/// A key and its expiry: that of the origin in a request, and the session's in a response.
#[derive(Deserialize, Serialize)]
pub struct ExchangeKey {
    /// The access key.
    pub access_key: String,
    /// The secret key.
    pub secret_key: String,
    /// The token of temporary credentials.
    pub session_token: Option<String>,
    /// Milliseconds since 1970.
    pub expires_at_ms: Option<u64>,
}

/// A request for a session.
#[derive(Deserialize, Serialize)]
pub struct ExchangeRequest {
    /// The key that the session wraps.
    pub key: ExchangeKey,
    /// Buckets, each with a folder that the key may list or an object that it may read.
    pub locations: Vec<(String, String)>,
}

impl ExchangeKey {
    /// A key that ends at this time, if it has an end.
    pub fn new(key: SigningKey, expires_at: Option<UnixMillis>) -> ExchangeKey {
        let SigningKey { access_key, secret_key, session_token } = key;
        let expires_at_ms = expires_at.map(|time| time.0);
        ExchangeKey { access_key, secret_key, session_token, expires_at_ms }
    }

    /// The key alone.
    pub fn signing_key(&self) -> SigningKey {
        SigningKey {
            access_key: self.access_key.clone(),
            secret_key: self.secret_key.clone(),
            session_token: self.session_token.clone(),
        }
    }
}

impl ExchangeRequest {
    /// Parses and validates a request. Its names and keys are then safe in a request to the origin.
    pub fn parse(body: &[u8], now: UnixMillis) -> Result<ExchangeRequest, &'static str> {
        let request: ExchangeRequest = serde_json::from_slice(body)
            .map_err(|_| "The body is not a request of `nilas session`.")?;
        let ExchangeKey { access_key, secret_key, session_token, expires_at_ms } = &request.key;
        let parts = || [access_key, secret_key].into_iter().chain(session_token);
        let is_text = |it: &String| !it.is_empty() && it.bytes().all(|it| it.is_ascii_graphic());
        if !parts().all(is_text) || parts().map(String::len).sum::<usize>() > KEY_BYTES_MAX {
            return Err("The key must be printable ASCII without spaces, and at most 4 KiB long.");
        }
        if expires_at_ms.is_some_and(|end| end <= now.0) {
            return Err("The key has expired. Renew it, or correct the clock.");
        }
        if !(1..=LOCATIONS_MAX).contains(&request.locations.len()) {
            return Err("Name from 1 to 16 locations.");
        }
        if !request.locations.iter().all(|(bucket, key)| is_location(bucket, key)) {
            return Err("A location has an invalid bucket name or key.");
        }
        Ok(request)
    }

    /// A session for the buckets of its locations. The origin must have accepted the key for each of them.
    pub fn issue(&self, issuer: &SessionIssuer, now: UnixMillis) -> ExchangeKey {
        let after = |lifetime: Duration| now.0 + lifetime.as_millis() as u64;
        let expires_at_ms =
            self.key.expires_at_ms.unwrap_or(after(LIFETIME_DEFAULT)).min(after(LIFETIME_MAX));
        let SigningKey { access_key, secret_key, session_token } = self.key.signing_key();
        let vended = (access_key, secret_key, session_token);
        let further_prefixes =
            self.locations.iter().map(|(bucket, _)| (bucket.as_str().into(), "".into())).collect();
        let session = Session { vended, expires_at_ms, further_prefixes, ..Session::default() };
        let key = issuer.issue(&session);
        ExchangeKey::new(key, Some(UnixMillis(expires_at_ms)))
    }
}

/// A bucket's name becomes a pattern of the session's scope, so it must have no wildcard.
fn is_location(bucket: &str, key: &str) -> bool {
    bucket.starts_with(|it: char| it.is_ascii_alphanumeric())
        && bucket.len() <= BUCKET_BYTES_MAX
        && bucket.bytes().all(|it| it.is_ascii_alphanumeric() || b"-._".contains(&it))
        && key.len() <= OBJECT_KEY_BYTES_MAX
        && !key.contains(char::is_control)
        && !climbs(key)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use serde_json::json;

    use super::*;

    fn parse(secret: &str, bucket: &str, key: &str) -> Result<ExchangeRequest, &'static str> {
        let own = json!({"access_key": "a", "secret_key": secret, "expires_at_ms": u64::MAX});
        let body = json!({"key": own, "locations": [[bucket, key]]}).to_string();
        ExchangeRequest::parse(body.as_bytes(), UnixMillis(1))
    }

    #[test]
    fn a_session_lasts_at_most_twelve_hours() {
        let issuer = SessionIssuer::new(None).unwrap();
        let session = parse("s", "lake", "sales/").unwrap().issue(&issuer, UnixMillis(1));
        assert_eq!(session.expires_at_ms, Some(1 + 12 * 3_600_000));
    }

    proptest! {
        #[test]
        fn any_bytes_are_parsed_or_refused(body in any::<Vec<u8>>()) {
            prop_assert!(ExchangeRequest::parse(&body, UnixMillis(1)).is_err());
        }

        #[test]
        fn what_is_accepted_cannot_change_a_request_or_widen_a_scope(
            secret in "[a\r\n é]{0,2}",
            bucket in "[a*?/.%]{0,3}",
            key in "[a./\n]{0,4}",
        ) {
            if parse(&secret, &bucket, &key).is_ok() {
                prop_assert!(!secret.is_empty() && secret.chars().all(|it| it == 'a'));
                prop_assert!(bucket.starts_with('a') && !bucket.contains(['*', '?', '/', '%']));
                prop_assert!(!key.contains('\n') && key.split('/').all(|it| it != ".."));
            }
        }
    }
}
