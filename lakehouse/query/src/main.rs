//! SQL on Iceberg tables, read and written through a Nilas node.
//! Each module imports only from those listed after it: `server`, `relocate`; `http`, `flight`, `vectors`; `ingest`, `rows`;
//! `sql`; `graph`; `search`; `write`; `scan`; `service`; `operators`; `lakehouse`; `memory`; `error`.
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
