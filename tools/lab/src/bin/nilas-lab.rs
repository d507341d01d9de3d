//! `cargo lab`: a real lakehouse on this machine: SeaweedFS as origin and catalog, TPC-H tables in
//! Iceberg, the node before them, and `nilas-query`. It prints how to connect and runs until Ctrl-C.
//! The work is done by `lakehouse.lab` in tools/end_to_end, which the tests share.
#![allow(clippy::print_stderr, reason = "a tool that speaks to a terminal")]

use std::io;
use std::os::unix::process::CommandExt;
use std::process::{Command, ExitCode};

use clap::Parser;
use nilas_base::source_tree::{cargo, root};
use nilas_checks::python;
use nilas_tools::launch::LabArguments;

/// Start a local lakehouse: S3 origin, catalog, TPC-H tables, a node and nilas-query.
#[derive(Parser)]
struct Arguments {
    #[command(flatten)]
    lab: LabArguments,
    /// Print the addresses and keys as one line of JSON.
    #[arg(long)]
    json: bool,
}

fn main() -> ExitCode {
    let arguments = Arguments::parse_from(std::env::args().filter(|argument| argument != "--"));
    match run(&arguments) {
        Ok(never) => match never {},
        Err(error) => {
            eprintln!("the lab could not be set up: {error}");
            ExitCode::FAILURE
        }
    }
}

fn run(arguments: &Arguments) -> io::Result<std::convert::Infallible> {
    let mut build = cargo();
    build.arg("build");
    // Not quiet: the first build of `nilas-query` takes minutes.
    build.args(
        ["nilas", "nilas-server", "nilas-query", "nilas-recorder"].map(|it| format!("--bin={it}")),
    );
    if !build.status()?.success() {
        return Err(io::Error::other("the programs did not build"));
    }
    let interpreter = python::prepare(root())?;
    let mut lab = Command::new(interpreter);
    lab.args(["-m", "lakehouse.lab"])
        .args(arguments.lab.flags())
        .args(arguments.json.then_some("--json"))
        .current_dir(python::folder(root()));
    // The lab takes this process's place, so that Ctrl-C reaches it and nothing is in between.
    Err(lab.exec())
}
