//! The delay before a read is retried: exponential backoff with jitter, so that requests that failed together do not
//! retry together. Also parses the origin's `Retry-After`.

use std::time::Duration;

use http::HeaderMap;
use http::header::RETRY_AFTER;
use nilas_base::{Rng, doubled};

/// The upper bound of the delay before the second attempt.
const BACKOFF_MIN: Duration = Duration::from_millis(50);
/// Replaces `BACKOFF_MIN` after a 429 or 503.
const BACKOFF_SLOW_DOWN_MIN: Duration = Duration::from_millis(200);
const BACKOFF_MAX: Duration = Duration::from_secs(2);
/// The longest `Retry-After` that the node waits for. After a longer one, the client gets the error.
pub(super) const RETRY_AFTER_WAIT_MAX: Duration = Duration::from_secs(2);
/// A larger `Retry-After` is reduced to this.
const RETRY_AFTER_MAX: Duration = Duration::from_secs(60);

/// The delay after `tries` failed attempts: a random time between half and all of a bound that doubles with each.
pub(super) fn backoff(rng: &mut Rng, tries: u32, is_slow_down: bool) -> Duration {
    let least = if is_slow_down { BACKOFF_SLOW_DOWN_MIN } else { BACKOFF_MIN };
    let whole = doubled(least, tries.saturating_sub(1), BACKOFF_MAX);
    let half = whole.as_nanos() as u64 / 2;
    Duration::from_nanos(half + rng.below(half + 1))
}

/// Parses `Retry-After` as seconds, the form that S3 implementations use.
pub(super) fn retry_after(headers: &HeaderMap) -> Option<Duration> {
    let seconds = headers.get(RETRY_AFTER)?.to_str().ok()?.trim().parse().ok()?;
    Some(Duration::from_secs(seconds).min(RETRY_AFTER_MAX))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn waits_double_up_to_the_longest_and_never_fall_below_half() {
        let mut rng = Rng::from_seed(1);
        for tries in 1..40 {
            let whole = BACKOFF_MIN.saturating_mul(1 << (tries - 1).min(16)).min(BACKOFF_MAX);
            for _ in 0..100 {
                let wait = backoff(&mut rng, tries, false);
                assert!((whole / 2..=whole).contains(&wait), "{tries}: {wait:?}");
            }
        }
        assert!(backoff(&mut rng, 1, true) >= BACKOFF_SLOW_DOWN_MIN / 2);
    }

    #[test]
    fn a_wait_is_read_from_seconds_alone() {
        for (said, expected) in [
            ("3", Some(Duration::from_secs(3))),
            (" 0 ", Some(Duration::ZERO)),
            ("999999", Some(RETRY_AFTER_MAX)),
            ("-1", None),
            ("soon", None),
            ("Wed, 21 Oct 2015 07:28:00 GMT", None),
        ] {
            let mut headers = HeaderMap::new();
            headers.insert(RETRY_AFTER, said.parse().expect("a value"));
            assert_eq!(retry_after(&headers), expected, "{said}");
        }
        assert_eq!(retry_after(&HeaderMap::new()), None);
    }
}
