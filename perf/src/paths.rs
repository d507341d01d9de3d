//! `paths`: what zero-copy sends, registered buffers and polled reads gain on an operator's own
//! hardware. Each case runs on a node with all paths on, and on one with each of its paths off.
//!
//! `nodes` starts those nodes on the drive that `disk` guards. `generator` runs the load in another
//! process, which may be on another machine. `usage` reads from the node's metrics which paths were
//! taken, and `summary` prints the result.

mod disk;
mod generator;
mod nodes;
mod summary;
mod usage;

use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

use clap::ValueEnum;
use nilas_base::{Clock, KIB, MIB};

use crate::command::{keep_run, say};
use crate::compare::{compare_runs, read_run};
use crate::data_path::DISK_SHARE_MIN;
use crate::error::{Error, Result};
use crate::keep::Keep;
use crate::link::pause_until;
use crate::option::within;
use crate::processor::machine_busy_ns;
use crate::run::{Metric, Run};
use crate::server::{MetricsPage, ORIGIN_REQUESTS, Server};
use crate::testbed::{NodeOptions, Rounds, progress, shuffled};

use disk::Disk;
pub use generator::generate_load;
use generator::{Generated, Job};
use nodes::Nodes;
use summary::Summary;
use usage::{IoPath, Usage};

/// A node publishes the counters of its paths about once a second.
const COUNTERS_AGE_MAX: Duration = Duration::from_millis(1500);

/// Options of `paths`.
#[derive(Clone, Debug, clap::Args, serde::Serialize)]
// With fewer rounds, no difference to a saved run can be significant.
#[command(mut_arg("rounds", |it| it.default_value("8")))]
#[command(mut_arg("duration_ms", |it| it.default_value("2000")))]
#[command(mut_arg("warm_up_ms", |it| it.default_value("300")))]
pub struct PathsOptions {
    /// A folder on the drive to measure, in which a temporary folder is made; or a block device.
    #[arg(long, value_name = "PATH")]
    #[serde(skip)]
    disk: PathBuf,
    /// Destroy all data on the block device that --disk names.
    #[arg(long)]
    #[serde(skip)]
    overwrite: bool,
    /// The loads to run.
    #[arg(long, value_delimiter = ',', default_value = "memory-1m,disk-4k,disk-1m")]
    cases: Vec<Case>,
    /// Compare with this saved record, and fail on a regression.
    #[arg(long, value_name = "RECORD")]
    #[serde(skip)]
    compare: Option<PathBuf>,
    /// A shell command that starts nilas-perf where the load is to come from, such as
    /// 'ssh HOST /usr/local/bin/nilas-perf'. By default the load runs on this machine.
    #[arg(long, value_name = "COMMAND", requires = "listen")]
    #[serde(skip)]
    load_via: Option<String>,
    /// The node's address, which the load must be able to reach. Port 0 is any free port.
    #[arg(long, value_name = "IP:PORT", default_value = "127.0.0.1:0")]
    #[serde(skip)]
    listen: SocketAddr,
    /// The node's shards, on the first usable cores.
    #[arg(long, default_value_t = 1, value_parser = within(1_usize, 256))]
    shards: usize,
    /// MiB of objects for each shard. They are also written to the temporary folder.
    #[arg(long, default_value_t = 512, value_parser = within(512_u64, 1 << 20))]
    mebibytes: u64,
    /// Connections for each shard; 16 for large ranges and 64 for small ones by default.
    #[arg(long, value_parser = within(1_usize, 1024))]
    connections: Option<usize>,
    /// Load threads, on the last usable cores of the load's machine.
    #[arg(long, default_value_t = 1, value_parser = within(1_usize, 1024))]
    threads: usize,
    #[command(flatten)]
    rounds: Rounds,
    #[command(flatten)]
    node: NodeOptions,
}

/// Random, unaligned ranges of one size from one tier.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum, serde::Serialize)]
#[serde(into = "&'static str")]
enum Case {
    #[value(name = "memory-1m")]
    MemoryLarge,
    #[value(name = "disk-4k")]
    DiskSmall,
    #[value(name = "disk-1m")]
    DiskLarge,
    #[value(name = "tls-1m")]
    TlsLarge,
}

impl From<Case> for &'static str {
    fn from(case: Case) -> &'static str {
        case.name()
    }
}

impl Case {
    fn name(self) -> &'static str {
        match self {
            Case::MemoryLarge => "memory-1m",
            Case::DiskSmall => "disk-4k",
            Case::DiskLarge => "disk-1m",
            Case::TlsLarge => "tls-1m",
        }
    }

    fn range_bytes(self) -> u64 {
        if self == Case::DiskSmall { 4 * KIB } else { MIB }
    }

    fn is_from_disk(self) -> bool {
        matches!(self, Case::DiskSmall | Case::DiskLarge)
    }

    /// The paths that its requests can take.
    fn paths(self) -> &'static [IoPath] {
        match self {
            Case::MemoryLarge => &[IoPath::SendZc, IoPath::Splice],
            Case::DiskSmall => &[IoPath::RegisteredRead, IoPath::PolledRead],
            Case::DiskLarge => &[IoPath::SendZc, IoPath::PolledRead],
            Case::TlsLarge => &[IoPath::SendZc],
        }
    }

    /// All paths on, and then each setting off that one of its paths needs.
    fn sides(self) -> Vec<Side> {
        let settings = self.paths().iter().map(|path| Some(path.setting()));
        let mut sides: Vec<Side> =
            [None].into_iter().chain(settings).map(|off| Side { case: self, off }).collect();
        sides.dedup();
        sides
    }
}

/// A case on a node with at most one setting turned off.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Side {
    case: Case,
    off: Option<&'static str>,
}

impl Side {
    /// The server's name in the record.
    fn name(self) -> String {
        self.off.map_or_else(|| "all on".to_owned(), |setting| format!("{setting}=false"))
    }
}

/// What a round found besides the figures of its series.
struct Observed {
    usage: Usage,
    /// CPU time of all cores. Unlike the node's own, it includes interrupts on other cores.
    machine_ns_per_byte: f64,
}

/// Measures, prints the result, saves the record, and compares it with a saved one.
pub fn run(options: &PathsOptions, keep: &Keep) -> Result<()> {
    let saved = options.compare.as_deref().map(read_run).transpose()?;
    if options.listen.ip().is_unspecified() {
        return Err(Error::Failed("--listen needs an address that the load can connect to".into()));
    }
    let nodes = Nodes::prepare(options, Disk::choose(&options.disk, options.overwrite)?)?;
    let mut run = Run::begin("paths", options);
    run.settings["is_loopback"] = options.listen.ip().is_loopback().into();
    let cases = Case::value_variants().iter().filter(|case| options.cases.contains(case));
    let cases: Vec<Case> = cases.copied().collect();
    let mut summary = Summary::new(cases.iter().flat_map(|case| case.sides()));
    for round in 1..=options.rounds.rounds {
        for side in cases.iter().flat_map(|case| shuffled(case.sides())) {
            progress(&format!("round {round}: {}, {}", side.case.name(), side.name()));
            // A raw device takes one node at a time, so each round of each side has a new node.
            let node = nodes.start(side)?;
            let job = nodes.job(side.case, &node, round)?;
            summary.add(side, measure(options, side, &node, &job, &mut run)?);
        }
    }
    summary.add_figures(&mut run);
    say(&summary.text(&run));
    keep_run(&run, keep)?;
    let Some(saved) = saved else { return Ok(()) };
    let compared = compare_runs(&saved, &run, None)?;
    say(&compared.text);
    compared.outcome
}

/// Adds one round to `run`.
fn measure(
    options: &PathsOptions,
    side: Side,
    node: &Server,
    job: &Job,
    run: &mut Run,
) -> Result<Observed> {
    let before = settled_metrics(node)?;
    let sample = || Ok((node.processor_time()?, machine_busy_ns()?));
    let Generated { mut figures, tally, samples: [start, end] } =
        generator::run(options.load_via.as_deref(), job, sample)?;
    let after = settled_metrics(node)?;

    // A series may be absent before its first event.
    let growth = |series| after.sum(series).unwrap_or(0.0) - before.sum(series).unwrap_or(0.0);
    let sent_bytes = growth("nilas_sent_bytes_total");
    let disk_share = growth(r#"nilas_sent_bytes_total{tier="disk"}"#) / sent_bytes;
    let origin_requests = growth(ORIGIN_REQUESTS);
    let is_from_its_tier = if side.case.is_from_disk() {
        disk_share >= DISK_SHARE_MIN
    } else {
        origin_requests == 0.0
    };
    if !is_from_its_tier {
        return Err(Error::Failed(format!(
            "{} did not measure its tier: {disk_share:.2} of the bytes came from the disk, and the \
             origin had {origin_requests} requests",
            side.case.name()
        )));
    }

    let requests = figures[&Metric::Requests];
    figures.insert(Metric::CpuUs, end.0.since_ns(&start.0) as f64 / 1e3 / requests);
    figures.insert(Metric::DiskShare, disk_share);
    run.add(side.case.name(), (&side.name(), &node.version), (figures, tally));
    let range_bytes = side.case.range_bytes() as f64;
    Ok(Observed {
        // Like the counters, the bytes sent include the warm-up.
        usage: Usage::between(&before, &after, sent_bytes / range_bytes),
        machine_ns_per_byte: end.1.saturating_sub(start.1) as f64 / (requests * range_bytes),
    })
}

/// Waits until the node has published its counters, then reads its metrics.
fn settled_metrics(node: &Server) -> Result<MetricsPage> {
    let clock = Clock::system();
    pause_until(&clock, clock.now().after(COUNTERS_AGE_MAX));
    MetricsPage::fetch(node.admin().expect("a node has an admin port"), None)
}
