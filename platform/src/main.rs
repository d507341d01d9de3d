//! `nilas-platform`: the built-in catalog, workers, containers and databases.

mod check;
mod containers;
mod credentials;
mod database;
mod databases;
mod error;
mod events;
mod feed;
mod gateway;
mod harness;
mod hints;
mod id;
mod jobs;
mod logs;
mod mutation;
mod platform;
mod pods;
mod queues;
mod record;
mod registry;
mod routes;
mod runner;
mod schedule;
mod sdk;
mod semaphores;
mod server;
mod services;
mod state;
mod supervisor;
mod tables;
mod upkeep;
mod workers;

use nilas_launcher::{kubernetes, sandbox};

fn main() -> std::process::ExitCode {
    match std::env::args_os().nth(1) {
        Some(command) if command == harness::COMMAND => harness::main(),
        Some(command) if command == sandbox::PARENT_COMMAND => sandbox::run_parent(),
        Some(command) if command == supervisor::COMMAND => supervisor::main(),
        Some(command) if command == kubernetes::PARENT_COMMAND => pods::main(),
        _ => server::run(),
    }
}
