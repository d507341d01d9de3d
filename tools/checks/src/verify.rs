//! Runs the checks of the tree, each under its heading and with its time. A failure does not stop the
//! other steps, except for a failed build. The end lists what was skipped, and counts the tests.

mod background;
mod clippy;
mod count;
mod demo;
mod end_to_end;
mod machine;
mod plan;
mod python_lint;
mod rust_tests;
mod simulations;
mod skips;
mod step;

use std::io;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::thread;

use nilas_base::Clock;

pub use plan::{Plan, STEPS};

use crate::tidy::{self, Weight};
use background::{Background, Job};
use count::Count;
use rust_tests::RustTests;
use step::Verifier;

/// Runs CI's checks in the tree at `root`; `quick` leaves out what needs Python. Returns whether all passed.
pub fn run(root: &Path, quick: bool) -> bool {
    run_plan(root, &Plan { quick, ..Plan::default() })
}

/// Runs the steps of `plan`. Returns whether all passed.
pub fn run_plan(root: &Path, plan: &Plan) -> bool {
    machine::raise_open_files();
    let mut verifier = Verifier::new(Clock::system());
    if plan.includes("format") || plan.includes("clippy") {
        verifier.step("toolchain", || toolchain(root));
    }
    thread::scope(|scope| {
        // Packages come over the network while the compiler has the cores.
        let python = plan.needs_python().then(|| scope.spawn(|| end_to_end::prepare(root, plan)));
        let python = || python.map(|it| it.join().expect("preparing Python does not panic"));
        if plan.includes("format") {
            verifier.step("format", || step::cargo(root, &["fmt", "--all", "--check"]));
        }
        if plan.includes("tidy") {
            verifier.step("tidy", || check_tree(root));
        }
        build_and_test(&mut verifier, root, plan, python);
    });
    verifier.finish()
}

fn build_and_test(
    verifier: &mut Verifier,
    root: &Path,
    plan: &Plan,
    python: impl FnOnce() -> Option<io::Result<PathBuf>>,
) {
    let needs_build = plan.includes("rust") || plan.includes("end-to-end");
    if needs_build && !verifier.step("build", || rust_tests::build_programs(root)) {
        return;
    }
    // The demo goes through cargo, so it would wait for a build in the background.
    if plan.includes("demo") {
        verifier.step("demo", || demo::check(root));
    }
    let tests = RustTests::new(root);
    let mut steps: Vec<(_, Job<'_>)> = Vec::new();
    if plan.includes("rust") {
        let job = |text: &mut String| tests.run_untimed(plan, |it| text.extend([it, "\n"]));
        steps.push(("rust-untimed", Box::new(job)));
    }
    if plan.includes("simulation") {
        steps.extend(simulations::steps(root, plan.long));
    }
    if plan.includes("clippy") {
        steps.push(("clippy", background::command(clippy::command(root, needs_build))));
    }
    let python = thread::scope(|scope| {
        let background = Background::start(scope, steps);
        // The end-to-end tests come first, so that the unit tests are compiled while those wait.
        let python = python().and_then(|python| python_steps(verifier, root, plan, python));
        if plan.includes("rust") {
            verifier.step("rust", || tests.run_timed(plan));
        }
        background.finish(verifier);
        python
    });
    if let Some(python) = python.filter(|_| plan.includes("end-to-end")) {
        verifier.step("alone", || end_to_end::run_alone(root, &python, plan));
    }
}

/// Returns the interpreter, unless it could not be prepared.
fn python_steps(
    verifier: &mut Verifier,
    root: &Path,
    plan: &Plan,
    python: io::Result<PathBuf>,
) -> Option<PathBuf> {
    let python = match python {
        Ok(python) => python,
        Err(error) if error.kind() == io::ErrorKind::Unsupported => {
            let skip = format!("all end-to-end tests, python-lint and js-lint: {error}");
            verifier.step("python", || Ok(Count::skipped(&skip)));
            return None;
        }
        Err(error) => {
            verifier.step("python", || Err(error));
            return None;
        }
    };
    if plan.includes("python-lint") {
        verifier.step("python-lint", || python_lint::check(root, &python));
        // It is started from Python, and the length of `STEPS` is part of a released type.
        let mut lint = end_to_end::module(root, &python, "lakehouse.javascript_lint");
        verifier.step("js-lint", || step::run(&mut lint));
    }
    if plan.includes("end-to-end") {
        verifier.step("end-to-end", || end_to_end::run_in_parallel(root, &python, plan));
    }
    Some(python)
}

/// A minimal installation of Rust comes without the formatter and the linter.
fn toolchain(root: &Path) -> io::Result<Count> {
    let is_there = |tool: &str| {
        let asked = step::cargo_command(root).args([tool, "--version"]).output();
        asked.is_ok_and(|answer| answer.status.success())
    };
    if is_there("fmt") && is_there("clippy") {
        return Ok(Count::PASSED);
    }
    step::say("installing with rustup: rustfmt clippy");
    let mut install = Command::new("rustup");
    step::run(install.args(["component", "add", "rustfmt", "clippy"]).current_dir(root))
}

fn check_tree(root: &Path) -> io::Result<Count> {
    let findings = tidy::check(root)?;
    for finding in &findings {
        step::say(&finding.to_string());
    }
    let failed = findings.iter().filter(|finding| finding.weight == Weight::Failure).count();
    Ok(if failed == 0 {
        Count::PASSED
    } else {
        Count { failed: failed as u64, ..Count::default() }
    })
}
