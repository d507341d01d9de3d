//! SQL on Iceberg tables, read and written through a Nilas node.
//! Each module imports only from the layers after its own: `server`, `relocate`; `http`; `flight`, `vectors`; `rows`;
//! `sql`; `graph`, `ingest`; `search`; `write`; `scan`; `service`; `operators`; `lakehouse`; `memory`, `text`; `error`,
//! `type_names`. `cargo tidy` checks that.
//! Free async functions are `pub(crate)`: the compiler generates the code of `pub` ones even if no test calls them.

mod error;
mod flight;
mod graph;
mod http;
mod ingest;
mod lakehouse;
mod memory;
mod operators;
mod relocate;
mod rows;
mod scan;
mod search;
mod server;
mod service;
mod sql;
mod text;
mod type_names;
mod vectors;
mod write;

use nilas_http::caller;

#[global_allocator]
static ALLOCATOR: memory::Allocator = memory::Allocator;

fn main() -> std::process::ExitCode {
    relocate::run_if_requested().unwrap_or_else(server::run)
}
