//! Parsers for Iceberg catalogs and metadata. This crate determines which tables exist, which files
//! their snapshots list, what a commit changed, and which column a byte range belongs to.
//!
//! It does no I/O, reads no clock and makes no caching decisions. `nilas-engine` does those.

pub mod catalog;
pub mod change;
pub mod fault;
pub mod footer;
pub mod heat;
pub mod idempotency;
pub mod location;
pub mod maintenance;
pub mod manifest;
pub mod mapper;
pub mod metadata;
pub mod naming;
pub mod puffin;
pub mod residents;
pub mod state;
