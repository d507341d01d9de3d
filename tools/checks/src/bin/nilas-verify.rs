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
    /// Test only the node, in the `quick` profile (`cargo node`): its crates, the crate in one folder such as engine/cache,
    /// the tests whose name contains a word, or an end-to-end file such as test_tls.py. Further words go to pytest, or
    /// select among the crate's tests.
    #[arg(long, value_name = "PART", num_args = 0.., allow_hyphen_values = true, exclusive = true)]
    node: Option<Vec<String>>,
}

fn only_help() -> String {
    let steps = STEPS.join(", ");
    format!("Run one step ({steps}), or the tests whose crate, file or name contains PART")
}

fn main() -> ExitCode {
    // The alias takes arguments with and without a leading `--`.
    let Arguments { quick, long, only, node } =
        Arguments::parse_from(std::env::args().filter(|argument| argument != "--"));
    let passed = match node {
        Some(words) => verify::run_node(nilas_base::source_tree::root(), &words),
        None => verify::run(nilas_base::source_tree::root(), &Plan { long, quick, only }),
    };
    if passed { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}
