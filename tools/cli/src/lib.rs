//! The operators' command `nilas` (`cli`), with one module for each of its commands, and `recorder`,
//! which counts what reaches an origin.
//! Nothing that serves a client depends on this crate.

mod admin;
mod block;
mod cache;
mod catalog;
pub mod cli;
mod cluster;
mod config;
mod connect;
pub mod credential;
mod doctor;
mod exit;
mod lake;
pub mod launch;
mod manual;
mod object;
mod output;
mod progress;
mod purge;
pub mod recorder;
mod session;
mod share;
mod sql;
mod status;
mod tables;
mod top;
mod trace;
mod up;
mod wal;
mod workers;
mod write_back;

pub use nilas_checks::{python, root, tidy, verify};
