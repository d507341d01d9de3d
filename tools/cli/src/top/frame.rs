//! What happened on all nodes between two readings. Percentiles come from the merged differences
//! of the nodes' histograms, so they describe this interval only. `--json` prints a frame as it is.

use std::collections::BTreeMap;

use nilas_base::{Clock, Monotonic};
use serde::Serialize;
use serde_json::Value;

use crate::admin::{AdminPort, list};
use crate::exit::Failure;
use crate::status::sample::{Sample, Tier, Traffic, tiers};

pub(super) struct Reading {
    sample: Sample,
    time: Monotonic,
    hottest: Value,
}

impl Reading {
    pub(super) async fn take(port: AdminPort, clock: Clock) -> Result<Reading, Failure> {
        let sample = Sample::take(port.clone()).await?;
        Ok(Reading { sample, time: clock.now(), hottest: port.page("/admin/top").await? })
    }
}

#[derive(Serialize)]
pub(super) struct Frame {
    /// The nodes that responded.
    pub(super) nodes: Vec<String>,
    pub(super) problems: Vec<Failure>,
    pub(super) per_second: Traffic,
    pub(super) hit_ratio: Option<f64>,
    pub(super) latencies: Vec<Latency>,
    pub(super) tiers: Vec<Tier>,
    pub(super) tables: Vec<Hot>,
    pub(super) keys: Vec<Hot>,
}

#[derive(Serialize)]
pub(super) struct Latency {
    pub(super) operation: String,
    pub(super) source: &'static str,
    pub(super) requests_per_second: f64,
    pub(super) p50_us: u64,
    pub(super) p90_us: u64,
    pub(super) p99_us: u64,
}

/// A table, or `bucket/key`.
#[derive(Default, Serialize)]
pub(super) struct Hot {
    pub(super) name: String,
    pub(super) requests_per_second: f64,
    pub(super) bytes_per_second: f64,
}

/// One node's samples, and the seconds between them.
type Interval<'a> = (&'a Sample, &'a Sample, f64);

impl Frame {
    pub(super) fn between(
        ports: &[AdminPort],
        before: &[Result<Reading, Failure>],
        now: &[Result<Reading, Failure>],
    ) -> Frame {
        let (mut nodes, mut problems, mut intervals) = (Vec::new(), Vec::new(), Vec::new());
        for ((port, before), now) in ports.iter().zip(before).zip(now) {
            let Ok(now) = now.as_ref().inspect_err(|&it| problems.push(it.clone())) else {
                continue;
            };
            nodes.push(port.host());
            if !now.sample.is_healthy() {
                problems.push(format!("{}: {}", port.host(), now.sample.state()).into());
            }
            // A restart resets the counters.
            if let Ok(before) = before
                && before.time < now.time
                && before.sample.start_time_s() == now.sample.start_time_s()
            {
                intervals.push((
                    &before.sample,
                    &now.sample,
                    now.time.since(before.time).as_secs_f64(),
                ));
            }
        }
        let per_second = rates(&intervals);
        let readings: Vec<&Reading> = now.iter().flatten().collect();
        Frame {
            nodes,
            problems,
            per_second,
            hit_ratio: per_second.hit_ratio(),
            latencies: latencies(&intervals),
            tiers: tiers(&readings.iter().map(|it| &it.sample).collect::<Vec<_>>()),
            tables: hottest(&readings, "tables", &["table"]),
            keys: hottest(&readings, "keys", &["bucket", "key"]),
        }
    }
}

fn rates(intervals: &[Interval]) -> Traffic {
    let rate = |(before, now, seconds): &Interval| {
        now.traffic().combine(before.traffic(), |now, before| (now - before).max(0.0) / seconds)
    };
    intervals.iter().map(rate).fold(Traffic::default(), Traffic::plus)
}

/// Busiest first.
fn latencies(intervals: &[Interval]) -> Vec<Latency> {
    let mut merged: BTreeMap<_, (f64, BTreeMap<u64, u64>)> = BTreeMap::new();
    for (before, now, seconds) in intervals {
        let before = before.latencies();
        for (bucket @ (operation, source, bound_us), total) in now.latencies() {
            let count = total.saturating_sub(before.get(&bucket).copied().unwrap_or(0));
            if count > 0 {
                let (rate, histogram) = merged.entry((operation, source)).or_default();
                *rate += count as f64 / seconds;
                *histogram.entry(bound_us).or_default() += count;
            }
        }
    }
    let rows = merged.into_iter().map(|((operation, source), (requests_per_second, histogram))| {
        let [p50_us, p90_us, p99_us] = [50, 90, 99].map(|it| percentile_us(&histogram, it));
        Latency {
            operation: operation.to_owned(),
            source,
            requests_per_second,
            p50_us,
            p90_us,
            p99_us,
        }
    });
    let mut rows: Vec<Latency> = rows.collect();
    rows.sort_by(|a, b| b.requests_per_second.total_cmp(&a.requests_per_second));
    rows
}

fn percentile_us(histogram: &BTreeMap<u64, u64>, percent: u64) -> u64 {
    let (rank, mut seen) = ((histogram.values().sum::<u64>() * percent).div_ceil(100), 0);
    let bucket = histogram.iter().find(|(_, count)| {
        seen += **count;
        seen >= rank
    });
    bucket.map_or(0, |(bound_us, _)| *bound_us)
}

fn hottest(readings: &[&Reading], kind: &str, name_fields: &[&str]) -> Vec<Hot> {
    let mut merged: BTreeMap<String, Hot> = BTreeMap::new();
    for row in readings.iter().flat_map(|reading| list(&reading.hottest[kind])) {
        let name: Vec<&str> = name_fields.iter().filter_map(|field| row[field].as_str()).collect();
        let hot = merged.entry(name.join("/")).or_default();
        hot.requests_per_second += row["requests_per_second"].as_f64().unwrap_or(0.0);
        hot.bytes_per_second += row["bytes_per_second"].as_f64().unwrap_or(0.0);
    }
    merged.into_iter().map(|(name, hot)| Hot { name, ..hot }).collect()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn reading(start_s: u64, now_s: u64, buckets: &[(u64, u64)]) -> Result<Reading, Failure> {
        let requests: u64 = buckets.iter().map(|(_, count)| count).sum();
        let clients = json!({
            "requests": {"get_object": {"2xx": requests}},
            "latencies": [{"operation": "get_object", "tier": "data", "buckets": buckets}],
        });
        Ok(Reading {
            sample: Sample(json!({"node": {"start_time_seconds": start_s}, "clients": clients})),
            time: Monotonic(now_s * 1_000_000_000),
            hottest: json!({"keys": [{"bucket": "b", "key": "k", "requests_per_second": 2}]}),
        })
    }

    #[test]
    fn a_frame_merges_the_interval_of_all_nodes_that_did_not_restart() {
        let ports = vec![AdminPort::new("http://node", None, None).expect("a URL"); 3];
        let before = [reading(1, 0, &[(9000, 500)]), reading(1, 0, &[]), reading(1, 0, &[])];
        let now = [
            reading(1, 2, &[(10, 90), (9000, 500)]),
            reading(1, 5, &[(80, 10)]),
            reading(2, 2, &[(7000, 999)]),
        ];
        let frame = Frame::between(&ports, &before, &now);
        let [get] = &frame.latencies[..] else { panic!("one row") };
        assert_eq!((frame.per_second.requests, get.requests_per_second), (47.0, 47.0));
        assert_eq!((get.p50_us, get.p90_us, get.p99_us), (10, 10, 80));
        assert_eq!((&*frame.keys[0].name, frame.keys[0].requests_per_second), ("b/k", 6.0));
    }
}
