//! Reads of a folder that the origin throttles. While it serves most of them, they are retried freely. While it
//! refuses most, they get few retries and wait for nothing that other folders need.

use bytes::Bytes;
use http::header::{CONTENT_LENGTH, CONTENT_TYPE};
use http::{HeaderMap, HeaderValue, Method};
use nilas_origin::{AnswerBody, OriginAnswer, Throttling};

use super::OriginSource;
use crate::metrics::OriginEvent;
use crate::object::identity::NameRef;
use crate::source::backoff::{RETRY_AFTER_WAIT_MAX, backoff};
use crate::source::prefix::Prefix;

/// How often a response that has begun reads a throttled block again. The pauses add up to between 2.4 and 4.8 s.
const REREADS_MAX: u32 = 4;

const SLOW_DOWN: &[u8] =
    b"<?xml version=\"1.0\" encoding=\"UTF-8\"?>\n<Error><Code>SlowDown</Code>\
<Message>The origin throttles most reads under this prefix, so the cache did not send this one. \
Reduce your request rate.</Message></Error>";

impl OriginSource {
    /// Whether the origin refuses most reads in this object's folder. Such a read should not queue for memory: it
    /// would delay the reads of other folders, and then probably be refused.
    pub(crate) fn is_heavily_throttled(&self, name: NameRef<'_>) -> bool {
        self.throttling(&Prefix::of_object(name)) == Throttling::Heavy
    }

    /// Waits before a response that has begun reads a throttled block again, which it has done `rereads` times.
    /// Returns false at once if the response must be cut instead.
    pub(crate) async fn pause_before_rereading(&self, name: NameRef<'_>, rereads: u32) -> bool {
        let now = self.reactor.clock().now();
        let asked_wait = self.health.slow_down_time_left(&Prefix::of_object(name), now);
        if rereads >= REREADS_MAX || asked_wait > RETRY_AFTER_WAIT_MAX {
            return false;
        }
        self.counters.origin_event(OriginEvent::Retry);
        let pause = backoff(&mut self.rng.borrow_mut(), rereads + 2, true);
        self.reactor.sleep(pause).await;
        true
    }

    pub(super) fn throttling(&self, prefix: &Prefix) -> Throttling {
        self.port.throttling(&prefix.bucket, &prefix.folder)
    }

    /// Light throttling needs no budget, which other folders could use up: it ends as soon as the refusals outnumber
    /// the successes, so the successes bound its retries.
    pub(super) fn may_repeat_throttled(&self, prefix: &Prefix) -> bool {
        match self.throttling(prefix) {
            Throttling::Light => self.health.is_closed(prefix),
            _ => self.health.may_repeat_throttled(prefix),
        }
    }
}

/// The response that the origin would probably give. It is no error, so that callers treat both alike.
pub(super) async fn slow_down(method: &Method) -> OriginAnswer {
    let headers = HeaderMap::from_iter([
        (CONTENT_TYPE, HeaderValue::from_static("application/xml")),
        (CONTENT_LENGTH, HeaderValue::from(SLOW_DOWN.len())),
    ]);
    let body = match *method {
        Method::HEAD => AnswerBody::empty(),
        _ => AnswerBody::whole(Bytes::from_static(SLOW_DOWN)),
    };
    let mut answer =
        OriginAnswer { status: 503, headers, body, length: Some(SLOW_DOWN.len() as u64) };
    answer.read_error_code().await;
    answer
}
