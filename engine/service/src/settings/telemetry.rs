//! The settings of `[access_log]`, `[tracing]` and the sampling part of `[monitoring]`.

use std::path::PathBuf;
use std::time::Duration;

use http::{HeaderMap, HeaderName, HeaderValue};
use nilas_base::Secret;
use nilas_net::percent::{self, Plus};

/// The length of each shard's queue for the access log; enough for about 40,000 lines a second.
pub const QUEUED_RECORDS_MAX: usize = 4096;
/// The length of each shard's queue for spans.
pub const QUEUED_SPANS_MAX: usize = 2048;
/// What one entry of those queues takes. The cache asserts this.
pub const RECORD_BYTES: usize = 1472;

/// What is recorded of single requests. The default is nothing.
#[derive(Clone, Debug, Default)]
pub struct TelemetrySettings {
    /// The duration from which a request is slow.
    pub slow_threshold: Option<Duration>,
    /// Samples for the hottest keys that each shard aims at; zero takes none.
    pub top_samples_per_second: u64,
    /// Where the access log is appended.
    pub access_log_file: Option<PathBuf>,
    /// The share of ordinary requests that it gets, from 0 to 1.
    pub access_log_ratio: f64,
    /// Where spans are exported.
    pub tracing: Option<TracingSettings>,
}

/// `[tracing]`.
#[derive(Clone, Debug)]
pub struct TracingSettings {
    /// The collector's URL, with or without `/v1/traces`.
    pub endpoint: String,
    /// The share of requests that are traced, from 0 to 1.
    pub ratio: f64,
    /// Whether a caller's `traceparent` decides instead.
    pub is_parent_based: bool,
    /// The resource's `service.name`.
    pub service_name: String,
    /// `name=value,...`, sent with each export.
    pub headers: Option<Secret>,
    /// Certificates to trust instead of the public roots.
    pub ca_bundle: Option<PathBuf>,
}

impl TelemetrySettings {
    /// Memory that the optional queues take for each shard.
    pub fn queue_bytes_per_shard(&self) -> u64 {
        let lines = self.access_log_file.as_ref().map_or(0, |_| QUEUED_RECORDS_MAX);
        let spans = self.tracing.as_ref().map_or(0, |_| QUEUED_SPANS_MAX);
        ((lines + spans) * RECORD_BYTES) as u64
    }
}

/// Parses `name=value,...` with percent-encoded values, the format of `OTEL_EXPORTER_OTLP_HEADERS`.
pub fn parse_headers(text: &str) -> Option<HeaderMap> {
    let header = |pair: &str| {
        let ((name, encoded), mut value) = (pair.split_once('=')?, Vec::new());
        percent::decode(encoded.trim().as_bytes(), Plus::Literal, &mut value).ok()?;
        let mut value = HeaderValue::from_bytes(&value).ok()?;
        value.set_sensitive(true);
        Some((name.trim().parse::<HeaderName>().ok()?, value))
    };
    text.split(',').map(header).collect()
}
