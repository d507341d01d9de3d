//! `nilas-platform run`: the first process of a sandbox. It starts a worker's program and commits its outputs.
//! It reads one [`Assignment`] from standard input and writes a [`Report`] to each line of standard output, so it needs
//! neither a configuration nor more rights than the program has.

mod commit;
mod files;
mod keys;
mod output;
mod program;

use std::collections::BTreeMap;
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use rustix::process::{Signal, getpid, kill_process_group};
use serde::{Deserialize, Serialize};

pub(crate) use self::keys::CLEARED;
use self::output::Reporter;
use crate::shared::logs::Kind;
use crate::shared::pods::Bundle;

/// The argument that starts the harness.
pub(crate) const COMMAND: &str = "run";
/// The version of [`Assignment`] and [`Report`]. An upgrade can replace the harness below a running platform.
pub(crate) const VERSION: u32 = 2;

/// All that one attempt needs.
#[derive(Default, Serialize, Deserialize)]
pub(crate) struct Assignment {
    pub version: u32,
    pub program: PathBuf,
    pub arguments: Vec<String>,
    /// The program's working directory.
    pub directory: PathBuf,
    pub environment: BTreeMap<String, String>,
    /// Values that must not appear in the log.
    pub secrets: Vec<String>,
    /// The CloudEvent, as JSON.
    pub event: String,
    pub outputs: BTreeMap<String, Destination>,
    /// The route `/v1/transaction` of `nilas-query`.
    pub transaction_url: String,
    pub transaction_key: Option<String>,
    /// The bearer string for the commits.
    pub token: String,
    pub output_bytes_max: u64,
    /// The size to which the program can grow any file.
    pub file_bytes_max: Option<u64>,
    /// Where an installer's Pod stores its work.
    pub upload: Option<Bundle>,
}

/// Where an output is committed.
#[derive(Serialize, Deserialize)]
pub(crate) struct Destination {
    /// As the record names it.
    pub table: String,
    pub options: WriteOptions,
    pub idempotency_key: Option<String>,
    pub position: Option<Position>,
    /// Whether the harness reports the keys of the merge.
    #[serde(default)]
    pub reports_keys: bool,
}

/// The hashes of the keys that a run has merged, for each output whose keys are known.
pub(crate) type MergedKeys = BTreeMap<String, Vec<i64>>;

/// The fields of a write to `/v1/transaction` that the record and the event decide.
#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct WriteOptions {
    /// With its catalog.
    pub table: String,
    pub replace: bool,
    pub interval: Option<ReplacedInterval>,
    pub merge_key: Vec<String>,
    pub new_columns: bool,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub intervals: Option<CoveredIntervals>,
}

/// What the commit adds to the position of a schedule in the table with this UUID.
#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct CoveredIntervals {
    pub property: String,
    pub table_uuid: String,
    /// Starts and ends, in microseconds since 1970.
    pub ranges: Vec<[i64; 2]>,
}

/// The times have the offsets of the schedule's zone, which decide their dates.
#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct ReplacedInterval {
    pub column: String,
    pub start: String,
    pub end: String,
}

/// A table property that the commit sets to `value`, provided that it is still as `expected`.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Position {
    pub property: String,
    pub expected: Option<String>,
    pub value: String,
}

/// A message to the platform. `Finished` is the last.
#[derive(Serialize, Deserialize)]
pub(crate) enum Report {
    Entry(Kind, String),
    /// An output, and a part of its [`MergedKeys`].
    Keys(String, Vec<i64>),
    Finished(Result<(), Failure>),
}

/// Why an attempt failed.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Failure {
    pub message: String,
    /// Another attempt would fail in the same way.
    pub is_fatal: bool,
    /// A part of Nilas was unavailable, so the attempt does not count.
    #[serde(default)]
    pub is_outage: bool,
    /// The program never started, so its event is not at fault.
    #[serde(default)]
    pub is_before_start: bool,
    /// The program has failed or its outputs were refused, so no commit of them is on its way.
    #[serde(default)]
    pub is_before_commit: bool,
}

impl Failure {
    pub(crate) fn retryable(message: impl Into<String>) -> Self {
        Self {
            message: message.into(),
            is_fatal: false,
            is_outage: false,
            is_before_start: false,
            is_before_commit: false,
        }
    }

    pub(crate) fn fatal(message: impl Into<String>) -> Self {
        Self { is_fatal: true, ..Self::retryable(message) }
    }

    pub(crate) fn outage(message: impl Into<String>) -> Self {
        Self { is_outage: true, ..Self::retryable(message) }
    }

    pub(crate) fn before_start(cause: impl Into<Self>) -> Self {
        Self { is_before_start: true, ..cause.into() }
    }

    /// The failure of a process that a signal ended.
    pub(crate) fn killed(signal: i32) -> Self {
        let hint = match Signal::from_named_raw(signal) {
            Some(Signal::KILL) => "; if it ran out of memory, raise `memory` in deployment.toml",
            Some(Signal::XFSZ) => ", as it wrote a file larger than query.upload_bytes",
            _ => "",
        };
        Self::retryable(format!("the program was killed by signal {signal}{hint}"))
    }
}

impl From<io::Error> for Failure {
    fn from(error: io::Error) -> Self {
        Self::retryable(format!("the run's files or processes could not be set up: {error}"))
    }
}

/// The `main` of the harness.
pub(crate) fn main() -> ExitCode {
    let line = io::stdin().lines().next().and_then(Result::ok).unwrap_or_default();
    let assignment = serde_json::from_str::<Assignment>(&line).ok();
    let Some(assignment) = assignment.filter(|it| it.version == VERSION) else {
        let _ = writeln!(
            io::stderr(),
            "only a platform of the same version can start `nilas-platform run`; \
             restart nilas-platform after an upgrade, and check platform.kubernetes_image"
        );
        return ExitCode::FAILURE;
    };
    std::thread::spawn(end_with_parent);
    let mut reporter = Reporter::new(&assignment.secrets, io::stdout());
    let result = run(&assignment, &mut reporter);
    reporter.finish(result);
    ExitCode::SUCCESS
}

fn run(assignment: &Assignment, reporter: &mut Reporter) -> Result<(), Failure> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let outputs = std::path::absolute(Path::new("output"))?;
    std::fs::create_dir(&outputs)?;
    let ended = runtime.block_on(program::run(assignment, &outputs, reporter));
    ended.map_err(|failure| Failure { is_before_commit: true, ..failure })?;
    if let Some(bundle) = &assignment.upload {
        let stored = runtime.block_on(bundle.upload());
        stored
            .map_err(|error| Failure::retryable(format!("cannot store the packages: {error}")))?;
    }
    runtime.block_on(commit::all(assignment, &outputs, reporter))
}

/// Standard input closes if the sandbox's parent is killed, and then nothing else would stop the program.
pub(crate) fn end_with_parent() {
    let _ = io::copy(&mut io::stdin(), &mut io::sink());
    // When the first process of a PID namespace exits, the kernel kills the others.
    if !getpid().is_init() {
        let _ = kill_process_group(getpid(), Signal::KILL);
    }
    std::process::exit(1);
}
