//! The OTLP/HTTP exporter: batches of spans to a collector, with a time-out and a few retries.
//! While the collector is slow or down, spans are dropped and counted. `otlp/span` is the encoding.

mod span;

use std::time::Duration;

use bytes::Bytes;
use http::header::{CONTENT_TYPE, RETRY_AFTER};
use http::{HeaderMap, Request};
use http_body_util::Full;
use nilas_base::Rng;
use nilas_origin::{Connector, Endpoint};
use nilas_service::settings::{TracingSettings, parse_headers};

use super::Queues;
use super::worker::Worker;
use span::Encoder;

const EXPORT_INTERVAL: Duration = Duration::from_millis(500);
const BATCH_SPANS_MAX: usize = 256;
const ATTEMPT_TIME_MAX: Duration = Duration::from_secs(10);
/// The pause before each retry, unless the collector names one.
const BACKOFFS: [Duration; 2] = [Duration::from_millis(250), Duration::from_secs(1)];
const RETRY_AFTER_MAX: Duration = Duration::from_secs(30);
const PATH: &str = "/v1/traces";

/// Starts the exporter; the collector is not contacted until there is a span.
pub(super) fn start(settings: &TracingSettings, queues: Queues) -> Result<Worker, String> {
    let collector = Collector::new(settings)?;
    let failed = |error| format!("the trace exporter cannot start: {error}");
    let seed = u64::from_le_bytes(nilas_base::random_bytes().map_err(failed)?);
    let mut encoder = Encoder::new(&settings.service_name, Rng::from_seed(seed));
    let runtime =
        tokio::runtime::Builder::new_current_thread().enable_all().build().map_err(failed)?;
    let mut is_failing = false;
    Worker::start("nilas-otlp", EXPORT_INTERVAL, move || {
        let mut records = queues.drain().peekable();
        while records.peek().is_some() {
            let batch = Vec::from_iter(records.by_ref().take(BATCH_SPANS_MAX));
            let exported = runtime.block_on(collector.export(encoder.encode(&batch).into()));
            match (&exported, std::mem::replace(&mut is_failing, exported.is_err())) {
                (Err(cause), false) => tracing::warn!(
                    "spans cannot be exported: {cause}; check tracing.headers, and that \
                     tracing.endpoint is an OTLP/HTTP receiver (usually port 4318)"
                ),
                (Ok(()), true) => tracing::warn!("spans are exported again"),
                _ => {}
            }
            queues.settle(batch.len(), exported.is_ok());
        }
    })
}

struct Collector {
    connector: Connector,
    endpoint: Endpoint,
    head: http::request::Parts,
}

impl Collector {
    fn new(settings: &TracingSettings) -> Result<Collector, String> {
        let wrong = |cause: String| format!("tracing.endpoint: {cause}");
        let url = format!("{}{PATH}", settings.endpoint.trim_end_matches(PATH));
        let request = Request::post(url).header(CONTENT_TYPE, "application/json").body(());
        let (mut head, ()) = request.map_err(|error| wrong(error.to_string()))?.into_parts();
        if let Some(headers) = &settings.headers {
            head.headers
                .extend(parse_headers(headers.expose()).expect("the configuration is valid"));
        }
        let connector = Connector::new(settings.ca_bundle.as_deref())
            .map_err(|cause| format!("tracing.ca_bundle: {cause}"))?;
        Ok(Collector { connector, endpoint: Endpoint::take_from(&mut head).map_err(wrong)?, head })
    }

    /// The error never quotes the response body, which may repeat the request's headers.
    async fn export(&self, body: Bytes) -> Result<(), String> {
        let mut backoffs = BACKOFFS.into_iter();
        loop {
            let request = Request::from_parts(self.head.clone(), Full::new(body.clone()));
            let sending = self.connector.send(&self.endpoint, request);
            let attempt = tokio::time::timeout(ATTEMPT_TIME_MAX, sending).await;
            let (cause, pause) = match attempt {
                Ok(Ok(response)) => {
                    let cause = format!("{} responded {}", self.endpoint, response.status());
                    match response.status().as_u16() {
                        200..300 => return Ok(()),
                        429 | 502..=504 => (cause, retry_after(response.headers())),
                        _ => return Err(cause),
                    }
                }
                Ok(Err(error)) => (error.to_string(), None),
                Err(_) => (format!("{} timed out", self.endpoint), None),
            };
            tokio::time::sleep(pause.unwrap_or(backoffs.next().ok_or(cause)?)).await;
        }
    }
}

fn retry_after(headers: &HeaderMap) -> Option<Duration> {
    let seconds = headers.get(RETRY_AFTER)?.to_str().ok()?.parse().ok()?;
    Some(Duration::from_secs(seconds).min(RETRY_AFTER_MAX))
}
