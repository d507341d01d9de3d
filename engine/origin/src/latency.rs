//! Adds a fixed, simulated latency before each response, so that a local directory behaves like a
//! remote store. The body is not slowed.

use std::sync::Arc;
use std::time::Duration;

use super::{BoxFuture, Origin, OriginCounters, OriginRequest, OriginResult};

/// An origin whose responses are delayed.
#[derive(Debug)]
pub(crate) struct Latency<O> {
    origin: Arc<O>,
    first_byte: Duration,
}

impl<O: Origin> Latency<O> {
    /// Delays each request to `origin` by `first_byte`.
    pub(crate) fn new(origin: Arc<O>, first_byte: Duration) -> Latency<O> {
        Latency { origin, first_byte }
    }
}

impl<O: Origin> Origin for Latency<O> {
    fn handle(self: Arc<Self>, request: OriginRequest) -> BoxFuture<'static, OriginResult> {
        Box::pin(async move {
            tokio::time::sleep(self.first_byte).await;
            Arc::clone(&self.origin).handle(request).await
        })
    }

    fn id(&self) -> [u8; 16] {
        self.origin.id()
    }

    fn describe(&self) -> String {
        let wait = self.first_byte;
        format!("{} (with a simulated first-byte latency of {wait:?})", self.origin.describe())
    }

    fn counters(&self) -> Option<Arc<OriginCounters>> {
        self.origin.counters()
    }

    fn probe(
        self: Arc<Self>,
        bucket: Option<String>,
    ) -> BoxFuture<'static, Result<String, String>> {
        Arc::clone(&self.origin).probe(bucket)
    }
}
