//! Starts the engine wave, which is Python: `lakehouse.wave` in tools/end_to_end.

use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use nilas_checks::python;

use crate::cleanup::tracked;
use crate::error::{Doing, Error, Result};
use crate::keep::Keep;
use crate::run::Ratio;
use crate::server::build_node;

const WAVE: &str = "lakehouse.wave";
const BINARY_FLAG: &str = "--server-binary";
const RECORD_FLAG: &str = "--record";
/// Options whose value is a path, beside those that name a binary.
const PATH_FLAGS: [&str; 5] = [RECORD_FLAG, "--baseline-binary", "--plot", "--replay", "--trace"];
pub(crate) const NODE: Binary = Binary { flag: BINARY_FLAG, build: build_node };

/// A program that a module starts: the option that names it, and how to build it otherwise.
pub(crate) struct Binary {
    pub(crate) flag: &'static str,
    pub(crate) build: fn() -> Result<PathBuf>,
}

/// The command that runs a Python module of tools/end_to_end.
pub(crate) fn command(module: &str) -> Result<Command> {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).parent().expect("perf is in the tree");
    let interpreter = match std::env::var_os("NILAS_PYTHON") {
        Some(interpreter) => interpreter.into(),
        None => python::prepare(root).doing("preparing Python (or set NILAS_PYTHON)")?,
    };
    let mut command = Command::new(interpreter);
    command.args(["-m", module]).current_dir(python::folder(root));
    command.stderr(Stdio::inherit());
    Ok(command)
}

/// Runs it to its end; gives its standard output unless that is inherited.
fn finish(command: &mut Command) -> Result<Vec<u8>> {
    // Its tables and devices take gigabytes, and a signal leaves it no time to remove them.
    let folder = tracked(tempfile::tempdir).doing("making a temporary folder")?;
    command.env("TMPDIR", folder.path());
    let output = command.output().doing("starting Python (see NILAS_PYTHON)")?;
    let failed = || Error::Failed(format!("the measurement failed ({})", output.status));
    if output.status.success() { Ok(output.stdout) } else { Err(failed()) }
}

/// Runs it with `arguments`, on a build of this checkout unless they name a binary.
pub(crate) fn run(arguments: &[String]) -> Result<()> {
    run_module(WAVE, arguments, &[NODE])
}

/// Runs a module with `arguments`, and builds each of `binaries` that they do not name.
pub(crate) fn run_module(module: &str, arguments: &[String], binaries: &[Binary]) -> Result<()> {
    let (mut command, mut named, mut rest) = (command(module)?, Vec::new(), arguments.iter());
    while let Some(argument) = rest.next() {
        let (flag, value) =
            argument.split_once('=').map_or((argument.as_str(), None), |it| (it.0, Some(it.1)));
        if PATH_FLAGS.contains(&flag) || binaries.iter().any(|binary| binary.flag == flag) {
            // The module runs in another directory.
            let path = value.or_else(|| rest.next().map(String::as_str)).unwrap_or_default();
            command.arg(flag).arg(std::path::absolute(path).doing(flag)?);
            named.push(flag);
        } else {
            command.arg(argument);
        }
    }
    if !arguments.iter().any(|argument| argument == "--help" || argument == "-h") {
        for binary in binaries.iter().filter(|binary| !named.contains(&binary.flag)) {
            command.arg(binary.flag).arg((binary.build)()?);
        }
    }
    finish(command.stdout(Stdio::inherit())).map(drop)
}

/// Runs it for its ratios.
pub(crate) fn ratios(binary: &Path, keep: &Keep) -> Result<Vec<Ratio>> {
    #[derive(serde::Deserialize)]
    struct Line {
        ratios: Vec<Ratio>,
    }
    let mut command = command(WAVE)?;
    command.arg(RECORD_FLAG).arg(std::path::absolute(&keep.record).doing(RECORD_FLAG)?);
    command.args(keep.no_record.then_some("--no-record"));
    let line = finish(command.args(["--json", BINARY_FLAG]).arg(binary))?;
    let unreadable = |error| Error::Failed(format!("the wave printed no ratios: {error}"));
    Ok(serde_json::from_slice::<Line>(&line).map_err(unreadable)?.ratios)
}

/// Runs warm TPC-H on a cluster and on a single node, and returns the line of JSON that it prints.
pub(crate) fn on_cluster(binary: &Path, flags: &[String]) -> Result<Vec<u8>> {
    finish(command("lakehouse.wave.cluster")?.args(flags).arg(BINARY_FLAG).arg(binary))
}
