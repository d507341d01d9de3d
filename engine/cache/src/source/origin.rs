//! Sends requests to one origin, through its circuit breakers. A read has a timeout for each phase, and is retried
//! within a budget. If its first byte is unusually late, it is *hedged*: a second request races the first. Other
//! requests are sent only once.

mod question;
mod throttled;
mod under_way;

use std::cell::{Cell, OnceCell, RefCell};
use std::pin::pin;
use std::rc::{Rc, Weak};
use std::time::Duration;

use bytes::Bytes;
use http::Method;
use nilas_base::Rng;
use nilas_origin::{
    AnswerBody, Class, OriginAnswer, OriginError, OriginPort, OriginRequest, OriginResult, Place,
    RequestBody, ShardPort, Throttling, Ticket,
};
use nilas_shards::{Buffer, Reactor};

use super::Overlay;
use super::backoff::{RETRY_AFTER_WAIT_MAX, backoff, retry_after};
use super::health::OriginHealth;
use super::prefix::Prefix;
use crate::metrics::{OriginEvent, ShardCounters};
use crate::object::identity::{Geometry, NameRef};

/// Attempts at a read before its failure is returned.
const READ_TRIES_MAX: u32 = 3;
/// Listings get at least this long for their first byte, because they are expensive for an origin.
const LISTING_FIRST_BYTE_TIME_MAX: Duration = Duration::from_secs(60);
/// Longer than any setting, because [`OriginSource::first_byte`] applies the limit.
const PORT_FIRST_BYTE_TIME_MAX: Duration = Duration::from_secs(7 * 24 * 60 * 60);
/// The shortest delay before a hedged request. An origin that responds faster is nearby, and its slowest responses are
/// caused by load.
const HEDGE_DELAY_MIN: Duration = Duration::from_millis(25);
/// How long a throttled folder gets no hedged requests and no scan prefetch, unless `Retry-After` says otherwise.
const SLOW_DOWN_TIME: Duration = Duration::from_secs(1);
/// How long the code of an error response may follow its headers. Without it, the status alone counts.
const ERROR_CODE_TIME_MAX: Duration = Duration::from_secs(2);

/// The timeouts and the hedging setting of an origin.
#[derive(Clone, Copy, Debug)]
pub struct OriginPatience {
    /// The timeout for the head of a read's response, including the time in the queue.
    pub first_byte: Duration,
    /// The timeout between two pieces of a response body.
    pub body_idle: Duration,
    /// Whether slow reads are hedged.
    pub hedges: bool,
}

/// One shard's client for an origin.
pub struct OriginSource {
    /// The origin's bucket group, for the log; `None` for the default origin.
    bucket_group: Option<usize>,
    port: ShardPort,
    reactor: Reactor,
    geometry: Geometry,
    counters: Rc<ShardCounters>,
    health: OriginHealth,
    patience: OriginPatience,
    rng: RefCell<Rng>,
    pub(super) overlay: OnceCell<Weak<dyn Overlay>>,
}

impl OriginSource {
    /// `number` is 0 for the default origin, and otherwise the bucket group's index plus one.
    pub fn new(
        (number, port): (usize, OriginPort),
        (reactor, geometry): (Reactor, Geometry),
        counters: Rc<ShardCounters>,
        (health, patience): (OriginHealth, OriginPatience),
        rng: Rng,
    ) -> OriginSource {
        let rng = RefCell::new(rng);
        let bucket_group = number.checked_sub(1);
        let overlay = OnceCell::new();
        let port = ShardPort::new(port, &reactor, geometry.shards)
            .with_read_timeouts(PORT_FIRST_BYTE_TIME_MAX, patience.body_idle);
        OriginSource {
            bucket_group,
            port,
            reactor,
            geometry,
            counters,
            health,
            patience,
            rng,
            overlay,
        }
    }

    /// Memory reserved for response bodies in flight, over all shards.
    pub fn reserved_bytes(&self) -> u64 {
        self.port.reserved_bytes().0
    }

    /// Sends a request for a client, and waits for the response head.
    pub async fn ask(&self, request: OriginRequest) -> OriginResult {
        self.ask_for(request, false).await
    }

    /// Like [`Self::ask`], for a client or for the node itself: see [`super::Question::is_own`].
    pub(crate) async fn ask_for(&self, request: OriginRequest, is_own: bool) -> OriginResult {
        match self.overlay.get().and_then(Weak::upgrade) {
            Some(overlay) if overlay.wants(&request) => overlay.ask(request, is_own).await,
            _ => self.ask_directly(request, is_own).await,
        }
    }

    /// Like [`Self::ask_for`], but bypasses any [`Overlay`].
    pub async fn ask_directly(&self, request: OriginRequest, is_own: bool) -> OriginResult {
        let prefix = &Prefix::of_request(&request);
        if !request.is_read() {
            let place = self.port.defer(&request).await?;
            return self.once(request, place, prefix, is_own).await;
        }
        self.health.deposit(prefix);
        let mut tries = 0;
        loop {
            let outcome = self.hedged(&request, prefix, is_own).await;
            if matches!(outcome, Err(OriginError::Busy))
                && Ticket::current().class() != Class::Speculative
                && self.throttling(prefix) == Throttling::Heavy
            {
                return Ok(throttled::slow_down(&request.method).await);
            }
            tries += 1;
            let pause = self.pause_before_repeating(&request.method, prefix, &outcome, tries);
            let Some(pause) = pause else { return outcome };
            drop(outcome);
            self.counters.origin_event(OriginEvent::Retry);
            self.reactor.sleep(pause).await;
        }
    }

    /// Returns the next piece of a body, or an error after the idle timeout.
    pub async fn next(&self, body: &mut AnswerBody) -> Option<Result<Bytes, OriginError>> {
        let limit = self.patience.body_idle;
        for wait in two_waits(limit) {
            if let Ok(piece) = self.reactor.timeout(wait, body.next()).await {
                return piece;
            }
        }
        Some(Err(timeout_error("reading the response body", limit)))
    }

    /// Like [`Self::next`], but receives into `rooms`; see [`AnswerBody::receive_into`].
    pub async fn receive_into(
        &self,
        body: &mut AnswerBody,
        rooms: Vec<Buffer>,
    ) -> Option<(Vec<Buffer>, Result<(), OriginError>)> {
        body.receive_into(rooms, self.patience.body_idle).await
    }

    /// Backs off before an interrupted body is resumed, after `tries` attempts without progress. Returns false if no
    /// retry is allowed.
    pub(crate) async fn pause_before_resuming(&self, name: NameRef<'_>, tries: u32) -> bool {
        if tries == 0 {
            return true;
        }
        if tries >= READ_TRIES_MAX || !self.health.may_repeat(&Prefix::of_object(name)) {
            return false;
        }
        let pause = backoff(&mut self.rng.borrow_mut(), tries, false);
        self.reactor.sleep(pause).await;
        true
    }

    /// Whether read-ahead may be sent for this object. Light throttling does not stop it: without read-ahead, a large
    /// read would take a round trip for each block.
    pub fn is_at_ease(&self, name: NameRef<'_>) -> bool {
        let prefix = &Prefix::of_object(name);
        self.health.is_at_ease(prefix, self.reactor.clock().now())
            || (self.throttling(prefix) == Throttling::Light && self.health.is_closed(prefix))
    }

    /// Whether a request that no client may ever need can be sent: the origin neither fails nor throttles there, and
    /// clients keep enough slots.
    pub(crate) fn has_spare_capacity(&self, name: NameRef<'_>) -> bool {
        self.port.is_mostly_free()
            && self.health.is_at_ease(&Prefix::of_object(name), self.reactor.clock().now())
    }

    /// Whether read-ahead or scan prefetch waits for the scheduler.
    pub(crate) fn has_queued_speculation(&self) -> bool {
        self.port.has_queued_speculation()
    }

    /// Sends a read, and a second copy if the first byte is unusually late. The first good response wins, and the other
    /// request is cancelled.
    async fn hedged(&self, request: &OriginRequest, prefix: &Prefix, is_own: bool) -> OriginResult {
        // While nobody waits for a request, its time in the queue counts for no timeout, hedge or circuit breaker.
        let place = self.port.defer(request).await?;
        let mut first =
            pin!(self.once(request.copy_with_body(RequestBody::Empty), place, prefix, is_own));
        // Nobody waits for the node's own reads, and their bytes have a budget.
        let Some(delay) = self.hedge_delay(request).filter(|_| !is_own) else { return first.await };
        let waited = self.reactor.timeout(delay, first.as_mut()).await;
        if let Ok(answer) = waited {
            return answer;
        }
        let now = self.reactor.clock().now();
        let has_room = Ticket::current().class() == Class::Demand || self.port.is_mostly_free();
        if !has_room || !self.health.is_at_ease(prefix, now) || !self.health.may_repeat(prefix) {
            return first.await;
        }
        self.counters.origin_event(OriginEvent::Hedge);
        let mut second =
            pin!(self.once(request.copy_with_body(RequestBody::Empty), None, prefix, is_own));
        // In a fixed order, so that a simulated run can be repeated.
        let (answer, is_second) = tokio::select! {
            biased;
            answer = first.as_mut() => (answer, false),
            answer = second.as_mut() => (answer, true),
        };
        if is_good(&answer) {
            if is_second {
                self.counters.origin_event(OriginEvent::HedgeWon);
            }
            return answer;
        }
        // A response holds a place, and the other request may be waiting for one.
        drop(answer);
        if is_second { first.await } else { second.await }
    }

    fn hedge_delay(&self, request: &OriginRequest) -> Option<Duration> {
        if !self.patience.hedges || request.key.is_none() {
            return None;
        }
        let slow = self.health.slow_first_byte()?;
        // Without the margin, a steady origin would get every twentieth read twice, and no second copy would win.
        let delay = (slow + slow / 4).max(HEDGE_DELAY_MIN);
        (delay < self.patience.first_byte).then_some(delay)
    }

    /// Sends a request once, if the circuit breakers admit it.
    async fn once(
        &self,
        request: OriginRequest,
        place: Option<Place>,
        prefix: &Prefix,
        is_own: bool,
    ) -> OriginResult {
        let is_read = request.is_read();
        let mut under_way = self.admit(prefix, is_read && request.key.is_some(), is_own)?;
        let method = request.method.clone();
        let table = self.counters.table_fetch(&request);
        let mut answer = if is_read {
            self.first_byte(request, place, &mut under_way.was_queued).await
        } else {
            self.port.ask_placed(request, place, || ()).await
        };
        if let (Some(table), Ok(answer)) = (table, &mut answer) {
            table.count(answer);
        }
        if let Ok(answer @ OriginAnswer { status: 400.., .. }) = &mut answer {
            let _ = self.reactor.timeout(ERROR_CODE_TIME_MAX, answer.read_error_code()).await;
            if matches!(answer.status, 429 | 503) {
                let wait = retry_after(&answer.headers).unwrap_or(SLOW_DOWN_TIME);
                self.health.slow_down(prefix, self.reactor.clock().now().after(wait));
            }
        }
        under_way.end(&answer, &method, is_read);
        answer
    }

    /// Waits for the head of a read's response. Sets `was_queued` if the read spent a quarter of its time limit in this
    /// node's queue.
    async fn first_byte(
        &self,
        request: OriginRequest,
        place: Option<Place>,
        was_queued: &mut bool,
    ) -> OriginResult {
        let (limit, dequeued) = (self.first_byte_limit(&request), Cell::new(false));
        let [quarter, rest] = two_waits(limit);
        let mut response = pin!(self.port.ask_placed(request, place, || dequeued.set(true)));
        if let Ok(response) = self.reactor.timeout(quarter, response.as_mut()).await {
            return response;
        }
        *was_queued = !dequeued.get();
        let response = self.reactor.timeout(rest, response).await;
        response.unwrap_or_else(|_| Err(timeout_error("waiting for the response", limit)))
    }

    fn first_byte_limit(&self, request: &OriginRequest) -> Duration {
        match request.key {
            Some(_) => self.patience.first_byte,
            None => self.patience.first_byte.max(LISTING_FIRST_BYTE_TIME_MAX),
        }
    }

    /// The delay before a read is retried; `None` if its outcome is final.
    fn pause_before_repeating(
        &self,
        method: &Method,
        prefix: &Prefix,
        outcome: &OriginResult,
        tries: u32,
    ) -> Option<Duration> {
        let (asked_wait, is_slow_down) = match outcome {
            Err(
                OriginError::Unreachable { .. }
                | OriginError::Broken { .. }
                | OriginError::Malformed { .. },
            ) => (None, false),
            Err(_) => return None,
            Ok(answer) => match answer.status {
                500 | 502 | 504 => (None, false),
                429 | 503 => (retry_after(&answer.headers), true),
                _ => return None,
            },
        };
        if tries >= READ_TRIES_MAX || asked_wait.is_some_and(|wait| wait > RETRY_AFTER_WAIT_MAX) {
            return None;
        }
        let may_repeat = match outcome {
            Ok(answer) if may_be_throttled(method, answer) => self.may_repeat_throttled(prefix),
            _ => self.health.may_repeat(prefix),
        };
        if !may_repeat {
            self.counters.origin_event(OriginEvent::RetryRefused);
            return None;
        }
        let pause = backoff(&mut self.rng.borrow_mut(), tries, is_slow_down);
        Some(pause.max(asked_wait.unwrap_or_default()))
    }
}

fn is_good(answer: &OriginResult) -> bool {
    answer.as_ref().is_ok_and(|answer| !is_failure(answer.status))
}

/// Whether a status shows that the origin is failing or throttling.
pub(crate) fn is_failure(status: u16) -> bool {
    matches!(status, 429 | 500 | 502..=504)
}

/// The response to a HEAD has no body, so its 503 may be `SlowDown` as well as an outage.
fn may_be_throttled(method: &Method, answer: &OriginAnswer) -> bool {
    answer.is_throttled() || (answer.status == 503 && method == Method::HEAD)
}

/// Splits a time limit into a quarter and the rest. The second wait starts when the first has ended, so a pause of
/// this process, as in a migration of its virtual machine, cannot use up the origin's time.
fn two_waits(limit: Duration) -> [Duration; 2] {
    [limit / 4, limit - limit / 4]
}

fn timeout_error(step: &'static str, waited: Duration) -> OriginError {
    OriginError::TimedOut { origin: "of this node".to_owned(), step, waited }
}
