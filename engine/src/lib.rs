//! The node: where wire, store and origin meet. One file a story (`connection`, `get`, `relay`,
//! `put`, and on the owners' side `open` and `fill`); the rooms below it are `origin/` (where bytes
//! come from) and `admin/` (what an operator sees). Nothing here parses bytes or touches a ring
//! itself; see `nilas-net` and `nilas-shards`.

pub mod admin;
pub mod catalog;
pub mod config;
pub mod metrics;
pub mod mutation;
pub mod node;
pub mod origin;
pub mod pressure;
pub mod purge;
pub mod reading;
pub mod reload;
pub mod startup;
pub mod telemetry;
pub mod tls;
pub mod trace;

mod access;
mod answer;
mod audit;
pub mod authority;
mod both;
mod buffers;
mod call;
mod client;
mod connection;
mod disk;
mod drain;
mod epoch;
mod fill;
mod freshness;
mod get;
mod hold;
mod identity;
pub mod inner;
mod invalidate;
mod log_file;
mod mapping;
mod naming;
mod open;
mod persist;
mod put;
mod relay;
mod relief;
mod request;
mod residency;
mod sample;
mod settings;
mod shard;
mod socket_file;
mod source;
pub mod tables;
mod wire;
mod written;

pub use access::{Session, SessionIssuer};

/// The semantic version, then the commit, the build profile and the features, on one line.
pub const VERSION: &str = concat!(env!("CARGO_PKG_VERSION"), " (", env!("BUILD_DETAILS"), ")");
