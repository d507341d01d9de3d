//! `cargo verify`: every check of the tree. `--quick` leaves out what needs Python. Fails if any
//! check fails; its last line is `N passed, N failed`.

use std::process::ExitCode;

use clap::Parser;

/// Runs every check of the tree.
#[derive(Parser)]
struct Arguments {
    /// Leave out what needs Python.
    #[arg(long)]
    quick: bool,
    /// Run the tests that are too long for CI, and only those.
    #[arg(long, conflicts_with = "quick")]
    long: bool,
}

fn main() -> ExitCode {
    // The alias takes arguments with and without a leading `--`.
    let arguments = Arguments::parse_from(std::env::args().filter(|argument| argument != "--"));
    let root = nilas_checks::root();
    let passed = match arguments.long {
        true => nilas_checks::verify::run_long(root),
        false => nilas_checks::verify::run(root, arguments.quick),
    };
    if passed { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}
