//! `cargo verify`: every check of the tree. `--quick` leaves out what needs Python. Fails if any
//! check fails; its last line is `N passed, N failed`.

use std::process::ExitCode;

use clap::Parser;
use nilas_checks::verify::{self, Plan, STEPS};

/// Runs every check of the tree.
#[derive(Parser)]
struct Arguments {
    /// Leave out what needs Python.
    #[arg(long)]
    quick: bool,
    /// Run the tests that are too long for CI, and only those.
    #[arg(long)]
    long: bool,
    #[arg(long, value_name = "PART", help = only_help())]
    only: Option<String>,
}

fn only_help() -> String {
    let steps = STEPS.join(", ");
    format!("Run one step ({steps}), or the tests whose crate, file or name contains PART")
}

fn main() -> ExitCode {
    // The alias takes arguments with and without a leading `--`.
    let Arguments { quick, long, only } =
        Arguments::parse_from(std::env::args().filter(|argument| argument != "--"));
    let passed = verify::run_plan(nilas_checks::root(), &Plan { long, quick, only });
    if passed { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}
