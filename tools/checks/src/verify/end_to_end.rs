//! Runs the pytest suite in `tools/end_to_end`: most tests in parallel, then those marked `alone`.

use std::io;
use std::path::Path;
use std::process::Command;

use super::count::Count;
use super::plan::Plan;
use super::step;
use crate::python;

/// A file stays with one worker, which has an origin of its own.
const IN_PARALLEL: [&str; 2] = ["--numprocesses=2", "--dist=loadfile"];
/// The exit status of pytest when no test is selected.
const NO_TESTS: i32 = 5;

pub(super) fn run(root: &Path, interpreter: &Path, plan: &Plan) -> io::Result<Count> {
    let length = if plan.long { "long" } else { "not long" };
    let pytest = |(company, arguments): (&str, &[&str])| {
        let mut command = Command::new(interpreter);
        command.args(["-m", "pytest", "--color=no", "--durations=5"]).args(arguments);
        // The packages are installed without bytecode, and each process would compile them again.
        command.env_remove("PYTHONDONTWRITEBYTECODE");
        command.arg("-m").arg(format!("{length} and {company}"));
        command.args(plan.filter().map(|word| format!("-k={word}")));
        let (count, status) = step::run_counting(command.current_dir(python::folder(root)))?;
        let is_empty = plan.filter().is_some() && status.code() == Some(NO_TESTS);
        Ok(if is_empty { count } else { count.with_outcome(status.success()) })
    };
    [("not alone", &IN_PARALLEL[..]), ("alone", &[])].into_iter().map(pytest).sum()
}
