//! `bars`: every performance aim as a ratio, in groups. Hits and misses of random ranges are in `paths`, and the
//! other costs of a warm node in `memory` and `tail`. Cold reads and the disk's latency come from their own suites.

mod memory;
mod paths;
mod tail;

use std::io::stderr;
use std::path::PathBuf;
use std::sync::Arc;

use clap::ValueEnum;
use nilas_base::Clock;

use crate::cold_read::{self, ColdReadOptions};
use crate::data_path::{DataPath, PathCase, Tier};
use crate::disk_read::{self, DiskReadOptions};
use crate::error::Result;
use crate::keep::Keep;
use crate::machine::machine_facts;
use crate::option::{from_flags, within};
use crate::processor::usable_cores;
use crate::record::Record;
use crate::run::{NILAS, Ratio, Run};
use crate::testbed::{NodeOptions, Rounds, progress};

/// Two shards, the load and the origin.
const SPARE_CORES_MIN: usize = 4;

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum, serde::Serialize)]
#[serde(rename_all = "lowercase")]
enum Group {
    Warm,
    Tls,
    Miss,
    Fills,
    Syscalls,
    Tail,
    Shards,
    Shares,
    Idle,
    Admin,
    Cold,
    Disk,
    Wave,
}

impl Group {
    fn of(case: &PathCase) -> Group {
        match case.tier {
            Tier::Memory => Group::Warm,
            Tier::MemoryOverTls => Group::Tls,
            Tier::MemoryBesideFills => Group::Fills,
            Tier::Disk => Group::Disk,
            Tier::Origin | Tier::OriginOverTls => Group::Miss,
        }
    }
}

/// Options of `bars`.
#[derive(Clone, Debug, clap::Args, serde::Serialize)]
#[command(mut_arg("rounds", |it| it.default_value("5")))]
pub struct BarsOptions {
    /// Measure only these groups.
    #[arg(long, value_delimiter = ',', value_name = "GROUP")]
    only: Vec<Group>,
    /// Leave these groups out.
    #[arg(long, value_delimiter = ',', value_name = "GROUP", conflicts_with = "only")]
    skip: Vec<Group>,
    /// Measure only these cases of the data path, such as memory-4k, tls-64k, disk-4k, miss-1m,
    /// miss-https-1m or fills-64k.
    #[arg(long, value_delimiter = ',', value_name = "CASE", conflicts_with_all = ["only", "skip"])]
    #[arg(value_parser = PathCase::named)]
    cases: Vec<PathCase>,
    /// MiB that the groups cold and disk read. Less than 1024 also shrinks the objects of the data path.
    #[arg(long, default_value_t = 1024, value_parser = within(64_u64, 1 << 20))]
    mebibytes: u64,
    /// A folder on the disk that the group disk measures.
    #[arg(long)]
    #[serde(skip)]
    folder: Option<PathBuf>,
    #[command(flatten)]
    rounds: Rounds,
    #[command(flatten)]
    node: NodeOptions,
}

struct Bars<'a> {
    options: &'a BarsOptions,
    /// With its binary built.
    node: NodeOptions,
    keep: &'a Keep,
    /// Made by the first case that needs it.
    data_path: Option<Arc<DataPath>>,
    cores: usize,
    run: Run,
}

/// Measures the chosen groups. One that fails leaves a ratio without a value, and the rest go on.
pub(crate) fn measure(options: &BarsOptions, keep: &Keep) -> Result<Run> {
    let node = NodeOptions { server_binary: Some(options.node.binary()?), ..options.node.clone() };
    let (cores, run) = (usable_cores()?.len(), Run::begin("bars", options));
    let mut bars = Bars { options, node, keep, data_path: None, cores, run };
    let is_chosen = |group: &&Group| {
        if !options.cases.is_empty() {
            return options.cases.iter().any(|case| Group::of(case) == **group);
        }
        options.only.contains(group) || options.only.is_empty() && !options.skip.contains(group)
    };
    for group in Group::value_variants().iter().filter(is_chosen) {
        let name = format!("{group:?}").to_lowercase();
        progress(&format!("group {name}"));
        // On its own thread, because a suite may pin the one that it runs on.
        let outcome = std::thread::scope(|scope| scope.spawn(|| bars.measure(*group)).join());
        if let Err(error) = outcome.expect("a group does not panic") {
            progress(&format!("group {name} failed: {error}"));
            bars.run.ratios.push(Ratio { name, value: None, aim: None, met: false });
        }
    }
    Ok(bars.run)
}

impl Bars<'_> {
    fn measure(&mut self, group: Group) -> Result<()> {
        self.paths(group)?;
        match group {
            _ if !self.options.cases.is_empty() => Ok(()),
            Group::Tls | Group::Miss | Group::Fills => Ok(()),
            Group::Warm => self.warm(),
            Group::Syscalls => self.system_calls(),
            Group::Tail => self.tail(),
            Group::Shards => self.shards(),
            Group::Shares => self.shares(),
            Group::Idle => self.idle(),
            Group::Admin => self.admin(),
            Group::Cold => self.cold(),
            Group::Disk => self.disk(),
            Group::Wave => crate::wave::ratios(&self.node.binary()?, self.keep)
                .map(|it| self.run.ratios.extend(it)),
        }
    }

    /// The aim is met where `holds(value, aim)`.
    fn aim(&mut self, name: &str, value: Option<f64>, holds: fn(&f64, &f64) -> bool, aim: f64) {
        self.run.add_ratio(name, value, holds, aim);
    }

    /// An upper bound that applies only where the load, the origin and the node need not share cores.
    fn aim_with_spare_cores(&mut self, name: &str, value: Option<f64>, aim: f64) {
        self.aim(name, value, f64::le, aim);
        if let Some(ratio) = self.run.ratios.last_mut().filter(|_| self.cores < SPARE_CORES_MIN) {
            (ratio.aim, ratio.met) = (None, ratio.value.is_some());
        }
    }

    /// A figure without an aim.
    fn state(&mut self, name: &str, value: Option<f64>) {
        self.run.add_figure(name, value);
    }

    fn cold(&mut self) -> Result<()> {
        let machine = machine_facts(&Clock::system());
        let mut record = Record { facts: Vec::new(), rows: Vec::new() };
        for (link, flags) in [
            ("0ms", "--links 0"),
            ("30ms", "--links 1"),
            ("30ms-90MBps", "--links 2 --object-alone"),
        ] {
            let options = ColdReadOptions {
                mebibytes: self.options.mebibytes,
                rounds: self.options.rounds.rounds,
                server_binary: self.node.server_binary.clone(),
                ring: self.node.ring.clone(),
                ..from_flags(flags)
            };
            let outcome = cold_read::measure(&options, &mut stderr())?;
            for row in outcome.rows.iter().filter(|row| row.server == NILAS) {
                let name = format!("cold/{}-{link}", row.workload);
                let (time, ratio) =
                    (format!("{name}/time-vs-{}", row.reference), Some(row.time_ratio));
                match (link, row.workload.as_str()) {
                    ("0ms", _) => self.aim(&time, ratio, f64::le, 1.0),
                    (_, "object") => self.aim(&time, ratio, f64::le, 0.4),
                    _ => self.state(&time, ratio),
                }
                let amplification = Some(row.origin_bytes_ratio);
                self.aim(&format!("{name}/read-amplification"), amplification, f64::le, 1.15);
            }
            record.facts = [machine.clone(), outcome.facts].concat();
            record.rows.extend(outcome.rows);
        }
        self.keep.write(cold_read::SUITE, "csv", &record.to_csv()).map(drop)
    }

    fn disk(&mut self) -> Result<()> {
        let machine = machine_facts(&Clock::system());
        let options = DiskReadOptions {
            mebibytes: self.options.mebibytes,
            memory_mebibytes: self.options.mebibytes / 8,
            rounds: self.options.rounds.rounds,
            burst_ms: self.options.rounds.duration_ms,
            folder: self.options.folder.clone(),
            server_binary: self.node.server_binary.clone(),
            ring: self.node.ring.clone(),
            ..from_flags("--sizes 65536 --reads-alone --half-load")
        };
        let outcome = disk_read::measure(&options, &mut stderr())?;
        let ratio = |row: usize| Some(outcome.rows[row].ratio);
        self.aim_with_spare_cores("disk/get-64k-half-load/p99-vs-fio", ratio(1), 1.5);
        self.state("disk/get-64k-half-load/service-p99-vs-fio", ratio(2));
        let record = Record { facts: [machine, outcome.facts].concat(), rows: outcome.rows };
        self.keep.write(disk_read::SUITE, "csv", &record.to_csv()).map(drop)
    }
}
