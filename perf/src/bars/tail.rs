//! The aim for tail latency, and its floors: how much of the tail is the background work's, how much any server
//! has at this rate, and how much the machine adds by itself.

use std::time::Duration;

use nilas_base::{Clock, Monotonic};

use super::Bars;
use super::memory::{each_second, lengthened};
use crate::error::{Doing, Error, Result};
use crate::latency::Latencies;
use crate::load::{Operation, Pace, Stream};
use crate::option::from_flags;
use crate::processor::pin_to;
use crate::run::{Metric, NILAS};
use crate::server::{NodePlan, Server, start_nginx, start_node};
use crate::statistic::median;
use crate::testbed::{Testbed, shuffled};
use crate::workload::Workload;

const CASE: &str = "get-64k-half-load";
/// A tail round is so many times `--duration-ms`: five rounds of 12 s are the aim's minute.
const TAIL_DURATIONS: u32 = 12;
/// The scan that causes fills and evictions is four times the node's memory.
const TAIL_MEMORY: &str = "64MiB";
const TAIL_SCAN: &str = "--size 1MiB --objects 256 --distribution scan";
const TAIL_SCAN_RATE: f64 = 20.0;
/// A round of each floor is so many times `--duration-ms`.
const FLOOR_DURATIONS: u32 = 4;
/// Between the imagined requests that sample the machine's stalls.
const STALL_INTERVAL: Duration = Duration::from_micros(10);

impl Bars<'_> {
    pub(super) fn tail(&mut self) -> Result<()> {
        let (testbed, plan) = self.testbed(&["get-64k-c16"])?;
        let scan = Workload::new(from_flags(TAIL_SCAN))?;
        scan.write_files(testbed.root())?;
        // Else the kernel writes them back in the middle of the measurement.
        let root = std::fs::File::open(testbed.root()).doing("opening the origin's folder")?;
        rustix::fs::syncfs(root).doing("flushing the origin's files")?;
        let node = start_node(&NodePlan { data_bytes: TAIL_MEMORY.to_owned(), ..plan.clone() })?;
        let (to, requester) = (node.destination(), node.requester());
        scan.for_each_object(&to, &requester, Operation::Get)?;
        let node = testbed.preloaded(node)?;
        let (hits, mut rates) = (testbed.cases[0].stream(&node), Vec::new());
        for _ in 0..testbed.rounds {
            let (figures, _) =
                node.observer().round(std::slice::from_ref(&hits), &testbed.phases)?;
            rates.push(figures[&Metric::RequestsPerSecond]);
        }
        let rate = median(&rates).expect("there is a round") / 2.0;
        let mut streams = [
            Stream { pace: Pace::Constant(rate), ..hits },
            Stream { pace: Pace::Constant(TAIL_SCAN_RATE), ..scan.stream(&to, &requester) },
            // The admin port closes a connection after a minute.
            Stream { allow_errors: true, ..each_second(&node, &["/metrics"]) },
        ];
        let phases = lengthened(&testbed, TAIL_DURATIONS);
        // From the middle: a scan-resistant policy has kept the first objects.
        streams[1].first = scan.options.objects / 2;
        for round in node.observer().rounds(&streams, &phases, testbed.rounds)? {
            self.run.add(CASE, (NILAS, &node.version), round);
        }
        for metric in [Metric::OriginRequests, Metric::Evictions] {
            if self.summary(CASE, NILAS, metric) <= Some(0.0) {
                return Err(Error::Failed(format!("the scan caused no {}", metric.label())));
            }
        }
        self.aim_with_spare_cores(
            &format!("tail/{CASE}/p99.9-vs-p50"),
            self.tail_ratio(NILAS),
            5.0,
        );
        self.state(&format!("tail/{CASE}/requests-per-second"), Some(rate));
        self.tail_floors(&testbed, node.named("nilas-alone"), &plan.cores, rate)
    }

    /// The same rate with nothing going on, from the node and from nginx; and the machine's own stalls.
    fn tail_floors(
        &mut self,
        testbed: &Testbed,
        node: Server,
        cores: &[usize],
        rate: f64,
    ) -> Result<()> {
        let servers = [node, testbed.preloaded(start_nginx(testbed.root(), cores)?)?];
        let (phases, mut stalls) = (lengthened(testbed, FLOOR_DURATIONS), Latencies::new());
        pin_to(cores)?;
        for _ in testbed.each_round() {
            for server in shuffled(&servers) {
                let hits = Stream { pace: Pace::Constant(rate), ..testbed.cases[0].stream(server) };
                let round = server.observer().round(&[hits], &phases)?;
                self.run.add(CASE, (server.name, &server.version), round);
            }
            let clock = Clock::system();
            record_stalls(|| clock.now(), phases.measured, &mut stalls);
        }
        for Server { name, .. } in &servers {
            self.state(&format!("tail/{CASE}/{name}-p99.9-vs-p50"), self.tail_ratio(name));
        }
        self.state("tail/machine-stalls/p99.9-us", Some(stalls.quantile_us(0.999)));
        Ok(())
    }

    fn tail_ratio(&self, server: &str) -> Option<f64> {
        let latency = self.run.find(CASE, server)?.pooled();
        Some(latency.quantile_us(0.999) / latency.quantile_us(0.5))
    }
}

/// Records the latencies of a perfect server, which never sleeps and answers in no time (the method of jHiccup).
fn record_stalls(mut now: impl FnMut() -> Monotonic, duration: Duration, stalls: &mut Latencies) {
    let mut due = now();
    let end = due.after(duration);
    while due < end {
        let now = now();
        while due <= now {
            stalls.record(now.since(due));
            due = due.after(STALL_INTERVAL);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_stall_delays_everything_that_was_due_within_it() {
        let mut readings = (0..).filter(|us| !(5_000..8_000).contains(us));
        let mut stalls = Latencies::new();
        let now = || Monotonic(readings.next().unwrap() * 1000);
        record_stalls(now, Duration::from_secs(1), &mut stalls);
        assert!(stalls.quantile_us(0.99) < 1.0);
        assert!((1980.0..2020.0).contains(&stalls.quantile_us(0.999)));
    }
}
