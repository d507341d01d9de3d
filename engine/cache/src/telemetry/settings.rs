//! The settings of `[access_log]`, `[tracing]` and the sampling part of `[monitoring]`.

use std::path::PathBuf;
use std::time::Duration;

use nilas_base::Secret;

use super::record::Record;
use super::{access_log, otlp};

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
        let lines = self.access_log_file.as_ref().map_or(0, |_| access_log::QUEUED_RECORDS_MAX);
        let spans = self.tracing.as_ref().map_or(0, |_| otlp::QUEUED_SPANS_MAX);
        ((lines + spans) * size_of::<Record>()) as u64
    }
}
