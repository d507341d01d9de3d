//! `nilas-platform`: the built-in catalog, and workers.

mod error;
mod platform;
mod routes;
mod server;

fn main() -> std::process::ExitCode {
    server::run()
}
