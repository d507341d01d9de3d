//! SQL on Iceberg tables, read and written through a Nilas node.
//! Each module imports only from those listed after it: `server`; `http`, `flight`; `ingest`, `rows`;
//! `sql`; `write`; `scan`; `service`; `lakehouse`; `caller`, `error`.

mod caller;
mod error;
mod flight;
mod http;
mod ingest;
mod lakehouse;
mod rows;
mod scan;
mod server;
mod service;
mod sql;
mod write;

/// Queries allocate and free large buffers on many threads, which glibc's allocator does slowly.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() -> std::process::ExitCode {
    server::run()
}
