//! `[prices]`, `[monitoring]`, `[access_log]`, `[tracing]` and `[log]`: what the node reports.

use std::path::PathBuf;

use ::tracing::level_filters::LevelFilter;
use nilas_base::Secret;
use nilas_service::settings::{Prices, TelemetrySettings, TracingSettings};

use super::{DAY, Kind, key};
use crate::Settings;
use crate::typed::Choice;

const PRICE: Kind = Kind::Decimal { max: 1_000_000 };
const RATIO: Kind = Kind::Decimal { max: 1 };

section! {
    prices(settings: &Settings) -> Prices {
        get_per_1000: f64 = key(PRICE, Some("0.0004"),
            "What the origin charges for 1,000 GET or HEAD requests. Prices are used only to report savings.");
        transfer_per_gb: f64 = key(PRICE, Some("0"),
            "What the origin charges for each GB (2^30 bytes) sent to this node.");
        client_transfer_per_gb: f64 = key(PRICE, Some("0"),
            "What each GB between clients and this node costs, in either direction, for example in a load balancer or \
             between zones. It is subtracted from the savings.");
        currency: String = key(Kind::Text, Some("USD"),
            "The currency of these prices.");
    }
}

section! {
    #[derive(Clone, Debug)]
    struct MonitoringConfig from monitoring(settings: &Settings) {
        slow_request_threshold = key(Kind::Duration { min_ns: 1000, max_ns: DAY }, Some("1s"),
            "Requests that take at least this long are listed on the dashboard and always written to the access log.");
        top_samples_per_second = key(Kind::Count { min: 0, max: 256 }, Some("64"),
            "Requests that each shard samples to find the hottest keys and tables; 0 turns this off.");
        size_estimate: bool = key(Kind::Boolean, Some("true"),
            "Whether the node estimates what smaller and larger caches would fetch, for nilas status and the dashboard.");
        admin_busy_cpu_percent = key(Kind::Decimal { max: 100 }, Some("0.2"),
            "Percent of one core that the admin port may use while the node serves 1,000 requests a second or more. \
             Beyond it, admin requests are slowed to guaranteed minimum rates.");
        admin_idle_cpu_percent = key(Kind::Decimal { max: 100 }, Some("50"),
            "Percent of one core that the admin port may use at lower request rates.");
    }
    computed {
        admin_cpu: CpuShares = CpuShares {
            busy: settings.read::<f64>(monitoring::admin_busy_cpu_percent) / 100.0,
            idle: settings.read::<f64>(monitoring::admin_idle_cpu_percent) / 100.0,
        };
    }
}

/// Shares of one core, from 0 to 1, that the admin thread may use.
#[derive(Clone, Copy, Debug)]
pub struct CpuShares {
    /// While the node is busy with S3 requests.
    pub busy: f64,
    /// At other times.
    pub idle: f64,
}

section! {
    access_log {
        file = key(Kind::Path, None,
            "A file to which sampled S3 requests are appended as JSON lines. It is reopened after rotation.");
        sample_ratio = key(RATIO, Some("1"),
            "The share of requests that are logged. Slow requests and 5xx responses are always logged.");
    }
}

section! {
    tracing(settings: &Settings) -> TracingSettings {
        endpoint: String = key(Kind::Url, None,
            "An OpenTelemetry collector's OTLP/HTTP address, such as http://localhost:4318. Without it tracing is off.");
        sample_ratio = key(RATIO, Some("0.01"),
            "The share of requests that are traced.");
        parent_based = key(Kind::Boolean, Some("true"),
            "Whether the sampled flag of an accepted request's traceparent header overrides tracing.sample_ratio.");
        service_name: String = key(Kind::Text, Some("nilas"),
            "The service.name of exported spans.");
        headers | headers_file: Option<Secret> = key(Kind::Secret, None,
            "Headers for the collector, as name=value pairs separated by commas; values may be percent-encoded.");
        ca_bundle: Option<PathBuf> = key(Kind::Path, None,
            "A PEM file of certificates that verify the collector, instead of the public CAs, the system's and AWS_CA_BUNDLE.");
    }
    computed {
        ratio = settings.read(tracing::sample_ratio);
        is_parent_based = settings.read(tracing::parent_based);
    }
}

pub(crate) fn telemetry(settings: &Settings) -> TelemetrySettings {
    TelemetrySettings {
        slow_threshold: settings.read(monitoring::slow_request_threshold),
        top_samples_per_second: settings.read(monitoring::top_samples_per_second),
        access_log_file: settings.read(access_log::file),
        access_log_ratio: settings.read(access_log::sample_ratio),
        tracing: settings.is_set(tracing::endpoint).then(|| tracing(settings)),
    }
}

section! {
    #[derive(Clone, Debug)]
    struct LogConfig from log(settings: &Settings) {
        level: LevelFilter = key(LevelFilter::KIND, Some("warn"),
            "The minimum severity of log lines, which are written to standard error.").reloadable();
        format: LogFormat = key(LogFormat::KIND, Some("human"),
            "human: plain text. json: one JSON object per line.");
        audit_file: Option<PathBuf> = key(Kind::Path, None,
            "A file to which refused and administrative requests are appended as JSON lines. It is reopened after \
             rotation.");
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LogFormat {
    Human,
    /// One JSON object a line.
    Json,
}
