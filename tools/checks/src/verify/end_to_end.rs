//! Runs the pytest suite in `tools/end_to_end`: most tests in parallel, then those marked `alone`.

use std::io;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use super::count::Count;
use super::plan::Plan;
use super::{machine, step};
use crate::python;

/// A file stays with one worker, which has an origin of its own. Default tests wait about half of their time.
const IN_PARALLEL: [&str; 2] = ["--numprocesses=4", "--dist=loadfile"];
/// Three workers keep two cores busy with the long tests, and their nodes fit an ordinary user's locked memory.
const FEWER_IN_PARALLEL: [&str; 2] = ["--numprocesses=3", "--dist=loadfile"];
/// The exit status of pytest when no test is selected.
const NO_TESTS: i32 = 5;

/// Makes the Python environment and returns its interpreter. Before a full run, it also installs or builds the programs
/// that tests would otherwise get on first use.
pub(super) fn prepare(root: &Path, plan: &Plan) -> io::Result<PathBuf> {
    let interpreter = python::prepare(root)?;
    if plan.only.is_none() || plan.long && plan.filter().is_none() {
        let mut command = module(root, &interpreter, "lakehouse.prepare");
        // A failure here is reported by the tests that need the missing program.
        command.args(plan.long.then_some("--long")).stdout(Stdio::null()).status()?;
    }
    Ok(interpreter)
}

pub(super) fn module(root: &Path, interpreter: &Path, name: &str) -> Command {
    let mut command = nilas_base::source_tree::without_package_variables(interpreter);
    // The packages are installed without bytecode, and each process would compile them again.
    command.env_remove("PYTHONDONTWRITEBYTECODE");
    command.envs(machine::temporary_directory());
    command.args(["-m", name]).current_dir(python::folder(root)).stdin(Stdio::null());
    command
}

pub(super) fn run_in_parallel(root: &Path, interpreter: &Path, plan: &Plan) -> io::Result<Count> {
    let workers =
        if plan.long || machine::has_few_rings() { FEWER_IN_PARALLEL } else { IN_PARALLEL };
    let mut command = module(root, interpreter, "pytest");
    command.args(workers).arg(file_times(root, "file_times.csv"));
    pytest(&mut command, plan, "not alone")
}

/// Runs the tests with a time limit that other work could break.
pub(super) fn run_alone(root: &Path, interpreter: &Path, plan: &Plan) -> io::Result<Count> {
    let mut command = module(root, interpreter, "pytest");
    pytest(command.arg(file_times(root, "file_times_alone.csv")), plan, "alone")
}

fn file_times(root: &Path, name: &str) -> String {
    format!("--file-times={}", root.join("target").join(name).display())
}

fn pytest(command: &mut Command, plan: &Plan, marker: &str) -> io::Result<Count> {
    let markers = format!("{} and {marker}", selected_markers(plan));
    command.args(["--color=no", "--durations=5", "-m", &markers]);
    command.args(plan.filter().map(|word| format!("-k={word}")));
    let (count, ended) = step::run_counting(command)?;
    let is_empty = plan.filter().is_some() && ended.status.code() == Some(NO_TESTS);
    Ok(if is_empty { count } else { count.ended(&ended) })
}

/// A word selects the detailed tests too, so that one command checks a change to an area.
fn selected_markers(plan: &Plan) -> &'static str {
    match (plan.long, plan.filter()) {
        (false, None) => "not long and not detailed",
        (true, None) => "(long or detailed)",
        (false, Some(_)) => "not long",
        (true, Some(_)) => "long",
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tests_that_call_cargo_do_not_inherit_package_variables() {
        let command = module(nilas_base::source_tree::root(), Path::new("python3"), "pytest");
        let is_removed = |name: &str| command.get_envs().any(|it| it == (name.as_ref(), None));
        for name in ["CARGO_PKG_NAME", "CARGO_MANIFEST_DIR"] {
            assert_eq!(is_removed(name), std::env::var_os(name).is_some(), "{name}");
        }
    }
}
