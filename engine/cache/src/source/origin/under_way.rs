//! A request that the circuit breakers have admitted: what its outcome says about the origin, and the log lines when
//! that opens or closes a breaker.

use std::time::Duration;

use http::Method;
use nilas_base::Monotonic;
use nilas_origin::{Feedback, OriginError, OriginResult};

use super::{OriginSource, is_failure, may_be_throttled};
use crate::metrics::OriginEvent;
use crate::source::breaker::{Change, Pass, Verdict};
use crate::source::bucket::Ending;
use crate::source::health::Transition;
use crate::source::prefix::Prefix;

/// An admitted request. Its outcome is reported to the breakers even if it is cancelled.
pub(super) struct UnderWay<'a> {
    source: &'a OriginSource,
    prefix: &'a Prefix,
    /// From the breaker of the bucket or folder.
    pass: Option<Pass>,
    /// From the breaker of the object.
    object_pass: Option<Pass>,
    asked_at: Monotonic,
    is_timed: bool,
    is_own: bool,
    /// Whether it waited so long in this node that a timeout says nothing about the origin.
    pub(super) was_queued: bool,
}

/// How far a request got.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Reach {
    Nothing,
    Connection,
    Response,
}

impl OriginSource {
    /// Admits a request unless a breaker is open. `is_timed` says whether its first byte counts for hedging.
    pub(super) fn admit<'a>(
        &'a self,
        prefix: &'a Prefix,
        is_timed: bool,
        is_own: bool,
    ) -> Result<UnderWay<'a>, OriginError> {
        let resting = |wait: Duration| OriginError::Resting { retry_after_s: wait.as_secs() + 1 };
        let now = self.reactor.clock().now();
        let mut under_way = UnderWay {
            source: self,
            prefix,
            pass: Some(self.health.admit(prefix, now).map_err(resting)?),
            object_pass: None,
            asked_at: now,
            is_timed,
            is_own,
            was_queued: false,
        };
        // If this fails, dropping `under_way` returns the first pass.
        under_way.object_pass = Some(self.health.admit_object(prefix, now).map_err(resting)?);
        Ok(under_way)
    }

    fn report(
        &self,
        prefix: &Prefix,
        transition: Option<Transition>,
        cause: &dyn std::fmt::Display,
    ) {
        let bucket = &*prefix.bucket;
        match transition {
            Some(Transition::Origin(Change::Opened)) => {
                self.counters.origin_event(OriginEvent::BreakerOpened);
                tracing::warn!(
                    bucket_group = self.bucket_group,
                    "origin circuit breaker opened: {cause}; cached objects are still served, and \
                     other requests get 503 until the origin recovers"
                );
            }
            Some(Transition::Origin(Change::Closed)) => {
                self.counters.origin_event(OriginEvent::BreakerClosed);
                tracing::warn!(
                    bucket_group = self.bucket_group,
                    "origin circuit breaker closed: the origin has recovered"
                );
            }
            Some(Transition::Folder(Change::Opened, folder)) => tracing::warn!(
                bucket,
                prefix = folder,
                "origin requests under this prefix keep failing: {cause}; they get 503 until it \
                 recovers, and other requests are not affected"
            ),
            Some(Transition::Folder(Change::Closed, folder)) => {
                tracing::warn!(
                    bucket,
                    prefix = folder,
                    "origin requests under this prefix succeed again"
                );
            }
            None => {}
        }
    }
}

impl UnderWay<'_> {
    pub(super) fn end(mut self, answer: &OriginResult, method: &Method, is_read: bool) {
        let source = self.source;
        // Origins limit writes separately, so a write says nothing about the reads of its folder.
        if is_read {
            self.report_throttling(answer, method);
        }
        let verdict = match answer {
            // An origin that throttles is working.
            Ok(answer) if answer.is_throttled() => Verdict::Well,
            Ok(answer) if may_be_throttled(method, answer) => Verdict::Neutral,
            Ok(answer) if is_failure(answer.status) => {
                // A write that fails may be the write's own fault.
                if is_read && !self.is_own { Verdict::Ill } else { Verdict::Neutral }
            }
            Ok(_) => {
                if self.is_timed {
                    let waited = source.reactor.clock().now().since(self.asked_at);
                    source.health.note_first_byte(waited);
                }
                Verdict::Well
            }
            Err(_) if self.is_own => Verdict::Neutral,
            Err(OriginError::TimedOut { .. }) if self.was_queued => Verdict::Neutral,
            Err(error) => verdict_on(error),
        };
        match answer {
            Ok(answer) => self.settle(
                verdict,
                Reach::Response,
                &format_args!("the origin responded with status {}", answer.status),
            ),
            Err(error) if error.is_connect_failure() => self.settle(verdict, Reach::Nothing, error),
            Err(error) => self.settle(verdict, Reach::Connection, error),
        }
    }

    /// Tells the scheduler whether the origin has throttled or served the read. Other failures are for the circuit breakers.
    fn report_throttling(&self, answer: &OriginResult, method: &Method) {
        let Prefix { bucket, folder, .. } = self.prefix;
        let feedback = match answer {
            Ok(answer) if may_be_throttled(method, answer) => Feedback::pushback(bucket, folder),
            Ok(answer) if !is_failure(answer.status) => Feedback::served(bucket, folder),
            _ => return,
        };
        self.source.port.report(&feedback);
    }

    /// Returns the passes to their breakers.
    fn settle(&mut self, mut verdict: Verdict, reach: Reach, cause: &dyn std::fmt::Display) {
        let (source, prefix) = (self.source, self.prefix);
        let (now, rng) = (source.reactor.clock().now(), &mut *source.rng.borrow_mut());
        if let Some(pass) = self.object_pass.take() {
            // The object cannot be the reason why no connection was made.
            let is_about_object = reach != Reach::Nothing;
            let own = if is_about_object { verdict } else { Verdict::Neutral };
            let (for_bucket, transition) =
                source.health.settle_object(prefix, (pass, own), now, rng);
            source.report(prefix, transition, cause);
            if is_about_object {
                verdict = for_bucket;
            }
        }
        if let Some(pass) = self.pass.take() {
            let ending = Ending { pass, verdict, has_response: reach == Reach::Response };
            source.report(prefix, source.health.settle(prefix, ending, now, rng), cause);
        }
    }
}

impl Drop for UnderWay<'_> {
    fn drop(&mut self) {
        if self.pass.is_some() {
            if self.is_timed {
                let waited = self.source.reactor.clock().now().since(self.asked_at);
                self.source.health.note_first_byte_given_up(waited);
            }
            self.settle(Verdict::Neutral, Reach::Nothing, &"");
        }
    }
}

fn verdict_on(error: &OriginError) -> Verdict {
    match error {
        OriginError::Unreachable { .. } | OriginError::Broken { .. } => Verdict::Ill,
        OriginError::TimedOut { .. } => Verdict::Silent,
        OriginError::BodyAborted
        | OriginError::Malformed { .. }
        | OriginError::Busy
        | OriginError::Credentials { .. }
        | OriginError::Resting { .. }
        | OriginError::Closed => Verdict::Neutral,
    }
}
