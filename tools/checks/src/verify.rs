//! Runs the checks of the tree, each under its heading and with its time. A failure does not stop the
//! other steps, except for a failed build. The end lists what was skipped, and counts the tests.

mod background;
mod build;
mod clippy;
mod count;
mod demo;
mod end_to_end;
mod machine;
mod node;
mod plan;
mod process;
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

pub use node::run as run_node;
pub use plan::{Plan, STEPS};

use background::{Background, Job};
use count::Count;
use rust_tests::RustTests;
use step::Verifier;

/// Runs the steps of `plan`. Returns whether all passed.
pub fn run(root: &Path, plan: &Plan) -> bool {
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
            verifier.step("tidy", || step::cargo(root, &["--quiet", "tidy"]));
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
    let cargo = || workspace_build(root, plan);
    let tests = RustTests::new(root, &cargo);
    let needs_build = plan.includes("rust") || plan.includes("end-to-end");
    if needs_build && !verifier.step("build", || tests.build_programs()) {
        return;
    }
    let steps = background_steps(root, plan, &tests);
    let python = thread::scope(|scope| {
        let background = Background::start(scope, steps);
        if plan.includes("demo") {
            verifier.step("demo", || demo::check(root, needs_build));
        }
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

/// A whole run uses CI's wrapper of the compiler. It gives up incremental builds, which a part needs after an edit.
fn workspace_build(root: &Path, plan: &Plan) -> Command {
    let mut cargo = step::cargo_command(root);
    cargo.args(["build", "--workspace"]);
    if plan.only.is_none() && std::env::var_os("RUSTC_WRAPPER").is_none() {
        cargo.env("RUSTC_WRAPPER", step::compiler_wrapper());
    }
    cargo
}

fn background_steps<'a>(
    root: &'a Path,
    plan: &'a Plan,
    tests: &'a RustTests<'a>,
) -> Vec<(&'static str, Job<'a>)> {
    let mut steps: Vec<(_, Job<'_>)> = Vec::new();
    if plan.includes("rust") {
        steps.push(("build-tests", Box::new(|_| tests.build_step())));
        let job = |text: &mut String| tests.run_untimed(plan, |it| text.extend([it, "\n"]));
        steps.push(("rust-untimed", Box::new(job)));
    }
    if plan.includes("simulation") {
        steps.extend(simulations::steps(root, plan.long));
    }
    if plan.includes("clippy") {
        let build = || plan.includes("rust").then(|| tests.build()).transpose();
        steps.push(("clippy", Box::new(move |text| clippy::check(root, build()?, text))));
    }
    steps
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
