//! Counts the traffic of an origin: requests, responses, failures, bytes and time to first byte.
//! Bodies are counted as they are read, without buffering.

use std::sync::Arc;

use nilas_base::Clock;

use super::meter::BodyMeter;
use super::{
    BoxFuture, Origin, OriginCounters, OriginOperation, OriginRequest, OriginResult,
    OriginSettings, RequestBody, S3Relay,
};

/// An origin whose requests are counted.
pub(crate) struct Observed {
    origin: Arc<dyn Origin>,
    counters: Arc<OriginCounters>,
    clock: Clock,
}

impl Observed {
    /// Wraps `origin` with new counters.
    pub(crate) fn new(origin: Arc<dyn Origin>, clock: Clock) -> Observed {
        Observed { origin, counters: Arc::default(), clock }
    }
}

/// Counts one request in flight. Dropping it records the end of the request, whatever the outcome.
#[derive(Debug)]
struct ResponseMeter {
    counters: Arc<OriginCounters>,
    operation: OriginOperation,
}

impl ResponseMeter {
    fn begin(counters: &Arc<OriginCounters>, operation: OriginOperation) -> ResponseMeter {
        counters.begin(operation);
        ResponseMeter { counters: Arc::clone(counters), operation }
    }
}

impl BodyMeter for ResponseMeter {
    fn passed(&mut self, bytes: usize) {
        self.counters.received(self.operation, bytes);
    }

    fn failed(&mut self) {
        self.counters.failed(self.operation);
    }
}

impl Drop for ResponseMeter {
    fn drop(&mut self) {
        self.counters.finish();
    }
}

#[derive(Debug)]
struct RequestMeter {
    counters: Arc<OriginCounters>,
    operation: OriginOperation,
}

impl BodyMeter for RequestMeter {
    fn passed(&mut self, bytes: usize) {
        self.counters.sent(self.operation, bytes);
    }

    // A failed request body is counted through the request's result.
    fn failed(&mut self) {}
}

/// Sends a request with `send`, and counts it and both bodies.
pub(super) async fn observe<F: Future<Output = OriginResult>>(
    counters: &Arc<OriginCounters>,
    clock: &Clock,
    mut request: OriginRequest,
    send: impl FnOnce(OriginRequest) -> F,
) -> OriginResult {
    let operation = OriginOperation::of(&request);
    let mut meter = ResponseMeter::begin(counters, operation);
    if let RequestBody::Stream(body) = &mut request.body {
        body.meter(Box::new(RequestMeter { counters: Arc::clone(counters), operation }));
    }
    let sent_at = clock.now();
    let mut response = send(request).await.inspect_err(|_| meter.failed())?;
    counters.responded(operation, response.status, clock.now().since(sent_at));
    response.body.meter(Box::new(meter));
    Ok(response)
}

impl Origin for Observed {
    fn handle(self: Arc<Self>, request: OriginRequest) -> BoxFuture<'static, OriginResult> {
        Box::pin(async move {
            let send = |request| Arc::clone(&self.origin).handle(request);
            observe(&self.counters, &self.clock, request, send).await
        })
    }

    fn s3_relay(&self, request: &OriginRequest) -> Option<&S3Relay> {
        self.origin.s3_relay(request)
    }

    fn checks_keys(&self, bucket: &str) -> bool {
        self.origin.checks_keys(bucket)
    }

    fn id(&self) -> [u8; 16] {
        self.origin.id()
    }

    fn describe(&self) -> String {
        self.origin.describe()
    }

    fn counters(&self) -> Option<Arc<OriginCounters>> {
        Some(Arc::clone(&self.counters))
    }

    fn rotate_keys(&self, settings: &[&OriginSettings]) {
        self.origin.rotate_keys(settings);
    }

    fn probe(
        self: Arc<Self>,
        bucket: Option<String>,
    ) -> BoxFuture<'static, Result<String, String>> {
        Arc::clone(&self.origin).probe(bucket)
    }
}
