//! What `baseline`, `compare`, `peers` and `bars` share: named cases, their files, the cores of
//! servers and load, and warm rounds in a random order.

use std::io::Write;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use nilas_base::{Clock, Rng};
use tempfile::TempDir;

use crate::error::{Error, Result};
use crate::load::{Operation, Pace, Phases, Stream};
use crate::option::{from_flags, within};
use crate::processor::usable_cores;
use crate::run::{Metric, Run};
use crate::server::{NodeOrigin, NodePlan, Server, build_node, object_folder};
use crate::workload::Workload;

/// Name, workload as flags of `load`, connections, pace.
const CASES: [(&str, &str, usize, Pace); 10] = [
    ("get-4k-c16", "--size 4KiB", 16, Pace::Saturate),
    ("get-4k-c64", "--size 4KiB", 64, Pace::Saturate),
    ("get-64k-c16", "--size 64KiB", 16, Pace::Saturate),
    ("get-1m-c16", "--size 1MiB", 16, Pace::Saturate),
    ("get-1m-c1", "--size 1MiB", 1, Pace::Saturate),
    ("head-c16", "--size 4KiB --mix head", 16, Pace::Saturate),
    ("get-64k-5000rps", "--size 64KiB", 16, Pace::Constant(5000.0)),
    (
        "range-64k-5000rps",
        "--size 1MiB --range 64KiB --distribution zipf",
        16,
        Pace::Constant(5000.0),
    ),
    ("spread-4k-c64", "--size 4KiB --objects 512", 64, Pace::Saturate),
    ("spread-64k-c64", "--size 64KiB --objects 512", 64, Pace::Saturate),
];

/// Rounds of a run; the exact rank tests take a time that grows with their fourth power.
pub(crate) const ROUNDS_MAX: usize = 100;
/// A day.
pub(crate) const DURATION_MS_MAX: u64 = 86_400_000;

/// A workload and how it is offered.
#[derive(Clone, Debug)]
pub(crate) struct Case {
    pub(crate) name: &'static str,
    pub(crate) workload: Arc<Workload>,
    pub(crate) connections: usize,
    pub(crate) pace: Pace,
}

impl Case {
    fn named(name: &str) -> Result<Case> {
        let Some((name, flags, connections, pace)) = CASES.into_iter().find(|it| it.0 == name)
        else {
            let names = CASES.map(|case| case.0).join(", ");
            return Err(Error::Failed(format!("there is no case {name}: choose from {names}")));
        };
        Ok(Case { name, workload: Workload::new(from_flags(flags))?, connections, pace })
    }

    pub(crate) fn stream(&self, server: &Server) -> Stream {
        let stream = self.workload.stream(&server.destination(), &server.requester());
        Stream { connections: self.connections, pace: self.pace, ..stream }
    }

    /// Fetches every object twice and compares every byte: once as a miss, once as a hit.
    pub(crate) fn preload(&self, server: &Server) -> Result<()> {
        let (to, requester) = (server.destination(), server.requester());
        (0..2).try_for_each(|_| self.workload.for_each_object(&to, &requester, Operation::Get))
    }
}

/// How long a command measures. Each command has its own defaults.
#[derive(Clone, Copy, Debug, clap::Args, serde::Serialize)]
#[command(next_help_heading = "Rounds")]
pub(crate) struct Rounds {
    /// Rounds of each case on each server.
    #[arg(long, default_value_t = 7, value_parser = within(1, ROUNDS_MAX))]
    pub rounds: usize,
    /// The measured phase of a round.
    #[arg(long, default_value_t = 1000, value_parser = within(1, DURATION_MS_MAX))]
    pub duration_ms: u64,
    /// The warm-up phase before it.
    #[arg(long, default_value_t = 100, value_parser = within(0, DURATION_MS_MAX))]
    pub warm_up_ms: u64,
}

impl Rounds {
    pub(crate) fn phases(&self, cores: Vec<usize>) -> Phases {
        let [warm_up, measured] = [self.warm_up_ms, self.duration_ms].map(Duration::from_millis);
        Phases { warm_up, measured, cores, busy_poll: true }
    }
}

/// The node that a command starts.
#[derive(Clone, Debug, clap::Args, serde::Serialize)]
#[command(next_help_heading = "Node")]
pub(crate) struct NodeOptions {
    /// The nilas-server to measure; built from this checkout by default.
    #[arg(long)]
    #[serde(skip)]
    pub server_binary: Option<PathBuf>,
    /// Its ring: auto, io_uring or epoll.
    #[arg(long, default_value = "io_uring")]
    pub ring: String,
}

impl NodeOptions {
    /// The binary's absolute path, after building it if none was given.
    pub(crate) fn binary(&self) -> Result<PathBuf> {
        let Some(binary) = &self.server_binary else { return build_node() };
        let missing = |error| Error::Failed(format!("{}: {error}", binary.display()));
        binary.canonicalize().map_err(missing)
    }

    /// A node on the first `shards` cores, before the files under `root`.
    pub(crate) fn plan(&self, root: &Path, shards: usize) -> Result<NodePlan> {
        Ok(NodePlan {
            binary: Some(self.binary()?),
            origin: NodeOrigin::Folder(root.to_owned()),
            cores: usable_cores()?.into_iter().take(shards).collect(),
            shards,
            ring: self.ring.clone(),
            data_bytes: "256MiB".to_owned(),
            flags: Vec::new(),
            config: String::new(),
        })
    }
}

/// Cases with their files, and one load thread on the last core.
pub(crate) struct Testbed {
    pub(crate) cases: Vec<Case>,
    pub(crate) phases: Phases,
    pub(crate) rounds: usize,
    pub(crate) announces_rounds: bool,
    folder: TempDir,
}

impl Testbed {
    pub(crate) fn new(names: &[impl AsRef<str>], rounds: Rounds) -> Result<Testbed> {
        let (mut cases, folder) = (Vec::<Case>::new(), object_folder(&[])?);
        for name in names.iter().map(AsRef::as_ref) {
            if cases.iter().all(|case| case.name != name) {
                cases.push(Case::named(name)?);
            }
        }
        cases.iter().try_for_each(|case| case.workload.write_files(folder.path()))?;
        let phases = rounds.phases(usable_cores()?.pop().into_iter().collect());
        Ok(Testbed { cases, phases, rounds: rounds.rounds, announces_rounds: true, folder })
    }

    pub(crate) fn root(&self) -> &Path {
        self.folder.path()
    }

    /// The server, with the objects of all cases in its cache.
    pub(crate) fn preloaded(&self, server: Server) -> Result<Server> {
        self.cases.iter().try_for_each(|case| case.preload(&server))?;
        Ok(server)
    }

    /// One round of a case, in which a node must not ask its origin.
    pub(crate) fn warm_round(&self, run: &mut Run, case: &Case, server: &Server) -> Result<()> {
        let round = server.observer().round(&[case.stream(server)], &self.phases)?;
        if round.0.get(&Metric::OriginRequests).is_some_and(|asked| *asked > 0.0) {
            return Err(not_warm(server.name));
        }
        run.add(case.name, (server.name, &server.version), round);
        Ok(())
    }

    /// The round numbers, each announced on standard error.
    pub(crate) fn each_round(&self) -> impl Iterator<Item = usize> {
        (1..=self.rounds).inspect(|round| {
            if self.announces_rounds {
                progress(&format!("round {round} of {}", self.rounds));
            }
        })
    }

    /// Measures every case on every server, round by round. Each round starts new processes:
    /// a process keeps the luck of its memory layout, so its rounds are not independent samples.
    pub(crate) fn interleave(
        &self,
        run: &mut Run,
        starts: &[&dyn Fn() -> Result<Server>],
    ) -> Result<()> {
        for _ in self.each_round() {
            let servers = shuffled(starts).into_iter().map(|start| self.preloaded(start()?));
            let servers = servers.collect::<Result<Vec<_>>>()?;
            for case in &self.cases {
                shuffled(&servers).iter().try_for_each(|it| self.warm_round(run, case, it))?;
            }
        }
        Ok(())
    }
}

pub(crate) fn not_warm(server: &str) -> Error {
    Error::Answer(format!("{server} asked its origin in a round that was to be warm"))
}

/// A random order, so that no server always runs first or always follows the same one.
pub(crate) fn shuffled<T>(items: impl IntoIterator<Item = T>) -> Vec<T> {
    let mut items: Vec<T> = items.into_iter().collect();
    Rng::from_seed(Clock::system().wall().0).shuffle(&mut items);
    items
}

/// A line on standard error; one that cannot be written is no reason to lose the run.
pub(crate) fn progress(line: &str) {
    let _ = writeln!(std::io::stderr(), "{line}");
}
