//! The node: starts the shards and the control runtime, and serves the admin port.
//! The crates below it are `nilas-config`, `nilas-tables`, `nilas-write-back`, `nilas-cache` and `nilas-origin`.

pub mod admin;
pub mod cluster;
pub mod node;
pub mod reload;
pub mod startup;

/// The semantic version, then the commit, the build profile and the features, on one line.
pub const VERSION: &str = concat!(env!("CARGO_PKG_VERSION"), " (", env!("BUILD_DETAILS"), ")");
