//! The aims of a node that serves from memory: CPU time, system calls, scaling to two
//! shards, idle cost, and the cost of being monitored.

use nilas_base::Clock;

use super::Bars;
use crate::counter::EVENT_SETS;
use crate::error::Result;
use crate::link::pause_until;
use crate::load::{Pace, Phases, Stream};
use crate::request::Target;
use crate::round::Observer;
use crate::run::{Metric, NGINX, NILAS};
use crate::server::{NodePlan, Server, owner_header, start_nginx, start_node, start_tls_node};
use crate::statistic::median;
use crate::testbed::{Testbed, shuffled};

/// For each case, a figure of the node and its highest ratio to nginx's.
const WARM_AIMS: [(&str, &str, Metric, f64); 3] = [
    ("get-4k-c64", "cpu", Metric::CpuUs, 0.65),
    ("head-c16", "cpu", Metric::CpuUs, 0.8),
    ("get-1m-c1", "p99", Metric::P99Us, 1.0),
];

/// An admin round is so many times `--duration-ms`.
const ADMIN_DURATIONS: u32 = 2;
/// Its warm-up is so many times `--warm-up-ms`, for a flood to reach its steady state.
const ADMIN_WARM_UPS: u32 = 5;
/// What a scraper and an open dashboard ask for.
const ADMIN_PAGES: [&str; 3] = ["/metrics", "/admin/stats", "/admin/top"];
const FLOOD_CONNECTIONS: usize = 8;

type Start = fn(&NodePlan) -> Result<Server>;

impl Bars<'_> {
    pub(super) fn testbed(&self, cases: &[&str]) -> Result<(Testbed, NodePlan)> {
        let testbed = Testbed::new(cases, self.options.rounds)?;
        let plan = self.node.plan(testbed.root(), 1)?;
        Ok((testbed, plan))
    }

    pub(super) fn summary(&self, case: &str, server: &str, metric: Metric) -> Option<f64> {
        self.run.find(case, server)?.summary(metric)
    }

    pub(super) fn warm(&mut self) -> Result<()> {
        let (testbed, plan) = self.testbed(&WARM_AIMS.map(|(case, ..)| case))?;
        let nginx = || start_nginx(testbed.root(), &plan.cores);
        testbed.interleave(&mut self.run, &[&|| start_node(&plan), &nginx])?;
        for (case, figure, metric, aim) in WARM_AIMS {
            let ratio = self.run.ratio(case, [NILAS, NGINX], metric);
            self.aim(&format!("warm/{case}/{figure}-vs-nginx"), ratio, f64::le, aim);
        }
        Ok(())
    }

    pub(super) fn system_calls(&mut self) -> Result<()> {
        let plain: Start = start_node;
        let tls: Start = |plan| start_tls_node(plan, NILAS);
        let copying: Start = |plan| {
            let flags = vec!["--server.zero_copy=false".to_owned()];
            start_node(&NodePlan { flags, ..plan.clone() })
        };
        for (case, variant, start) in [
            ("get-4k-c16", "", plain),
            ("get-64k-c16", "", plain),
            ("head-c16", "", plain),
            ("get-4k-c16", "-tls", tls),
        ] {
            let calls = self.count_system_calls(case, start)?;
            self.aim(&format!("syscalls/{case}{variant}/per-request"), calls, f64::le, 0.3);
        }
        // A response of several sends, with and without splicing.
        for (variant, start) in [("", plain), ("-copied", copying)] {
            let calls = self.count_system_calls("get-1m-c16", start)?;
            self.state(&format!("syscalls/get-1m-c16{variant}/per-request"), calls);
        }
        Ok(())
    }

    fn count_system_calls(&self, case: &str, start: Start) -> Result<Option<f64>> {
        let (testbed, plan) = self.testbed(&[case])?;
        let node = testbed.preloaded(start(&plan)?)?;
        let (mut stream, mut calls) = (testbed.cases[0].stream(&node), Vec::new());
        for _ in testbed.each_round() {
            let counts = node.observer().count(&mut stream, &testbed.phases, EVENT_SETS[0])?;
            calls.extend(counts.get(&Metric::SystemCalls));
        }
        Ok(median(&calls))
    }

    pub(super) fn shards(&mut self) -> Result<()> {
        let cases = ["spread-4k-c64", "spread-64k-c64"];
        let names @ [two, one] = ["2 shards", "1 shard"];
        let (testbed, _) = self.testbed(&cases)?;
        let start =
            |shards, name| Ok(start_node(&self.node.plan(testbed.root(), shards)?)?.named(name));
        // Its workers never talk to each other, so its ratio is what the second core costs any server.
        let workers @ [both, single] = ["nginx, 2 workers", "nginx, 1 worker"];
        let nginx = |count, name| {
            let cores = self.node.plan(testbed.root(), count)?.cores;
            Ok(start_nginx(testbed.root(), &cores)?.named(name))
        };
        testbed.interleave(
            &mut self.run,
            &[&|| start(2, two), &|| start(1, one), &|| nginx(2, both), &|| nginx(1, single)],
        )?;
        for case in cases {
            let ratio = self.run.ratio(case, names, Metric::CpuUs);
            self.aim_with_spare_cores(&format!("shards/{case}/cpu-two-vs-one"), ratio, 1.1);
            let floor = self.run.ratio(case, workers, Metric::CpuUs);
            self.state(&format!("shards/{case}/nginx-cpu-two-vs-one"), floor);
            // A warm request for a key of its own shard makes no call.
            let hops = self.summary(case, two, Metric::ShardCalls);
            self.state(&format!("shards/{case}/hop-share"), hops);
        }
        Ok(())
    }

    /// The objects belong to the last of several rules, which has both limits.
    pub(super) fn shares(&mut self) -> Result<()> {
        let cases = ["get-4k-c64", "get-1m-c16"];
        let names @ [with, without] = ["with shares", "without shares"];
        let (testbed, plan) = self.testbed(&cases)?;
        let mut shared = plan.clone();
        for (number, objects) in ["a/**", "b/**.parquet", "c/*/data/**", "**"].iter().enumerate() {
            let keys = [
                format!("name=share-{number}"),
                format!("objects={objects}"),
                "guaranteed_percent=20".to_owned(),
                "max_percent=99".to_owned(),
            ];
            shared.flags.extend(keys.map(|key| format!("--share.{number}.{key}")));
        }
        let start = |plan: &NodePlan, name| Ok(start_node(plan)?.named(name));
        testbed
            .interleave(&mut self.run, &[&|| start(&shared, with), &|| start(&plan, without)])?;
        for case in cases {
            let ratio = self.run.ratio(case, names, Metric::CpuUs);
            self.aim(&format!("shares/{case}/cpu-vs-without"), ratio, f64::le, 1.03);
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
            self.aim_with_spare_cores(&format!("admin/{name}/p99-vs-quiet"), p99, 1.05);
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

pub(super) fn lengthened(testbed: &Testbed, factor: u32) -> Phases {
    Phases { measured: testbed.phases.measured * factor, ..testbed.phases.clone() }
}

/// Asks the admin port for each of `pages` once a second.
pub(super) fn each_second(node: &Server, pages: &[&str]) -> Stream {
    let admin = node.admin().expect("a node has an admin port");
    let proof = owner_header(admin);
    let targets: Vec<Target> =
        pages.iter().map(|it| Target::page(it).with_headers(&proof)).collect();
    let stream = Stream::of_targets(admin, &targets);
    Stream { pace: Pace::Constant(pages.len() as f64), connections: pages.len(), ..stream }
}
