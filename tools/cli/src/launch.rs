//! `nilas demo` and `nilas lab` hand the process over to `nilas-demo` and `nilas-lab`, so that
//! `nilas` itself links no query engine and needs no Python.

use std::os::unix::process::CommandExt;
use std::process::Command;

use clap::Args;
use nilas_base::source_tree::{cargo, root};

use crate::exit::Failure;

#[derive(Args)]
pub(crate) struct DemoArguments {
    /// Exit after the two queries instead of leaving the node running
    #[arg(long)]
    once: bool,
    /// Run it on a cluster of this many nodes, and kill one
    #[arg(long, value_name = "N")]
    nodes: Option<u16>,
}

impl DemoArguments {
    pub(crate) fn exec(self, json: bool) -> Failure {
        let nodes = self.nodes.map(|nodes| format!("--nodes={nodes}"));
        exec("demo", self.once.then(|| "--once".to_owned()).into_iter().chain(nodes), json)
    }
}

/// The options of the lab.
#[derive(Args)]
pub struct LabArguments {
    /// TPC-H scale factor: 0.1 is 35 MB, 1 is 350 MB
    #[arg(long, default_value = "0.1", value_parser = parse_scale)]
    scale: f64,
    /// Latency to add to each request from the node to the origin
    #[arg(long, default_value_t = 0, value_name = "MS")]
    latency_ms: u64,
}

impl LabArguments {
    /// The options as flags, to pass on.
    pub fn flags(&self) -> [String; 2] {
        [format!("--scale={}", self.scale), format!("--latency-ms={}", self.latency_ms)]
    }

    pub(crate) fn exec(self, json: bool) -> Failure {
        exec("lab", self.flags(), json)
    }
}

fn parse_scale(text: &str) -> Result<f64, &'static str> {
    text.parse()
        .ok()
        .filter(|it: &f64| it.is_finite() && *it > 0.0)
        .ok_or("expected a positive number")
}

/// Whether Cargo started this process, and the source tree is still there.
pub(crate) fn is_under_cargo() -> bool {
    std::env::var_os("CARGO").is_some() && root().is_dir()
}

/// Runs the program beside this one, or else builds it. Returns only if neither works.
fn exec(name: &str, flags: impl IntoIterator<Item = String>, json: bool) -> Failure {
    let sibling =
        std::env::current_exe().unwrap_or_default().with_file_name(format!("nilas-{name}"));
    // Under `cargo nilas` the sibling may be out of date.
    let mut command = if !is_under_cargo() && sibling.is_file() {
        Command::new(sibling)
    } else {
        let mut cargo = cargo();
        cargo.arg(name);
        cargo
    };
    let error = command.args(flags).args(json.then_some("--json")).exec();
    format!("cannot start nilas-{name}: {error}; run `cargo {name}` in a source checkout of Nilas")
        .into()
}
