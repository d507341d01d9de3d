//! Latencies of one cell, kept exactly enough (three digits) to say median and tail.
//! Never kept one by one: a burst's memory must not grow with its requests.

use std::time::Duration;

use hdrhistogram::Histogram;

/// Longer answers are counted as this long.
const LATENCY_NS_MAX: u64 = 3_600_000_000_000;
/// Requests in a stored histogram, at most; sums of histograms then cannot overflow.
const COUNT_MAX: u64 = 1 << 48;
const DIGITS: u8 = 3;

/// A histogram of latencies.
#[derive(Clone, Debug, serde::Serialize, serde::Deserialize)]
#[serde(try_from = "Buckets", into = "Buckets")]
pub(crate) struct Latencies(Histogram<u64>);

/// A histogram in a record: the occupied buckets, each upper bound as the step from the one before.
#[derive(serde::Serialize, serde::Deserialize)]
struct Buckets {
    step_ns: Vec<u64>,
    count: Vec<u64>,
}

impl From<Latencies> for Buckets {
    fn from(latencies: Latencies) -> Buckets {
        let mut last_ns = 0;
        let step = |(ns, count)| (ns - std::mem::replace(&mut last_ns, ns), count);
        let (step_ns, count) = latencies.buckets().map(step).unzip();
        Buckets { step_ns, count }
    }
}

impl TryFrom<Buckets> for Latencies {
    type Error = &'static str;

    fn try_from(buckets: Buckets) -> Result<Latencies, Self::Error> {
        if buckets.step_ns.len() != buckets.count.len() {
            return Err("a histogram's step_ns and count differ in length");
        }
        if buckets.count.iter().copied().fold(0, u64::saturating_add) > COUNT_MAX {
            return Err("a histogram's counts are out of range");
        }
        let (mut latencies, mut ns) = (Latencies::new(), 0_u64);
        for (step_ns, count) in buckets.step_ns.into_iter().zip(buckets.count) {
            ns = ns.saturating_add(step_ns);
            latencies.0.record_n(ns, count).map_err(|_| "a histogram's latency is out of range")?;
        }
        Ok(latencies)
    }
}

impl<'a> std::iter::Sum<&'a Latencies> for Latencies {
    fn sum<I: Iterator<Item = &'a Latencies>>(all: I) -> Latencies {
        let mut sum = Latencies::new();
        all.for_each(|latencies| sum.add(latencies));
        sum
    }
}

impl Latencies {
    /// No latency yet.
    pub(crate) fn new() -> Latencies {
        let histogram = Histogram::new_with_bounds(1, LATENCY_NS_MAX, DIGITS);
        Latencies(histogram.expect("the bounds are constants in order"))
    }

    /// Counts one.
    pub(crate) fn record(&mut self, latency: Duration) {
        let latency_ns = u64::try_from(latency.as_nanos()).unwrap_or(u64::MAX);
        self.0.saturating_record(latency_ns.max(1));
    }

    /// Counts all of `other`'s.
    pub(crate) fn add(&mut self, other: &Latencies) {
        self.0.add(&other.0).expect("both have the same bounds");
    }

    /// How many were counted.
    pub(crate) fn count(&self) -> u64 {
        self.0.len()
    }

    /// The occupied buckets in ascending order: upper bound in ns, and count.
    pub(crate) fn buckets(&self) -> impl Iterator<Item = (u64, u64)> {
        self.0.iter_recorded().map(|bucket| (bucket.value_iterated_to(), bucket.count_at_value()))
    }

    /// The latency that `share` (0 to 1) of the requests did not exceed, µs.
    pub(crate) fn quantile_us(&self, share: f64) -> f64 {
        self.0.value_at_quantile(share) as f64 / 1000.0
    }
}

impl Default for Latencies {
    fn default() -> Latencies {
        Latencies::new()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn quantiles_are_those_of_all_that_were_counted() {
        let (mut fast, mut slow) = (Latencies::new(), Latencies::new());
        for _ in 0..98 {
            fast.record(Duration::from_micros(100));
        }
        slow.record(Duration::from_micros(900));
        slow.record(Duration::from_micros(900));
        fast.add(&slow);
        assert_eq!(fast.count(), 100);
        assert!((fast.quantile_us(0.5) - 100.0).abs() < 0.2);
        assert!((fast.quantile_us(0.99) - 900.0).abs() < 1.0);
    }

    #[test]
    fn an_absurd_latency_is_kept_at_the_limit() {
        let mut latencies = Latencies::new();
        latencies.record(Duration::from_secs(100_000));
        assert!(latencies.quantile_us(1.0) >= 3_590_000_000.0);
    }

    #[test]
    fn json_keeps_every_bucket() {
        let mut latencies = Latencies::new();
        (0..5000).for_each(|number| latencies.record(Duration::from_nanos(number / 3 * number)));
        latencies.record(Duration::MAX);
        let text = serde_json::to_string(&latencies).unwrap();
        assert_eq!(serde_json::from_str::<Latencies>(&text).unwrap().0, latencies.0);
    }
}
