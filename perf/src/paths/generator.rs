//! The load of `paths`, which runs in a process of its own so that it can be on another machine.
//! The two processes exchange lines of JSON over the generator's standard input and output:
//!
//! 1. The harness sends a [`Job`]. It has the secret key, which is thus in no command line.
//! 2. Before and after the measured phase, with no request in flight, the generator sends `null` and
//!    waits for a `null` in return. Meanwhile the harness reads the node's CPU time, so neither the
//!    start of ssh nor the warm-up is counted, and the machines' clocks need not agree.
//! 3. The generator sends a [`Report`] and exits.

use std::io::{BufRead, BufReader, Write, stdin, stdout};
use std::net::SocketAddr;
use std::process::{Child, Command, Stdio};
use std::sync::Arc;

use nilas_base::MIB;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::cleanup::unless_interrupted;
use crate::error::{Doing, Error, Result};
use crate::latency::Latencies;
use crate::load::{Destination, Operation, Stream, Tally, run_load};
use crate::option::from_flags;
use crate::processor::usable_cores;
use crate::request::{Access, Credential, Requester};
use crate::round::client_figures;
use crate::run::{Figures, Metric};
use crate::testbed::Rounds;
use crate::tls::TlsPeer;
use crate::workload::{Workload, WorkloadOptions};

/// The hidden command that runs [`generate_load`].
const SUBCOMMAND: &str = "paths-load";
pub(super) const OBJECT_BYTES: u64 = 8 * MIB;

/// One round of saturating GETs.
#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Job {
    pub(super) address: SocketAddr,
    pub(super) secret_key: String,
    /// The CA of the node's certificate, if the node speaks TLS.
    pub(super) authority_pem: Option<String>,
    pub(super) objects: u64,
    pub(super) range_bytes: u64,
    /// The sequence number of the first request.
    pub(super) first: u64,
    pub(super) connections: usize,
    pub(super) threads: usize,
    pub(super) warm_up_ms: u64,
    pub(super) duration_ms: u64,
}

#[derive(Serialize, Deserialize)]
struct Report {
    figures: Figures,
    latency: Latencies,
}

/// A finished job, with what was sampled before and after its measured phase.
pub(super) struct Generated<T> {
    pub(super) figures: Figures,
    /// Only the latencies.
    pub(super) tally: Tally,
    pub(super) samples: [T; 2],
}

/// Random ranges of generated objects, which have the same bytes on every machine.
pub(super) fn workload(objects: u64, range_bytes: u64) -> Result<Arc<Workload>> {
    Workload::new(WorkloadOptions {
        objects,
        size: OBJECT_BYTES,
        range: Some(range_bytes),
        ..from_flags("--range 1 --unaligned")
    })
}

/// Runs `job` in the program that the shell command `via` starts, or in another process of this one.
pub(super) fn run<T>(
    via: Option<&str>,
    job: &Job,
    sample: impl Fn() -> Result<T>,
) -> Result<Generated<T>> {
    let mut command;
    if let Some(via) = via {
        command = Command::new("sh");
        command.arg("-c").arg(format!("{via} {SUBCOMMAND}"));
    } else {
        command = Command::new(std::env::current_exe().doing("finding this program")?);
        command.arg(SUBCOMMAND);
    }
    command.stdin(Stdio::piped()).stdout(Stdio::piped());
    let mut child = unless_interrupted(|| command.spawn()).doing("starting the load")?;
    // This closes both pipes, which ends a generator that is still waiting.
    let generated = supervise(&mut child, job, sample);
    let status = child.wait().doing("waiting for the load")?;
    generated.map_err(|error| {
        let advice = via.map(|_| {
            "; --load-via must start this version of nilas-perf, print nothing else, and reach \
             --listen"
        });
        Error::Failed(format!("the load failed ({status}): {error}{}", advice.unwrap_or_default()))
    })
}

fn supervise<T>(
    child: &mut Child,
    job: &Job,
    sample: impl Fn() -> Result<T>,
) -> Result<Generated<T>> {
    let mut input = child.stdin.take().expect("it is piped");
    let mut output = BufReader::new(child.stdout.take().expect("it is piped"));
    send(&mut input, job)?;
    let mut sample_at_rest = || -> Result<T> {
        receive::<()>(&mut output)?;
        let sampled = sample()?;
        send(&mut input, &())?;
        Ok(sampled)
    };
    let samples = [sample_at_rest()?, sample_at_rest()?];
    let Report { figures, latency } = receive(&mut output)?;
    let tally = Tally { by_operation: [(Operation::Get, latency)].into(), ..Tally::default() };
    Ok(Generated { figures, tally, samples })
}

/// The generator's process: runs the job on standard input, and reports on standard output.
pub fn generate_load() -> Result<()> {
    let (mut input, mut output) = (stdin().lock(), stdout().lock());
    let job: Job = receive(&mut input)?;
    let tls = job.authority_pem.map(|pem| TlsPeer::of_node_under(pem.as_bytes())).transpose()?;
    let credential = Credential { secret_key: job.secret_key, ..Credential::for_measurement() };
    let requester = Requester::new(&Access::Signed(credential), job.address);
    let to = Destination { address: job.address, tls };
    let stream = Stream {
        first: job.first,
        connections: job.connections,
        ..workload(job.objects, job.range_bytes)?.stream(&to, &requester)
    };
    let cores = usable_cores()?.into_iter().rev().cycle().take(job.threads).collect();
    let rounds = Rounds { rounds: 1, duration_ms: job.duration_ms, warm_up_ms: job.warm_up_ms };
    let measured = run_load(&[stream], &rounds.phases(cores), &mut || {
        send(&mut output, &())?;
        receive::<()>(&mut input)
    })?;
    let tally = &measured.tallies[0];
    let mut figures = client_figures(tally)?;
    figures.insert(Metric::LoadBusy, measured.client_ns as f64 / tally.elapsed.as_nanos() as f64);
    send(&mut output, &Report { figures, latency: tally.latency() })
}

fn send(pipe: &mut impl Write, message: &impl Serialize) -> Result<()> {
    let line = serde_json::to_string(message).expect("a message is plain data") + "\n";
    pipe.write_all(line.as_bytes()).and_then(|()| pipe.flush()).doing("sending a message")
}

fn receive<T: DeserializeOwned>(pipe: &mut impl BufRead) -> Result<T> {
    let mut line = String::new();
    if pipe.read_line(&mut line).doing("receiving a message")? == 0 {
        return Err(Error::Failed("the other process ended early".to_owned()));
    }
    serde_json::from_str(&line)
        .map_err(|error| Error::Failed(format!("a message cannot be read ({error})")))
}
