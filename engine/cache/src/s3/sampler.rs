//! The shard's side of telemetry: which finished requests go to which consumer. With the access log and tracing
//! off, an unsampled request costs one increment and two comparisons. Nothing here allocates or locks.

use std::cell::{Cell, RefCell};
use std::time::Duration;

use nilas_base::{Clock, Monotonic, Rng, ShardId};
use nilas_net::S3Error;
use nilas_net::head::{Method, RequestHead};
use nilas_net::operation::classify;
use nilas_net::range::{RangeForm, parse_range};
use nilas_net::target::Target;

use crate::metrics::Tier;
use crate::s3::client::Client;
use crate::s3::request::Request;
use crate::telemetry::record::{Record, truncated};
use crate::telemetry::sizing::BlockSampler;
use crate::telemetry::top::Stride;
use crate::telemetry::trace_context::TraceContext;
use crate::telemetry::{RequestId, Telemetry};

/// What a connection has sent of the current response.
#[derive(Default)]
pub struct ResponseMeter {
    bytes: Cell<u64>,
    first_byte: Cell<Option<Monotonic>>,
}

/// One shard's sampling state.
pub struct Sampler {
    /// Faster requests are skipped unless `stride` picks them; zero if every request needs a decision.
    skip_below_ns: u64,
    stride: Stride,
    rng: RefCell<Rng>,
    shard: usize,
    telemetry: Telemetry,
    clock: Clock,
    /// Samples blocks for the estimate of other cache sizes.
    pub(crate) blocks: BlockSampler,
}

/// A finished request, admitted or not.
struct Finished<'a> {
    head: &'a RequestHead<'a>,
    target: Option<&'a Target<'a>>,
    admitted: Option<&'a Request<'a>>,
    id: RequestId,
    started: Monotonic,
    outcome: (u16, &'static str, Tier),
}

impl Sampler {
    /// The sampler of `shard`.
    pub fn new(telemetry: &Telemetry, shard: ShardId, clock: &Clock) -> Sampler {
        let settings = &telemetry.0.settings;
        let is_detailed = settings.access_log_file.is_some() || settings.tracing.is_some();
        let slow_ns = settings.slow_threshold.map_or(u64::MAX, |it| it.as_nanos() as u64);
        Sampler {
            skip_below_ns: if is_detailed { 0 } else { slow_ns },
            stride: Stride::new(settings.top_samples_per_second),
            rng: RefCell::new(Rng::from_seed(telemetry.0.seed ^ u64::from(shard.0))),
            shard: shard.0.into(),
            telemetry: telemetry.clone(),
            clock: clock.clone(),
            blocks: BlockSampler::default(),
        }
    }

    pub(crate) fn telemetry(&self) -> &Telemetry {
        &self.telemetry
    }

    /// Whether the access log or tracing is on.
    #[inline]
    pub(crate) fn is_detailed(&self) -> bool {
        self.skip_below_ns == 0
    }

    /// Adapts the sampling rate; called once a second.
    pub fn tick(&self) {
        self.stride.restart(&mut self.rng.borrow_mut());
        self.blocks.tick();
    }

    /// A part of a response is about to be sent.
    #[inline]
    pub(crate) fn sending(&self, meter: &ResponseMeter, bytes: u64) {
        if self.is_detailed() && meter.bytes.get() == 0 {
            meter.first_byte.set(Some(self.clock.now()));
        }
        meter.bytes.set(meter.bytes.get() + bytes);
    }

    /// An admitted request has ended.
    #[inline]
    pub fn answered(&self, client: &Client, request: &Request<'_>) {
        if self.stride.count() || request.notes.latency_ns() >= self.skip_below_ns {
            self.sample_admitted(client, request);
        }
        client.meter.bytes.set(0);
    }

    #[cold]
    fn sample_admitted(&self, client: &Client, request: &Request<'_>) {
        let &Request { head, id, started, .. } = request;
        let (target, outcome) = (Some(&request.target), request.notes.outcome());
        let admitted = Some(request);
        self.sample(client, &Finished { head, target, admitted, id, started, outcome });
    }

    /// A request was rejected before its sender was known; its connection closes.
    #[cold]
    pub(crate) fn rejected(
        &self,
        client: &Client,
        (head, target): (&RequestHead<'_>, Option<&Target<'_>>),
        error: &S3Error,
        (id, started): (RequestId, Monotonic),
    ) {
        let outcome = (error.status(), error.code.name(), Tier::Node);
        self.sample(client, &Finished { head, target, admitted: None, id, started, outcome });
    }

    fn sample(&self, client: &Client, request: &Finished<'_>) {
        let (shared, rng) = (&*self.telemetry.0, &mut *self.rng.borrow_mut());
        let (settings, (status, ..)) = (&shared.settings, request.outcome);
        let duration = match request.admitted.map(|it| it.notes.latency_ns()) {
            Some(latency_ns @ 1..) => Duration::from_nanos(latency_ns),
            _ => self.clock.now().since(request.started),
        };
        let is_slow = settings.slow_threshold.is_some_and(|threshold| duration >= threshold);
        let log_ratio = if is_slow || status >= 500 { 1.0 } else { settings.access_log_ratio };
        let is_logged = settings.access_log_file.is_some() && draw(rng, log_ratio);
        let parent = request.head.header("traceparent").and_then(TraceContext::parse);
        let is_traced = settings.tracing.as_ref().is_some_and(|tracing| {
            // A rejected caller must not be able to fill the collector.
            let decided = parent.filter(|_| tracing.is_parent_based && request.admitted.is_some());
            decided.map_or_else(|| draw(rng, tracing.ratio), |parent| parent.is_sampled)
        });
        let weights = [
            (&shared.access_log, is_logged.then_some(1.0 / log_ratio)),
            (&shared.spans, is_traced.then_some(1.0)),
            (&shared.live.slow, is_slow.then_some(1.0)),
            (&shared.live.top, self.stride.take(rng)),
        ];
        if weights.iter().all(|(_, weight)| weight.is_none()) {
            return;
        }
        let mut record = self.record(client, request, duration);
        record.trace = parent.or_else(|| is_traced.then(|| new_trace(rng)));
        record.peer = (is_slow || self.is_detailed()).then(|| client.peer()).flatten();
        for (queues, weight) in weights {
            if let Some(weight) = weight {
                record.weight = weight;
                queues.push(self.shard, &record);
            }
        }
    }

    fn record(&self, client: &Client, request: &Finished<'_>, duration: Duration) -> Record {
        let Finished { head, admitted, outcome: (status, code, tier), .. } = *request;
        let (bucket, key) = request.target.map_or((None, None), |it| (it.bucket, it.key));
        let operation = match admitted {
            Some(request) => request.classified.operation,
            None => classify(head, bucket.is_some(), key.is_some()).operation,
        };
        let is_range = |text: &&str| matches!(parse_range(text.as_bytes()), RangeForm::Single(_));
        let sent_bytes = client.meter.bytes.get();
        // The first byte of `100 Continue` is not the response's.
        let first_byte =
            client.meter.first_byte.get().filter(|_| sent_bytes > 0 && !head.expect_continue());
        Record {
            ended: self.clock.wall(),
            duration,
            first_byte: first_byte.map(|at| at.since(request.started).min(duration)),
            id: request.id,
            peer: None,
            access_key: truncated(admitted.map_or("", |it| &it.sender.grant.access_key)),
            operation: operation.name(),
            method: truncated(match head.method() {
                Method::Other(_) => "_OTHER",
                known => known.name(),
            }),
            is_tls: client.is_tls(),
            bucket: truncated(bucket.unwrap_or_default()),
            key: truncated(key.unwrap_or_default()),
            range: truncated(head.header_text("range").filter(is_range).unwrap_or_default()),
            status,
            code,
            tier,
            sent_bytes,
            trace: None,
            weight: 1.0,
        }
    }
}

/// True with probability `ratio`.
fn draw(rng: &mut Rng, ratio: f64) -> bool {
    const SCALE: u64 = 1 << 52;
    rng.chance((ratio * SCALE as f64) as u64, SCALE)
}

fn new_trace(rng: &mut Rng) -> TraceContext {
    let trace_id = u128::from(rng.next_u64()) << 64 | u128::from(rng.next_u64());
    TraceContext { trace_id, parent_id: None, is_sampled: true }
}
