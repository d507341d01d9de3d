//! Finds Python and Node. What is on the `PATH` may be a shim of a version manager or part of a virtual environment,
//! so each is asked where it is really installed.

use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::Duration;

use nilas_launcher::sandbox::{Mount, Spec};
use serde::Deserialize;
use tokio::process::Command;

use crate::shared::harness::Failure;

const PYTHON_QUERY: &str = "import json, os, sys; real = os.path.realpath; \
    print(json.dumps([real(sys.executable), real(sys.base_prefix), sys.version]))";
const NODE_QUERY: &str =
    "JSON.stringify([process.execPath, path.resolve(process.execPath, '../..'), process.version])";
const QUERY_TIME_MAX: Duration = Duration::from_secs(60);
/// The parts of an installation that a sandbox sees. The prefix itself may be a home directory.
const SHARED_DIRECTORIES: [&str; 5] = ["bin", "lib", "lib64", "include", "ssl"];
const SYSTEM_PATH: &str = "/usr/local/bin:/usr/bin:/bin";

#[derive(Deserialize)]
struct Runtime {
    program: PathBuf,
    prefix: PathBuf,
    version: String,
}

pub(super) struct Runtimes {
    python: Option<Runtime>,
    node: Option<Runtime>,
    /// What sandboxes need to run them.
    paths: Vec<PathBuf>,
}

impl Runtimes {
    pub(super) async fn find() -> Self {
        let (python, node) = tokio::join!(
            query("python3", &["-I", "-c", PYTHON_QUERY]),
            query("node", &["-p", NODE_QUERY])
        );
        let mut paths = Vec::new();
        for runtime in python.iter().chain(&node) {
            paths.extend(SHARED_DIRECTORIES.map(|name| runtime.prefix.join(name)));
            paths.push(runtime.program.clone());
        }
        paths.retain(|path| path.exists());
        paths.sort();
        paths.dedup_by(|later, earlier| later.starts_with(earlier));
        Self { python, node, paths }
    }

    pub(super) fn python(&self) -> Result<&Path, Failure> {
        self.python.as_ref().map(|it| &*it.program).ok_or_else(|| missing("python3"))
    }

    pub(super) fn node(&self) -> Result<&Path, Failure> {
        self.node.as_ref().map(|it| &*it.program).ok_or_else(|| missing("node"))
    }

    /// The npm that belongs to Node.
    pub(super) fn npm(&self) -> Result<PathBuf, Failure> {
        Some(self.node()?.with_file_name("npm"))
            .filter(|it| it.exists())
            .ok_or_else(|| missing("npm"))
    }

    /// Installed packages work only with these versions.
    pub(super) fn versions(&self) -> impl Iterator<Item = &str> {
        self.python.iter().chain(&self.node).map(|runtime| &*runtime.version)
    }

    /// Makes both available in a sandbox.
    pub(super) fn add_to(&self, spec: &mut Spec) {
        spec.mounts.extend(self.paths.iter().map(|path| Mount::read_only(path, path)));
        let directories = self.python.iter().chain(&self.node).filter_map(|it| it.program.parent());
        let own =
            directories.filter(|it| !SYSTEM_PATH.split(':').any(|name| *it == Path::new(name)));
        let path: String = own.map(|directory| format!("{}:", directory.display())).collect();
        spec.environment.insert("PATH".into(), path + SYSTEM_PATH);
        set_locale(spec);
    }
}

/// A run must give the same rows on every machine.
pub(super) fn set_locale(spec: &mut Spec) {
    spec.environment.insert("LANG".into(), "C.UTF-8".into());
    spec.environment.insert("TZ".into(), "UTC".into());
}

async fn query(program: &str, arguments: &[&str]) -> Option<Runtime> {
    let output =
        Command::new(program).args(arguments).stdin(Stdio::null()).kill_on_drop(true).output();
    let output = tokio::time::timeout(QUERY_TIME_MAX, output).await.ok()?.ok()?;
    serde_json::from_slice(&output.stdout).ok()
}

fn missing(program: &str) -> Failure {
    Failure::retryable(format!(
        "no working {program} is on the platform's PATH; install it, and restart nilas-platform"
    ))
}
