//! Rates and latency percentiles, second by second, so that a dashboard opened after an incident still shows it.

use nilas_base::{Clock, Monotonic};
use serde::Serialize;

use crate::metrics::{HistogramSnapshot, Metrics, Operation, StatusClass, Tier};

/// One interval. Rates are per second; percentiles are of `GetObject`, and absent without any.
#[derive(Clone, Copy, Serialize)]
pub struct Point {
    pub(super) time_ms: u64,
    requests: u64,
    client_errors: u64,
    server_errors: u64,
    cache_bytes: u64,
    origin_bytes: u64,
    fills: u64,
    p50_us: Option<u64>,
    p90_us: Option<u64>,
    p99_us: Option<u64>,
}

/// The counters at one moment.
pub(super) struct Reading {
    at: Monotonic,
    counters: [u64; 6],
    latencies: HistogramSnapshot,
}

impl Reading {
    pub(super) fn take(metrics: &Metrics, clock: &Clock) -> Reading {
        let responses =
            |status| Operation::ALL.iter().map(|it| metrics.requests(*it, status)).sum();
        let mut latencies = HistogramSnapshot::default();
        let gets =
            metrics.shards().iter().flat_map(|it| &it.latencies[Operation::GetObject.index()]);
        gets.for_each(|histogram| histogram.add_to(&mut latencies));
        let counters = [
            metrics.all_requests(),
            responses(StatusClass::ClientError),
            responses(StatusClass::ServerError),
            metrics.sent_bytes(&[Tier::Data, Tier::Metadata, Tier::Disk, Tier::Peer]),
            metrics.sent_bytes(&[Tier::Origin]),
            metrics.total(|shard| shard.fills_begun.get()),
        ];
        Reading { at: clock.now(), counters, latencies }
    }

    /// What happened between `before` and this reading.
    pub(super) fn since(&self, before: &Reading, time_ms: u64) -> Point {
        let seconds = self.at.since(before.at).as_secs_f64();
        let rate = |at: usize| ((self.counters[at] - before.counters[at]) as f64 / seconds).round();
        let [requests, client_errors, server_errors, cache_bytes, origin_bytes, fills] =
            std::array::from_fn(|at| rate(at) as u64);
        let latencies = self.latencies.since(&before.latencies);
        let [p50_us, p90_us, p99_us] =
            [500, 900, 990].map(|it| Some(latencies.quantile_us(it)).filter(|us| *us > 0));
        Point {
            time_ms,
            requests,
            client_errors,
            server_errors,
            cache_bytes,
            origin_bytes,
            fills,
            p50_us,
            p90_us,
            p99_us,
        }
    }
}
