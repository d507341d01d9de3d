//! The node: starts the shards and the control runtime, and serves the admin port.
//! The crates below it are `nilas-config`, `nilas-tables`, `nilas-write-back`, `nilas-cache` and `nilas-origin`.

pub mod admin;
pub mod cluster;
mod exports;
pub mod node;
pub mod reload;
pub mod startup;

pub use exports::{authority, inner, metrics, origin, purge, tables};
pub use nilas_block as block;
pub use nilas_cache::port::pressure;
pub use nilas_cache::s3::access::{Session, SessionIssuer};
pub use nilas_cache::s3::tls;
pub use nilas_cache::telemetry::{self, trace};
pub use nilas_cache::{mutation, reading};
pub use nilas_config as config;
pub use nilas_tables::catalog;
pub use nilas_wal as wal;
pub use nilas_write_back as write_back;

/// The semantic version, then the commit, the build profile and the features, on one line.
pub const VERSION: &str = concat!(env!("CARGO_PKG_VERSION"), " (", env!("BUILD_DETAILS"), ")");
