//! `write-back`: the targets of write-back as ratios within one run, on real nodes with synced
//! stores in front of SeaweedFS. `put`, `warm`, `append`, `iceberg`, `dirty` and `encode` hold the
//! measurements. `members` starts the nodes, `origin` starts SeaweedFS, and `proxy` slows it down.

mod append;
mod batch;
mod dirty;
mod encode;
mod iceberg;
mod members;
mod origin;
mod proxy;
mod put;
mod warm;

use std::path::PathBuf;

use clap::ValueEnum;

use crate::error::Result;
use crate::option::within;
use crate::run::{Metric, Ratio, Run};
use crate::statistic::median;
use crate::testbed::{NodeOptions, ROUNDS_MAX, progress, shuffled};
use members::{Members, Shape};
use origin::Origin;

const QUICK_ROUNDS: usize = 2;

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum, serde::Serialize)]
#[serde(rename_all = "lowercase")]
enum Group {
    Encode,
    Warm,
    Small,
    Large,
    Append,
    Iceberg,
    Dirty,
}

/// Options of `write-back`.
#[derive(Clone, Debug, clap::Args, serde::Serialize)]
pub struct WriteBackOptions {
    /// Measure only these groups.
    #[arg(long, value_delimiter = ',', value_name = "GROUP")]
    only: Vec<Group>,
    /// A short run: 2 rounds, with a quarter of the requests and rows.
    #[arg(long, conflicts_with = "rounds")]
    quick: bool,
    /// Rounds of each case on each side; the groups iceberg and dirty run half as many, rounded up.
    #[arg(long, default_value_t = 5, value_parser = within(1, ROUNDS_MAX))]
    rounds: usize,
    /// A folder on the disk that holds the stores; the temporary folder by default.
    #[arg(long)]
    #[serde(skip)]
    folder: Option<PathBuf>,
    #[command(flatten)]
    node: NodeOptions,
}

impl WriteBackOptions {
    /// `count`, or its share in a quick run.
    fn scaled(&self, count: u64) -> u64 {
        if self.quick { count / 4 } else { count }
    }

    /// Rounds of the cases in which one takes many seconds.
    fn long_rounds(&self) -> usize {
        self.rounds.div_ceil(2)
    }
}

/// Which prefix a request goes to. Both sides use the same nodes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Side {
    WriteBack,
    /// No policy covers it.
    Relayed,
}

impl Side {
    /// Its name in records.
    fn name(self) -> &'static str {
        match self {
            Side::WriteBack => "write-back",
            Side::Relayed => "relayed",
        }
    }

    /// The first segment of its keys, and the namespace of its tables.
    fn folder(self) -> &'static str {
        match self {
            Side::WriteBack => "written_back",
            Side::Relayed => "relayed",
        }
    }

    fn in_turn() -> Vec<Side> {
        shuffled([Side::WriteBack, Side::Relayed])
    }
}

/// What a group works with.
struct Bench<'a> {
    options: &'a WriteBackOptions,
    origin: &'a mut Origin,
    members: &'a mut Members,
    run: &'a mut Run,
}

/// The processes of a run, each started by the first group that needs it.
#[derive(Default)]
struct Processes {
    members: Option<Members>,
    origin: Option<Origin>,
}

/// Measures the chosen groups. One that fails leaves a ratio without a value, and the rest go on.
pub(crate) fn measure(options: &WriteBackOptions) -> Result<Run> {
    let mut options = options.clone();
    options.node.server_binary = Some(options.node.binary()?);
    if options.quick {
        options.rounds = QUICK_ROUNDS;
    }
    // Fails at once if the folder is unsuitable.
    members::store_folder(&options)?;
    let (mut run, mut processes) = (Run::begin("write-back", &options), Processes::default());
    let is_chosen = |group: &&Group| options.only.is_empty() || options.only.contains(group);
    for group in Group::value_variants().iter().filter(is_chosen) {
        let name = format!("{group:?}").to_lowercase();
        progress(&format!("group {name}"));
        if let Err(error) = processes.measure(*group, &options, &mut run) {
            progress(&format!("group {name} failed: {error}"));
            run.ratios.push(Ratio { name, value: None, aim: None, met: false });
            // Its backlog would slow the next group down.
            processes = Processes::default();
        }
    }
    Ok(run)
}

impl Processes {
    fn measure(&mut self, group: Group, options: &WriteBackOptions, run: &mut Run) -> Result<()> {
        match group {
            Group::Encode => encode::measure(options, run),
            Group::Warm => self.bench(Shape::THREE, options, run)?.warm_gets(),
            Group::Small => self.bench(Shape::THREE, options, run)?.small_puts(),
            Group::Large => self.bench(Shape::THREE, options, run)?.large_puts(),
            Group::Append => self.bench(Shape::THREE, options, run)?.appends(),
            Group::Iceberg => self.bench(Shape::THREE, options, run)?.iceberg(),
            Group::Dirty => self.bench(Shape::SIX, options, run)?.dirty_objects(),
        }
    }

    /// Keeps the running nodes if they have this shape, and replaces them otherwise.
    fn bench<'a>(
        &'a mut self,
        shape: Shape,
        options: &'a WriteBackOptions,
        run: &'a mut Run,
    ) -> Result<Bench<'a>> {
        let origin = self.origin.take().map_or_else(Origin::start, Ok)?;
        let origin = self.origin.insert(origin);
        let running = self.members.take().filter(|members| members.shape == shape);
        let members = running.map_or_else(|| Members::start(shape, origin, options), Ok)?;
        Ok(Bench { options, origin, members: self.members.insert(members), run })
    }
}

impl Bench<'_> {
    /// States the median of a metric on each of two sides as a figure, and returns their ratio.
    fn compare(&mut self, case: &str, sides: [&str; 2], metric: Metric) -> Option<f64> {
        let unit = match metric {
            Metric::CpuUs => "cpu-us",
            Metric::P50Us => "p50-us",
            Metric::MegabytesPerSecond => "MBps",
            Metric::RequestsPerSecond => "per-second",
            _ => unreachable!("no target is about {metric:?}"),
        };
        for side in sides {
            let value = median(&self.run.values(case, side, metric));
            self.run.add_figure(&format!("{case}/{side}-{unit}"), value);
        }
        self.run.ratio(case, sides, metric)
    }
}
