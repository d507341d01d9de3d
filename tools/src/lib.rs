//! The yard's tools: `tidy` holds the tree to its own rules, `verify` runs every check, `python`
//! prepares what tests and lab share, `recorder` counts what reaches an origin. `cli` is the
//! operators' command `nilas`, with one module for each of its commands.
//! Nothing that serves a client depends on this crate.

mod admin;
mod cache;
pub mod cli;
mod config;
mod connect;
pub mod credential;
mod doctor;
mod exit;
pub mod launch;
mod manual;
mod object;
mod output;
mod progress;
mod purge;
pub mod python;
pub mod recorder;
mod status;
mod tables;
pub mod tidy;
mod top;
mod trace;
pub mod verify;

use std::path::Path;

/// The root of the tree that these tools were built from.
pub fn root() -> &'static Path {
    Path::new(env!("CARGO_MANIFEST_DIR")).parent().expect("the yard stands in the tree")
}
