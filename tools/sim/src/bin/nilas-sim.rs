//! `cargo sim`: plays seeds, counts them and what was wrong, and prints one command that repeats the
//! first wrong one. Ends with a failure if anything was wrong; with `--mutation`, if nothing was.
#![allow(clippy::print_stdout, reason = "a tool that speaks to a terminal")]

use std::process::ExitCode;
use std::sync::Mutex;
use std::time::Duration;

use clap::{Parser, ValueEnum};
use nilas_cache::cluster::MEMBERS_MAX;
use nilas_ec::mutation::{Loss, plant_loss};
use nilas_shards::mutation::ReshardMutation;
use nilas_sim::batch::{Batch, Tally, one, one_resharding, play_until};
use nilas_sim::cluster::{self, Size, defaults, traffic};
use nilas_sim::device::DeviceCounts;
use nilas_sim::mistake::Mistake;
use nilas_sim::never_worse::{self, Fault};
use nilas_sim::run::Outcome;
use nilas_sim::scenario::DeviceShare;
use nilas_sim::write_back::{self, Coverage, block, promises, wal};
use nilas_wal::mutation::{Mutation as WalMutation, plant as plant_in_wal};

/// Plays whole nodes from seeds.
#[derive(Parser)]
struct Arguments {
    /// How many seeds.
    #[arg(long, default_value_t = 100)]
    seeds: u64,
    /// The first one.
    #[arg(long, default_value_t = 1)]
    first_seed: u64,
    /// Goes on after the last seed until so many seconds have passed.
    #[arg(long, default_value_t = 0)]
    seconds: u64,
    /// Threads, each with seeds of its own; all cores by default.
    #[arg(long)]
    threads: Option<usize>,
    /// Prints what happens in the first seed, step by step, and plays no other.
    #[arg(long)]
    journal: bool,
    /// Which seeds have a cache device.
    #[arg(long, value_enum, default_value_t = Devices::Half)]
    devices: Devices,
    /// Changes the number of shards when a node with a cache device restarts.
    #[arg(long, conflicts_with_all = ["cluster", "write_back", "block", "wal"])]
    reshard: bool,
    /// Plants this mistake; the run succeeds if it is found.
    #[arg(long)]
    mutation: Option<String>,
    /// Runs clusters of two to five nodes instead of single nodes.
    #[arg(long, conflicts_with = "devices")]
    cluster: bool,
    /// Gives every cluster this many nodes.
    #[arg(long, requires = "cluster", value_parser = clap::value_parser!(u64).range(1..=MEMBERS_MAX as u64))]
    nodes: Option<u64>,
    /// Gives one cluster in a few hundred up to 64 nodes.
    #[arg(long, requires = "cluster", conflicts_with = "nodes")]
    large: bool,
    /// Prints the gossip and invalidations that a node sends, at 4, 16 and 64 nodes or at `--nodes`.
    #[arg(long, requires = "cluster")]
    traffic: bool,
    /// Runs one to six nodes under a write-back policy.
    #[arg(long, conflicts_with_all = ["devices", "cluster"])]
    write_back: bool,
    /// Runs one to six nodes with block devices.
    #[arg(long, conflicts_with_all = ["devices", "cluster", "write_back"])]
    block: bool,
    /// Runs one to six nodes with a WAL stream from a model of Postgres.
    #[arg(long, conflicts_with_all = ["devices", "cluster", "write_back", "block"])]
    wal: bool,
    /// Checks that a node with a full cache is never worse than no cache, for query engines and throttled prefixes.
    #[arg(long, conflicts_with_all = ["reshard", "cluster", "write_back", "block", "wal"])]
    never_worse: bool,
    /// Holds two to six nodes to the manual's promises while they are stopped, drained and destroyed.
    #[arg(long, conflicts_with_all = ["devices", "reshard", "mutation", "cluster", "write_back", "block", "wal", "never_worse"])]
    promises: bool,
    /// Checks that one to three nodes with default settings respond as the origin alone could have.
    #[arg(long, conflicts_with_all = ["devices", "reshard", "cluster", "write_back", "block", "wal", "never_worse", "promises"])]
    defaults: bool,
}

impl Arguments {
    fn size(&self) -> Size {
        match self.nodes {
            Some(nodes) => Size::Exactly(nodes as usize),
            None if self.large => Size::Mixed,
            None => Size::Small,
        }
    }

    fn batch(&self, mistake: Option<Mistake>) -> Batch {
        let cores = std::thread::available_parallelism().map_or(1, usize::from);
        Batch {
            first_seed: self.first_seed,
            seeds: self.seeds,
            time: Duration::from_secs(self.seconds),
            threads: self.threads.unwrap_or(cores).max(1),
            devices: self.devices.share(),
            mistake,
        }
    }

    /// The flags that decide what a seed runs.
    fn flags(&self) -> String {
        match (self.cluster, self.size(), self.devices) {
            _ if self.defaults => " --defaults".to_owned(),
            _ if self.promises => " --promises".to_owned(),
            _ if self.write_back => " --write-back".to_owned(),
            _ if self.block => " --block".to_owned(),
            _ if self.wal => " --wal".to_owned(),
            (true, Size::Small, _) => " --cluster".to_owned(),
            (true, Size::Mixed, _) => " --cluster --large".to_owned(),
            (true, Size::Exactly(nodes), _) => format!(" --cluster --nodes {nodes}"),
            (false, _, Devices::None) => " --devices none".to_owned(),
            (false, _, Devices::Half) => String::new(),
            (false, _, Devices::All) => " --devices all".to_owned(),
            (false, _, Devices::Several) => " --devices several".to_owned(),
        }
    }
}

#[derive(Clone, Copy, Debug, ValueEnum)]
enum Devices {
    /// None.
    None,
    /// Every second one, drawn.
    Half,
    /// All.
    All,
    /// Every seed has three, of which one fails.
    Several,
}

impl Devices {
    fn share(self) -> DeviceShare {
        match self {
            Devices::None => DeviceShare::None,
            Devices::Half => DeviceShare::Half,
            Devices::All => DeviceShare::All,
            Devices::Several => DeviceShare::Several,
        }
    }
}

fn main() -> ExitCode {
    // The alias takes arguments with and without a leading `--`.
    let arguments = Arguments::parse_from(std::env::args().filter(|argument| argument != "--"));
    match arguments {
        Arguments { never_worse: true, .. } => run_never_worse(&arguments),
        Arguments { defaults: true, .. } => run_defaults(&arguments),
        Arguments { promises: true, .. } => run_promises(&arguments),
        _ => run_workload(&arguments),
    }
}

fn run_workload(arguments: &Arguments) -> ExitCode {
    let planted = arguments.mutation.as_deref();
    let (mistake, loss) = (planted.and_then(Mistake::named), planted.and_then(Loss::named));
    let wal_mutation = planted.and_then(WalMutation::named);
    let reshard_mutation =
        ReshardMutation::ALL.iter().find(|it| planted == Some(it.1)).map(|it| it.0);
    if let Some(name) = planted
        .filter(|_| (mistake, loss, wal_mutation, reshard_mutation) == (None, None, None, None))
    {
        return refuse_mutation(name);
    }
    if arguments.traffic {
        return print_traffic(arguments.nodes.map_or(vec![4, 16, 64], |it| vec![it as usize]));
    }
    let devices = arguments.devices.share();
    let coverage = Mutex::new(Coverage::default());
    let block_coverage = Mutex::new(block::Coverage::default());
    let wal_coverage = Mutex::new(wal::Coverage::default());
    let run_seed = |seed| match arguments.cluster {
        _ if arguments.write_back => {
            plant_loss(loss);
            let (outcome, covered) = write_back::run(seed, mistake, arguments.journal);
            coverage.lock().expect("adding does not panic").add(&covered);
            outcome
        }
        _ if arguments.block => {
            plant_loss(loss);
            let (outcome, covered, fleet) = block::run(seed, mistake, arguments.journal);
            coverage.lock().expect("adding does not panic").fleet.add(&fleet);
            block_coverage.lock().expect("adding does not panic").add(&covered);
            outcome
        }
        _ if arguments.wal => {
            plant_loss(loss);
            plant_in_wal(wal_mutation);
            let (outcome, covered) = wal::run(seed, mistake, arguments.journal);
            wal_coverage.lock().expect("adding does not panic").add(&covered);
            outcome
        }
        true => cluster::run(seed, arguments.size(), mistake, arguments.journal),
        false if arguments.reshard => {
            one_resharding(seed, devices, reshard_mutation, arguments.journal)
        }
        false => one(seed, devices, mistake, arguments.journal),
    };
    if arguments.journal {
        return print_journal(&run_seed(arguments.first_seed));
    }
    let batch = arguments.batch(mistake);
    let code = report(&play_until(&batch, planted.is_some(), run_seed), arguments);
    if arguments.write_back {
        println!("{}", coverage.lock().expect("adding does not panic"));
    } else if arguments.block {
        println!("{}", block_coverage.lock().expect("adding does not panic"));
        println!("{}", coverage.lock().expect("adding does not panic").fleet);
    } else if arguments.wal {
        println!("{}", wal_coverage.lock().expect("adding does not panic"));
    }
    code
}

fn run_never_worse(arguments: &Arguments) -> ExitCode {
    let planted = arguments.mutation.as_deref();
    let fault = Fault::ALL.iter().find(|it| planted == Some(it.1)).map(|it| it.0);
    if let Some(name) = planted.filter(|_| fault.is_none()) {
        let known: Vec<&str> = Fault::ALL.iter().map(|known| known.1).collect();
        println!("--never-worse has no mutation called {name}; there are {}", known.join(", "));
        return ExitCode::FAILURE;
    }
    let coverage = Mutex::new(never_worse::Coverage::default());
    let run_seed = |seed| {
        let (outcome, covered) =
            never_worse::run(seed, arguments.devices.share(), fault, arguments.journal);
        coverage.lock().expect("adding does not panic").add(&covered);
        outcome
    };
    if arguments.journal {
        return print_journal(&run_seed(arguments.first_seed));
    }
    let code = report(&play_until(&arguments.batch(None), planted.is_some(), run_seed), arguments);
    println!("{}", coverage.lock().expect("adding does not panic"));
    code
}

fn run_defaults(arguments: &Arguments) -> ExitCode {
    let planted = arguments.mutation.as_deref();
    let fault = defaults::Fault::ALL.into_iter().find(|it| planted == Some(it.name()));
    if let Some(name) = planted.filter(|_| fault.is_none()) {
        let known = defaults::Fault::ALL.map(defaults::Fault::name);
        println!("--defaults has no mutation called {name}; there are {}", known.join(", "));
        return ExitCode::FAILURE;
    }
    let run_seed = |seed| defaults::run(seed, fault, arguments.journal);
    if arguments.journal {
        return print_journal(&run_seed(arguments.first_seed));
    }
    report(&play_until(&arguments.batch(None), planted.is_some(), run_seed), arguments)
}

fn run_promises(arguments: &Arguments) -> ExitCode {
    if arguments.journal {
        return print_journal(&promises::run(arguments.first_seed, true));
    }
    let run_seed = |seed| promises::run(seed, false);
    report(&play_until(&arguments.batch(None), false, run_seed), arguments)
}

fn print_journal(outcome: &Outcome) -> ExitCode {
    outcome.journal.iter().chain(&outcome.violations).for_each(|line| println!("{line}"));
    ExitCode::SUCCESS
}

fn refuse_mutation(name: &str) -> ExitCode {
    let mut known: Vec<&str> = Mistake::all().iter().map(|known| known.name()).collect();
    known.extend(ReshardMutation::ALL.iter().map(|known| known.1));
    known.extend(Loss::ALL.iter().map(|known| known.name()));
    known.extend(WalMutation::ALL.iter().map(|known| known.name()));
    println!("no mutation is called {name}; there are {}", known.join(", "));
    ExitCode::FAILURE
}

fn print_traffic(sizes: Vec<usize>) -> ExitCode {
    println!("nodes  gossip/node/s  invalidations/write  invalidations/node/s at 1 write/s");
    for nodes in sizes {
        match traffic::measure(nodes) {
            Ok(sent) => println!(
                "{nodes:>5}  {:>13.1}  {:>19.1}  {:>33.2}",
                sent.gossip_per_second, sent.invalidations_per_write, sent.invalidations_per_second
            ),
            Err(violation) => {
                println!("{nodes} nodes: {violation}");
                return ExitCode::FAILURE;
            }
        }
    }
    ExitCode::SUCCESS
}

fn report(tally: &Tally, arguments: &Arguments) -> ExitCode {
    let mutation = arguments.mutation.as_ref();
    if let Some(first) = &tally.first_wrong {
        for violation in &first.violations {
            println!("seed {}: {violation}", first.seed);
        }
        let planted = mutation.map_or(String::new(), |name| format!(" --mutation {name}"));
        let mut flags = arguments.flags() + if arguments.reshard { " --reshard" } else { "" };
        flags += if arguments.never_worse { " --never-worse" } else { "" };
        println!("repeat: cargo sim -- --seeds 1 --first-seed {}{flags}{planted}", first.seed);
    }
    let Tally { seeds, answers, wrong_seeds, seconds, .. } = tally;
    let wrong = wrong_seeds.len();
    println!("{seeds} seeds, {answers} answers, {wrong} violations, {seconds:.1} s");
    if wrong > 1 {
        println!("wrong in seeds {wrong_seeds:?}");
    }
    let has_stores = arguments.write_back || arguments.block || arguments.wal || arguments.promises;
    if !arguments.cluster && !arguments.defaults && !has_stores {
        tell(&tally.device);
    }
    if (wrong > 0) == mutation.is_some() { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}

fn tell(device: &DeviceCounts) {
    let DeviceCounts { devices, restarts, power_cuts, hits, .. } = device;
    let DeviceCounts { hits_after_restart, damaged, failures, reclaimed, .. } = device;
    println!(
        "{devices} with a cache device: {hits} hits ({hits_after_restart} after a restart), \
         {damaged} damaged records, {failures} failures, {reclaimed} segments reclaimed, \
         {restarts} restarts ({power_cuts} with a power cut)"
    );
}
