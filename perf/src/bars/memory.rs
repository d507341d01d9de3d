//! The aims of a node that serves from memory: CPU time, system calls, tail latency, scaling to two
//! shards, idle cost, and the cost of being monitored.

use nilas_base::Clock;

use super::Bars;
use crate::counter::EVENT_SETS;
use crate::error::{Error, Result};
use crate::link::pause_until;
use crate::load::{Operation, Pace, Phases, Stream};
use crate::option::from_flags;
use crate::request::Target;
use crate::round::Observer;
use crate::run::{Metric, NGINX, NILAS, Series};
use crate::server::{NodePlan, Server, start_nginx, start_node};
use crate::statistic::median;
use crate::testbed::{Testbed, shuffled};
use crate::workload::Workload;

/// The node's CPU time a request divided by nginx's, at most.
const WARM_AIMS: [(&str, f64); 5] = [
    ("get-4k-c16", 0.75),
    ("get-4k-c64", 0.65),
    ("get-64k-c16", 1.0),
    ("get-1m-c16", 1.0),
    ("head-c16", 1.0),
];

/// A tail round is so many times `--duration-ms`: five rounds of 12 s are the aim's minute.
const TAIL_DURATIONS: u32 = 12;
/// The scan that causes fills and evictions is four times the node's memory.
const TAIL_MEMORY: &str = "64MiB";
const TAIL_SCAN: &str = "--size 1MiB --objects 256 --distribution scan";
const TAIL_SCAN_RATE: f64 = 20.0;

/// An admin round is so many times `--duration-ms`.
const ADMIN_DURATIONS: u32 = 2;
/// Its warm-up is so many times `--warm-up-ms`, for a flood to reach its steady state.
const ADMIN_WARM_UPS: u32 = 5;
/// What a scraper and an open dashboard ask for.
const ADMIN_PAGES: [&str; 3] = ["/metrics", "/admin/stats", "/admin/top"];
const FLOOD_CONNECTIONS: usize = 8;

impl Bars<'_> {
    fn testbed(&self, cases: &[&str]) -> Result<(Testbed, NodePlan)> {
        let testbed = Testbed::new(cases, self.options.rounds)?;
        let plan = self.node.plan(testbed.root(), 1)?;
        Ok((testbed, plan))
    }

    fn summary(&self, case: &str, server: &str, metric: Metric) -> Option<f64> {
        self.run.find(case, server)?.summary(metric)
    }

    pub(super) fn warm(&mut self) -> Result<()> {
        let (testbed, plan) = self.testbed(&WARM_AIMS.map(|(case, _)| case))?;
        let nginx = || start_nginx(testbed.root(), &plan.cores);
        testbed.interleave(&mut self.run, &[&|| start_node(&plan), &nginx])?;
        for (case, aim) in WARM_AIMS {
            let ratio = self.run.ratio(case, [NILAS, NGINX], Metric::CpuUs);
            self.aim(&format!("warm/{case}/cpu-vs-nginx"), ratio, f64::le, aim);
        }
        Ok(())
    }

    pub(super) fn system_calls(&mut self) -> Result<()> {
        let (testbed, plan) = self.testbed(&["get-4k-c16"])?;
        let node = testbed.preloaded(start_node(&plan)?)?;
        let (mut stream, mut calls) = (testbed.cases[0].stream(&node), Vec::new());
        for _ in testbed.each_round() {
            let counts = node.observer().count(&mut stream, &testbed.phases, EVENT_SETS[0])?;
            calls.extend(counts.get(&Metric::SystemCalls));
        }
        self.aim("syscalls/get-4k-c16/per-request", median(&calls), f64::le, 0.3);
        Ok(())
    }

    pub(super) fn tail(&mut self) -> Result<()> {
        const CASE: &str = "get-64k-half-load";
        let (testbed, plan) = self.testbed(&["get-64k-c16"])?;
        let scan = Workload::new(from_flags(TAIL_SCAN))?;
        scan.write_files(testbed.root())?;
        let node = start_node(&NodePlan { data_bytes: TAIL_MEMORY.to_owned(), ..plan })?;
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
            Stream { allow_errors: true, ..each_second(&node, &ADMIN_PAGES[..1]) },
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
        let latency = self.run.find(CASE, NILAS).map(Series::pooled);
        let ratio = latency.map(|it| it.quantile_us(0.999) / it.quantile_us(0.5));
        self.aim(&format!("tail/{CASE}/p99.9-vs-p50"), ratio, f64::le, 5.0);
        self.state(&format!("tail/{CASE}/requests-per-second"), Some(rate));
        Ok(())
    }

    pub(super) fn shards(&mut self) -> Result<()> {
        let cases = ["spread-4k-c64", "spread-64k-c64"];
        let names @ [two, one] = ["2 shards", "1 shard"];
        let (testbed, _) = self.testbed(&cases)?;
        let start =
            |shards, name| Ok(start_node(&self.node.plan(testbed.root(), shards)?)?.named(name));
        testbed.interleave(&mut self.run, &[&|| start(2, two), &|| start(1, one)])?;
        for case in cases {
            let ratio = self.run.ratio(case, names, Metric::CpuUs);
            self.aim(&format!("shards/{case}/cpu-two-vs-one"), ratio, f64::le, 1.1);
            // A warm request for a key of its own shard makes no call.
            let hops = self.summary(case, two, Metric::ShardCalls);
            self.state(&format!("shards/{case}/hop-share"), hops);
        }
        Ok(())
    }

    pub(super) fn idle(&mut self) -> Result<()> {
        let (testbed, _) = self.testbed(&["get-64k-c16"])?;
        let node = testbed.preloaded(start_node(&self.node.plan(testbed.root(), 2)?)?)?;
        // Load first, so that a shard that goes on spinning afterwards is seen.
        node.observer().round(&[testbed.cases[0].stream(&node)], &testbed.phases)?;
        let (clock, mut shares) = (Clock::system(), Vec::new());
        for _ in testbed.each_round() {
            let (before, began) = (node.processor_time()?, clock.now());
            pause_until(&clock, began.after(testbed.phases.measured));
            let elapsed_ns = clock.now().since(began).as_nanos() as f64;
            shares.push(node.processor_time()?.since_ns(&before) as f64 / elapsed_ns);
        }
        self.aim("idle/share-of-a-core", median(&shares), f64::lt, 0.01);
        Ok(())
    }

    pub(super) fn admin(&mut self) -> Result<()> {
        const CASE: &str = "get-64k-5000rps";
        let (testbed, plan) = self.testbed(&[CASE])?;
        let node = testbed.preloaded(start_node(&plan)?)?;
        let (hits, monitor) = (testbed.cases[0].stream(&node), each_second(&node, &ADMIN_PAGES));
        // A flooded admin port may refuse requests.
        let refusable = Stream { allow_errors: true, ..monitor.clone() };
        let flood =
            Stream { pace: Pace::Saturate, connections: FLOOD_CONNECTIONS, ..refusable.clone() };
        let conditions = [
            ("quiet", vec![hits.clone()]),
            ("monitored", vec![hits.clone(), monitor]),
            ("flooded", vec![hits, refusable, flood]),
        ];
        let mut phases = lengthened(&testbed, ADMIN_DURATIONS);
        phases.warm_up *= ADMIN_WARM_UPS;
        // The harness's own scrape would queue behind the flood, and pause the load meanwhile.
        let observer = Observer { admin: None, ..node.observer() };
        for (name, streams) in testbed.each_round().flat_map(|_| shuffled(&conditions)) {
            self.run.add(CASE, (name, &node.version), observer.round(streams, &phases)?);
        }
        for (name, _) in &conditions[1..] {
            let [p99, cpu] =
                [Metric::P99Us, Metric::CpuUs].map(|it| self.run.ratio(CASE, [name, "quiet"], it));
            self.aim(&format!("admin/{name}/p99-vs-quiet"), p99, f64::le, 1.05);
            let share = cpu.map(|ratio| 1.0 - 1.0 / ratio);
            self.aim(&format!("admin/{name}/cpu-share"), share, f64::lt, 0.02);
            let control = self.summary(CASE, name, Metric::ControlCpuShare);
            self.state(&format!("admin/{name}/control-thread-cpu-share"), control);
            let rate = self.summary(CASE, name, Metric::BackgroundPerSecond);
            self.state(&format!("admin/{name}/admin-requests-per-second"), rate);
        }
        Ok(())
    }
}

fn lengthened(testbed: &Testbed, factor: u32) -> Phases {
    Phases { measured: testbed.phases.measured * factor, ..testbed.phases.clone() }
}

/// Asks the admin port for each of `pages` once a second.
fn each_second(node: &Server, pages: &[&str]) -> Stream {
    let targets: Vec<Target> = pages.iter().copied().map(Target::page).collect();
    let stream = Stream::of_targets(node.admin().expect("a node has an admin port"), &targets);
    Stream { pace: Pace::Constant(pages.len() as f64), connections: pages.len(), ..stream }
}
