//! `nilas-platform`: the built-in catalog, and workers.

mod database;
mod error;
mod events;
mod feed;
mod hints;
mod jobs;
mod mutation;
mod platform;
mod queues;
mod record;
mod registry;
mod routes;
mod schedule;
mod server;
mod state;
mod tables;
mod workers;

fn main() -> std::process::ExitCode {
    server::run()
}
