//! `cluster`: the cost of being a cluster, as ratios of three `nilas-server` processes to a single
//! one in the same run. `read` and `write` hold the measurements, `sides` starts the nodes, and
//! TPC-H is `lakehouse.wave.cluster` in tools/end_to_end.

mod read;
mod sides;
mod write;

pub(crate) use sides::{cluster_section, wait_until_formed, write_secret};

use clap::ValueEnum;

use crate::error::{Error, Result};
use crate::load::Phases;
use crate::option::within;
use crate::processor::usable_cores;
use crate::run::{Metric, Ratio, Run};
use crate::statistic::{median, paired_ratio};
use crate::testbed::{NodeOptions, Rounds, progress};

/// The server names in records.
const CLUSTER: &str = "cluster";
const SINGLE: &str = "single";
/// What `--quick` stands for.
const QUICK_ROUNDS: Rounds = Rounds { rounds: 3, duration_ms: 500, warm_up_ms: 100 };
const QUICK_SCALE: f64 = 0.1;

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum, serde::Serialize)]
#[serde(rename_all = "lowercase")]
enum Group {
    Local,
    Peer,
    Cold,
    Put,
    Invalidation,
    Tpch,
}

/// Options of `cluster`.
#[derive(Clone, Debug, clap::Args, serde::Serialize)]
pub struct ClusterOptions {
    /// Measure only these groups.
    #[arg(long, value_delimiter = ',', value_name = "GROUP")]
    only: Vec<Group>,
    /// A short run: 3 rounds of 500 ms, and TPC-H at scale factor 0.1.
    #[arg(long, conflicts_with_all = ["rounds", "duration_ms", "warm_up_ms", "scale"])]
    quick: bool,
    /// TPC-H's scale factor.
    #[arg(long, default_value_t = 1.0, value_parser = within(0.01, 100.0))]
    scale: f64,
    #[command(flatten)]
    rounds: Rounds,
    #[command(flatten)]
    node: NodeOptions,
}

/// A run in progress.
struct Suite {
    /// With the binary built.
    options: ClusterOptions,
    /// One load thread on the last core.
    phases: Phases,
    run: Run,
}

/// Measures the chosen groups. One that fails leaves a ratio without a value, and the rest go on.
pub(crate) fn measure(options: &ClusterOptions) -> Result<Run> {
    let mut options = options.clone();
    options.node.server_binary = Some(options.node.binary()?);
    if options.quick {
        (options.rounds, options.scale) = (QUICK_ROUNDS, QUICK_SCALE);
    }
    let phases = options.rounds.phases(usable_cores()?.pop().into_iter().collect());
    let mut suite = Suite { run: Run::begin(CLUSTER, &options), phases, options: options.clone() };
    let is_chosen = |group: &&Group| options.only.is_empty() || options.only.contains(group);
    for group in Group::value_variants().iter().filter(is_chosen) {
        let name = format!("{group:?}").to_lowercase();
        progress(&format!("group {name}"));
        let outcome = match group {
            Group::Local => suite.local_hits(),
            Group::Peer => suite.peer_hits(),
            Group::Cold => suite.cold_gets(),
            Group::Put => suite.puts(),
            Group::Invalidation => suite.invalidations(),
            Group::Tpch => suite.tpch(),
        };
        if let Err(error) = outcome {
            progress(&format!("group {name} failed: {error}"));
            suite.run.ratios.push(Ratio { name, value: None, aim: None, met: false });
        }
    }
    Ok(suite.run)
}

impl Suite {
    /// Adds the cluster's metric divided by the single node's as a ratio, and both values as figures.
    fn compare(&mut self, case: &str, metric: Metric, holds: fn(&f64, &f64) -> bool, aim: f64) {
        let (what, unit) = match metric {
            Metric::CpuUs => ("cpu", "cpu-us"),
            Metric::P50Us => ("p50", "p50-us"),
            Metric::MegabytesPerSecond => ("throughput", "MBps"),
            _ => unreachable!("no target is about {metric:?}"),
        };
        let ratio = self.run.ratio(case, [CLUSTER, SINGLE], metric);
        self.run.add_ratio(&format!("{case}/{what}-vs-single"), ratio, holds, aim);
        for side in [CLUSTER, SINGLE] {
            let value = median(&self.run.values(case, side, metric));
            self.run.add_figure(&format!("{case}/{side}-{unit}"), value);
        }
    }

    fn tpch(&mut self) -> Result<()> {
        /// One value for each round.
        #[derive(serde::Deserialize)]
        struct Passes {
            cluster_seconds: Vec<f64>,
            single_seconds: Vec<f64>,
            peer_share: Vec<f64>,
        }
        let ClusterOptions { scale, rounds, node, .. } = &self.options;
        let flags = [
            format!("--scale={scale}"),
            // A round is long, and already alternates the sides at each of its 22 queries.
            format!("--rounds={}", rounds.rounds.div_ceil(2)),
            format!("--ring={}", node.ring),
        ];
        let line = crate::wave::on_cluster(&node.binary()?, &flags)?;
        let unreadable = |error| Error::Failed(format!("TPC-H printed no times: {error}"));
        let passes: Passes = serde_json::from_slice(&line).map_err(unreadable)?;
        let ratio = paired_ratio(&passes.cluster_seconds, &passes.single_seconds);
        self.run.add_ratio("tpch/warm/time-vs-single", ratio, f64::le, 1.15);
        self.run.add_figure("tpch/warm/cluster-seconds", median(&passes.cluster_seconds));
        self.run.add_figure("tpch/warm/single-seconds", median(&passes.single_seconds));
        self.run.add_figure("tpch/warm/peer-share", median(&passes.peer_share));
        Ok(())
    }
}
