//! Per-request telemetry: the access log, OpenTelemetry spans, slow requests and the hottest keys.
//! A shard decides whether a request is sampled (`sampler`) and copies it into a preallocated queue (`queue`):
//! no allocation, lock or wake-up. Formatting and I/O happen on other threads (`access_log`, `otlp`, `live`).
//! A `record` has no field for a query string or a credential, so no consumer can leak one.

mod access_log;
pub mod audit;
pub mod heat_sample;
mod history;
mod live;
mod log_file;
mod otlp;
mod queue;
pub(crate) mod record;
pub mod scan_feed;
pub(crate) mod sizing;
pub(crate) mod top;
pub mod trace;
pub(crate) mod trace_context;
mod worker;

use std::sync::{Arc, OnceLock};

use nilas_base::Clock;
use nilas_service::settings::{
    QUEUED_RECORDS_MAX, QUEUED_SPANS_MAX, RECORD_BYTES, TelemetrySettings,
};
use tokio::runtime::Handle;

pub(crate) use queue::Queues;
pub(crate) use record::RequestId;
pub use worker::give_way_to_shards;

use crate::metrics::Metrics;
use live::Live;
use worker::Worker;

const _: () = assert!(size_of::<record::Record>() <= RECORD_BYTES);

/// The queues and what was gathered from them; clones share both. The default records nothing.
#[derive(Clone, Default)]
pub struct Telemetry(pub(crate) Arc<Shared>);

#[derive(Default)]
pub(crate) struct Shared {
    pub(crate) settings: TelemetrySettings,
    /// The seed for sampling decisions and span IDs.
    pub(crate) seed: u64,
    pub(crate) access_log: Queues,
    pub(crate) spans: Queues,
    pub live: Live,
    /// Set by the first shard that starts, unless the estimate is off.
    pub(crate) sizing: OnceLock<Arc<sizing::SizeEstimator>>,
}

/// The running consumers. Dropping it flushes them.
pub struct TelemetryService {
    /// The queues that the consumers read.
    pub telemetry: Telemetry,
    _workers: Vec<Worker>,
}

impl TelemetryService {
    /// Starts what `settings` enable. The error names the setting to change.
    pub fn start(
        settings: &TelemetrySettings,
        metrics: &Metrics,
        clock: &Clock,
        control: &Handle,
    ) -> Result<TelemetryService, String> {
        let shards = metrics.shards().len();
        let seed = nilas_base::random_bytes().map_err(|error| error.to_string())?;
        let telemetry = Telemetry::new(settings, shards, u64::from_le_bytes(seed));
        let shared = &telemetry.0;
        let mut workers = Vec::new();
        if let Some(path) = &settings.access_log_file {
            workers.push(access_log::start(path, shared.access_log.clone())?);
        }
        if let Some(tracing) = &settings.tracing {
            workers.push(otlp::start(tracing, shared.spans.clone())?);
        }
        control.spawn(live::follow(telemetry.clone(), metrics.clone(), clock.clone()));
        control.spawn(sizing::follow(telemetry.clone(), clock.clone()));
        Ok(TelemetryService { telemetry, _workers: workers })
    }
}

impl Telemetry {
    /// The queues that `settings` enable, without consumers.
    pub fn new(settings: &TelemetrySettings, shards: usize, seed: u64) -> Telemetry {
        let queues =
            |is_on, length| if is_on { Queues::new(shards, length) } else { Queues::default() };
        Telemetry(Arc::new(Shared {
            settings: settings.clone(),
            seed,
            access_log: queues(settings.access_log_file.is_some(), QUEUED_RECORDS_MAX),
            spans: queues(settings.tracing.is_some(), QUEUED_SPANS_MAX),
            live: Live::new(shards),
            sizing: OnceLock::new(),
        }))
    }

    /// What the dashboard shows.
    pub fn live(&self) -> &Live {
        &self.0.live
    }

    /// Each consumer's queues, by its label in the metrics.
    pub fn sinks(&self) -> [(&'static str, &Queues); 4] {
        let Shared { access_log, spans, live, .. } = &*self.0;
        [("access_log", access_log), ("traces", spans), ("slow", &live.slow), ("top", &live.top)]
    }
}
