//! The hottest keys and tables of the last seconds. A shard takes about the same number of samples a second at any
//! request rate (`Stride`), each weighted by the requests that it stands for; `Window` sums them on demand.

use std::cell::Cell;
use std::collections::{BTreeMap, VecDeque};

use nilas_base::{Rng, UnixMillis};
use nilas_iceberg::mapper::Mapper;
use serde_json::{Value, json};

use super::record::Record;

/// The period over which rates are averaged.
const WINDOW_MS: u64 = 10_000;
/// Samples of all shards in the window; with more it gets shorter.
const SAMPLES_MAX: usize = 8192;

/// Picks requests at random distances, so that a periodic workload cannot hide a key.
pub(crate) struct Stride {
    samples_per_second: u64,
    /// Requests and samples in this second.
    requests: Cell<u64>,
    samples: Cell<u64>,
    /// The mean distance.
    mean: Cell<u64>,
    next: Cell<u64>,
}

impl Stride {
    pub(crate) fn new(samples_per_second: u64) -> Stride {
        let next = Cell::new(if samples_per_second == 0 { u64::MAX } else { 1 });
        Stride { samples_per_second, requests: 0.into(), samples: 0.into(), mean: 1.into(), next }
    }

    /// Counts a request; true if it is picked.
    #[inline]
    pub(crate) fn count(&self) -> bool {
        self.requests.set(self.requests.get() + 1);
        self.requests.get() >= self.next.get()
    }

    /// The weight of the request just counted, if it is picked. In a burst the distance doubles again and again.
    pub(crate) fn take(&self, rng: &mut Rng) -> Option<f64> {
        if self.requests.get() < self.next.get() {
            return None;
        }
        let weight = self.mean.get();
        self.samples.set(self.samples.get() + 1);
        if self.samples.get().is_multiple_of(self.samples_per_second) {
            self.mean.set(weight * 2);
        }
        self.pick_next(rng);
        Some(weight as f64)
    }

    /// Starts a new second, and assumes that it has the request rate of the last.
    pub(crate) fn restart(&self, rng: &mut Rng) {
        if let Some(mean) = self.requests.take().checked_div(self.samples_per_second) {
            self.mean.set(mean + 1);
            self.samples.set(0);
            self.pick_next(rng);
        }
    }

    fn pick_next(&self, rng: &mut Rng) {
        self.next.set(self.requests.get() + 1 + rng.below(2 * self.mean.get() - 1));
    }
}

/// Recent samples.
#[derive(Default)]
pub(crate) struct Window {
    samples: VecDeque<Sample>,
    /// The newest sample that was dropped for room; the window cannot begin before it.
    dropped_ms: u64,
}

struct Sample {
    at_ms: u64,
    bucket: Box<str>,
    key: Box<str>,
    load: Load,
}

#[derive(Clone, Copy, Default)]
struct Load {
    requests: f64,
    bytes: f64,
}

impl Load {
    fn add(&mut self, other: Load) {
        self.requests += other.requests;
        self.bytes += other.bytes;
    }
}

impl Window {
    pub(crate) fn add(&mut self, record: &Record) {
        if record.key.is_empty() {
            return;
        }
        let at_ms = record.ended.0;
        while self.samples.pop_front_if(|it| it.at_ms.abs_diff(at_ms) > WINDOW_MS).is_some() {}
        if self.samples.len() == SAMPLES_MAX {
            let dropped_ms = self.samples.pop_front().map_or(0, |it| it.at_ms);
            self.dropped_ms = self.dropped_ms.max(dropped_ms);
        }
        let requests = record.weight;
        let load = Load { requests, bytes: requests * record.sent_bytes as f64 };
        let (bucket, key) = (record.bucket.as_str().into(), record.key.as_str().into());
        self.samples.push_back(Sample { at_ms, bucket, key, load });
    }

    /// The `rows_max` keys and tables with the most requests.
    pub(crate) fn report(&self, index: &Mapper, rows_max: usize, now: UnixMillis) -> Value {
        let start_ms = now.0.saturating_sub(WINDOW_MS).max(self.dropped_ms);
        let seconds = now.0.saturating_sub(start_ms).max(1) as f64 / 1000.0;
        let mut keys: BTreeMap<(&str, &str), Load> = BTreeMap::new();
        for sample in self.samples.iter().filter(|it| it.at_ms > start_ms) {
            keys.entry((&sample.bucket, &sample.key)).or_default().add(sample.load);
        }
        let mut tables: BTreeMap<&str, Load> = BTreeMap::new();
        for ((bucket, key), load) in &keys {
            let file = index.file(bucket.as_bytes(), key.as_bytes());
            if let Some((table, _)) = file.and_then(|file| index.table(file.table)) {
                tables.entry(table).or_default().add(*load);
            }
        }
        let row = |mut row: Value, load: Load| {
            row["requests_per_second"] = json!(load.requests / seconds);
            row["bytes_per_second"] = json!(load.bytes / seconds);
            row
        };
        let keys = hottest(keys, rows_max)
            .map(|((bucket, key), load)| row(json!({"bucket": bucket, "key": key}), load));
        let tables =
            hottest(tables, rows_max).map(|(name, load)| row(json!({"table": name}), load));
        json!({"keys": keys.collect::<Value>(), "tables": tables.collect::<Value>()})
    }
}

fn hottest<K>(loads: BTreeMap<K, Load>, rows_max: usize) -> impl Iterator<Item = (K, Load)> {
    let mut rows = Vec::from_iter(loads);
    rows.sort_by(|a, b| b.1.requests.total_cmp(&a.1.requests));
    rows.into_iter().take(rows_max)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn few_samples_estimate_any_rate_and_see_both_of_two_alternating_keys() {
        for rate in [10, 1000, 128_000] {
            let (stride, mut rng) = (Stride::new(64), Rng::from_seed(1));
            let (mut samples, mut weights) = (0, [0.0; 2]);
            for _second in 0..10 {
                for request in (0..rate).filter(|_| stride.count()) {
                    weights[request % 2] += stride.take(&mut rng).expect("it was picked");
                    samples += 1;
                }
                stride.restart(&mut rng);
            }
            assert!(samples < 1400, "{samples} at {rate}");
            let is_close = |weight: &f64| (weight / (5 * rate) as f64 - 1.0).abs() < 0.15;
            assert!(weights.iter().all(is_close), "{weights:?} at {rate}");
        }
    }
}
