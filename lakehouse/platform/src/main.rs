//! `nilas-platform`: the built-in catalog, workers, containers and databases.

mod containers;
mod databases;
mod hints;
mod maintenance;
mod products;
mod routes;
mod server;
mod shared;
mod workers;

use nilas_launcher::{kubernetes, sandbox};

use crate::shared::{harness, pods, supervisor};

fn main() -> std::process::ExitCode {
    match std::env::args_os().nth(1) {
        Some(command) if command == harness::COMMAND => harness::main(),
        Some(command) if command == sandbox::PARENT_COMMAND => sandbox::run_parent(),
        Some(command) if command == supervisor::COMMAND => supervisor::main(),
        Some(command) if command == kubernetes::PARENT_COMMAND => pods::main(),
        _ => server::run(),
    }
}
