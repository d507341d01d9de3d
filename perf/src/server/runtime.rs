//! A peer on another runtime: this program, started again to run a server of `peers::runtime`.

use std::path::Path;

use super::{Launch, Server};
use crate::error::Result;

/// A runtime that `peers` compares the node with.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub enum Runtime {
    /// glommio, by its own API (feature `glommio`).
    Glommio,
    /// hyper on tokio's current-thread runtime (feature `hyper`).
    Hyper,
}

impl Runtime {
    /// Its name in tables and records.
    pub fn name(self) -> &'static str {
        match self {
            Runtime::Glommio => "glommio",
            Runtime::Hyper => "hyper",
        }
    }

    /// Whether its feature is built into this program.
    pub(crate) fn is_built(self) -> bool {
        match self {
            Runtime::Glommio => cfg!(feature = "glommio"),
            Runtime::Hyper => cfg!(feature = "hyper"),
        }
    }
}

/// Starts the minimal server on `runtime`, serving what is under `root` from memory.
pub(crate) fn start_runtime(runtime: Runtime, root: &Path, core: usize) -> Result<Server> {
    let mut launch = Launch::of_this_program(runtime.name(), "runtime-server")?;
    launch.command.arg("--root").arg(root).arg("--runtime").arg(runtime.name());
    Server::launch(launch, &[core])
}
