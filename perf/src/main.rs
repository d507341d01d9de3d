//! The command line of the performance yard. Measures on this machine, prints a table, keeps a
//! record; what is measured and how is in the library.

use std::io::{Write, stderr, stdout};
use std::path::PathBuf;
use std::process::ExitCode;

use clap::{Parser, Subcommand};
use nilas_base::Clock;
use nilas_perf::bare::{self, BareOptions};
use nilas_perf::cleanup;
use nilas_perf::cold_read::{self, ColdReadOptions, serve_origin};
use nilas_perf::command::{Harness, say};
use nilas_perf::day;
use nilas_perf::disk_read::{self, DiskReadOptions, DiskReadOutcome, disk_read_table};
use nilas_perf::error::{Error, Result};
use nilas_perf::instructions::{self, InstructionOptions};
use nilas_perf::keep::Keep;
use nilas_perf::large_node;
use nilas_perf::link::Link;
use nilas_perf::machine::machine_facts;
use nilas_perf::paths::{self, PathsOptions};
use nilas_perf::peers::serve_runtime;
use nilas_perf::platform::PlatformCommand;
use nilas_perf::record::{Record, RecordRow};
use nilas_perf::recovery::{self, RecoveryOptions, RecoveryOutcome, recovery_table};
use nilas_perf::replay::{self, ReplayOptions, device_table, replay_table};
use nilas_perf::server::Runtime;
use nilas_perf::table::time_rows_table;
use nilas_perf::time_row::{TimeOutcome, TimeRow, missed_aims};
use nilas_perf::upload::{self, UploadOptions, serve_uploads};

/// Measures Nilas beside others in the same run.
#[derive(Debug, Parser)]
#[command(name = "nilas-perf", version)]
struct Command {
    #[command(subcommand)]
    action: Action,
}

#[derive(Debug, Subcommand)]
enum Action {
    #[command(flatten)]
    Harness(Harness),
    #[command(flatten)]
    Platform(PlatformCommand),
    /// Measures a working day of query engines on a full cache, beside their own caches and nginx's.
    #[command(disable_help_flag = true)]
    Day {
        /// Passed on to `python -m lakehouse.day`.
        #[arg(trailing_var_arg = true, allow_hyphen_values = true)]
        arguments: Vec<String>,
    },
    /// Measures a node with the shards and memory of a large machine, mostly by counts.
    #[command(disable_help_flag = true)]
    LargeNode {
        /// Passed on to `python -m lakehouse.large_node`.
        #[arg(trailing_var_arg = true, allow_hyphen_values = true)]
        arguments: Vec<String>,
    },
    /// Times every S3 operation, cold and warm, beside direct requests and nginx, and counts its origin requests.
    #[command(disable_help_flag = true)]
    Operations {
        /// Passed on to `python -m lakehouse.operations`.
        #[arg(trailing_var_arg = true, allow_hyphen_values = true)]
        arguments: Vec<String>,
    },
    /// Cold reads from an origin that throttles, beside a direct client and beside throttled tables.
    #[command(disable_help_flag = true)]
    Throttling {
        /// Passed on to `python -m lakehouse.throttling_speed`.
        #[arg(trailing_var_arg = true, allow_hyphen_values = true)]
        arguments: Vec<String>,
    },
    /// A warm, repeated query on Iceberg, Delta and plain Parquet, beside direct reads.
    #[command(disable_help_flag = true)]
    Repeated {
        /// Passed on to `python -m lakehouse.repeated_speed`.
        #[arg(trailing_var_arg = true, allow_hyphen_values = true)]
        arguments: Vec<String>,
    },
    /// Measures zero-copy sends, registered buffers and polled reads on this hardware, each on and off.
    Paths {
        #[command(flatten)]
        options: PathsOptions,
        #[command(flatten)]
        keep: Keep,
    },
    /// Generates the load of one round, for `paths`.
    #[command(hide = true)]
    PathsLoad,
    /// Instructions, atomics and allocations of warm requests, by callgrind, against their budgets.
    Instructions(InstructionOptions),
    /// Cold reads through nilas-server, beside reading directly and nginx's slice cache.
    ColdRead {
        #[command(flatten)]
        options: ColdReadOptions,
        #[command(flatten)]
        keep: Keep,
        /// Fail when an aim is missed.
        #[arg(long)]
        gate: bool,
    },
    /// Uploads through nilas-server, beside writing directly.
    Upload {
        #[command(flatten)]
        options: UploadOptions,
        #[command(flatten)]
        keep: Keep,
        /// Fail when an aim is missed.
        #[arg(long)]
        gate: bool,
    },
    /// How long a node takes to find what its cache device held, beside plain reads of it.
    Recovery {
        #[command(flatten)]
        options: RecoveryOptions,
        #[command(flatten)]
        keep: Keep,
        /// Fail when an aim is missed.
        #[arg(long)]
        gate: bool,
    },
    /// Hits of the cache device and what is written to it, beside fio on the same disk.
    DiskRead {
        #[command(flatten)]
        options: DiskReadOptions,
        #[command(flatten)]
        keep: Keep,
        /// Fail when an aim is missed.
        #[arg(long)]
        gate: bool,
    },
    /// What each eviction policy misses of the same reads, beside the least that any could.
    Replay {
        #[command(flatten)]
        options: ReplayOptions,
        #[command(flatten)]
        keep: Keep,
    },
    /// Serves a folder's files behind a link, for `cold-read`.
    #[command(hide = true)]
    ColdOrigin {
        #[arg(long)]
        address: std::net::SocketAddr,
        #[arg(long)]
        root: PathBuf,
        #[command(flatten)]
        link: Link,
    },
    /// Takes what is written behind a link, for `upload`.
    #[command(hide = true)]
    UploadOrigin {
        #[arg(long)]
        address: std::net::SocketAddr,
        #[arg(long)]
        discard: bool,
        #[command(flatten)]
        link: Link,
    },
    /// Serves ranges of a folder's objects with the least work, for `bars`.
    #[command(hide = true)]
    BareServer(BareOptions),
    /// Serves a folder's objects from memory on one runtime, for `peers`.
    #[command(hide = true)]
    RuntimeServer {
        #[arg(long)]
        runtime: Runtime,
        #[arg(long)]
        address: std::net::SocketAddr,
        #[arg(long)]
        root: PathBuf,
    },
}

fn main() -> ExitCode {
    // Aliases may or may not put a `--` before the arguments; it means nothing here.
    let mut arguments: Vec<_> = std::env::args_os().collect();
    if arguments.get(1).is_some_and(|argument| argument == "--") {
        arguments.remove(1);
    }
    let action = Command::parse_from(arguments).action;
    let outcome = cleanup::watch_signals().and_then(|()| run(action));
    // A clean-up makes the run fail, and must finish before the process ends.
    match cleanup::unless_interrupted(|| outcome) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            let _ = writeln!(stderr(), "nilas-perf: {error}");
            ExitCode::FAILURE
        }
    }
}

fn run(action: Action) -> Result<()> {
    match action {
        Action::Harness(harness) => harness.run(),
        Action::Platform(command) => command.run(),
        Action::Day { arguments } => day::run(&arguments),
        Action::LargeNode { arguments } => large_node::run(&arguments),
        Action::Operations { arguments } => nilas_perf::operations::run(&arguments),
        Action::Throttling { arguments } => nilas_perf::throttling::run(&arguments),
        Action::Repeated { arguments } => nilas_perf::repeated::run(&arguments),
        Action::Paths { options, keep } => paths::run(&options, &keep),
        Action::PathsLoad => paths::generate_load(),
        Action::Instructions(options) => instructions::run(&options, &mut stdout()),
        Action::ColdRead { options, keep, gate } => {
            let facts = machine_facts(&Clock::system());
            let outcome = cold_read::measure(&options, &mut stderr())?;
            finish_workloads(outcome, facts, (&keep, gate), cold_read::aim)
        }
        Action::Upload { options, keep, gate } => {
            let facts = machine_facts(&Clock::system());
            let outcome = upload::measure(&options, &mut stderr())?;
            finish_workloads(outcome, facts, (&keep, gate), upload::aim)
        }
        Action::Recovery { options, keep, gate } => {
            let machine = machine_facts(&Clock::system());
            let RecoveryOutcome { facts, rows } = recovery::measure(&options, &mut stderr())?;
            let words = (recovery_table(&rows), recovery::missed_aims(&rows));
            finish_suite(recovery::SUITE, (machine, facts, rows), words, (&keep, gate))
        }
        Action::DiskRead { options, keep, gate } => {
            let machine = machine_facts(&Clock::system());
            let DiskReadOutcome { facts, rows } = disk_read::measure(&options, &mut stderr())?;
            let words = (disk_read_table(&rows), disk_read::missed_aims(&rows));
            finish_suite(disk_read::SUITE, (machine, facts, rows), words, (&keep, gate))
        }
        Action::Replay { options, keep } => run_replay(&options, &keep),
        Action::UploadOrigin { address, discard, link } => serve_uploads(address, link, discard),
        Action::ColdOrigin { address, root, link } => serve_origin(address, &root, link),
        Action::BareServer(options) => bare::serve(&options),
        Action::RuntimeServer { runtime, address, root } => serve_runtime(runtime, address, &root),
    }
}

fn run_replay(options: &ReplayOptions, keep: &Keep) -> Result<()> {
    let facts = machine_facts(&Clock::system());
    if !options.device_shares.is_empty() {
        let rows = replay::measure_device(options, &mut stderr())?;
        say(&device_table(&rows));
        return keep_record(replay::DEVICE_SUITE, &Record { facts, rows }, keep);
    }
    let rows = replay::measure(options, &mut stderr())?;
    say(&replay_table(&rows));
    keep_record(replay::SUITE, &Record { facts, rows }, keep)
}

/// Names and values.
type Facts = Vec<(String, String)>;

/// Prints a suite's table, keeps its record of the machine's facts, the run's and the rows, and says what its aims make
/// of it.
fn finish_suite<Row: RecordRow>(
    suite: &str,
    (machine, of_run, rows): (Facts, Facts, Vec<Row>),
    (table, missed): (String, Option<String>),
    (keep, gate): (&Keep, bool),
) -> Result<()> {
    say(&table);
    let facts = machine.into_iter().chain(of_run).collect();
    keep_record(suite, &Record { facts, rows }, keep)?;
    judge(missed, gate)
}

/// What a missed aim means.
fn judge(missed: Option<String>, gate: bool) -> Result<()> {
    match missed {
        Some(missed) if gate => Err(Error::Failed(missed)),
        _ => Ok(()),
    }
}

/// Prints the table of a suite of whole workloads, keeps its record and checks its aims.
fn finish_workloads(
    outcome: TimeOutcome,
    machine: Vec<(String, String)>,
    (keep, gate): (&Keep, bool),
    aim: fn(&TimeRow) -> Option<f64>,
) -> Result<()> {
    let TimeOutcome { suite, facts, rows } = outcome;
    say(&time_rows_table(&rows, aim));
    let missed = missed_aims(&rows, aim);
    let facts = machine.into_iter().chain(facts).collect();
    keep_record(suite, &Record { facts, rows }, keep)?;
    judge(missed, gate)
}

fn keep_record<R: RecordRow>(suite: &str, record: &Record<R>, keep: &Keep) -> Result<()> {
    if let Some(path) = keep.write(suite, "csv", &record.to_csv())? {
        say(&format!("\nrecord: {}\n", path.display()));
    }
    Ok(())
}
