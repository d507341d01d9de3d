//! The operators' command `nilas` (`cli`), with one module for each of its commands.
//! Nothing that serves a client depends on this crate.

mod admin;
mod block;
mod cache;
mod catalog;
pub mod cli;
mod cluster;
mod config;
mod connect;
mod credential;
mod doctor;
mod exit;
mod lake;
pub mod launch;
mod manual;
mod object;
mod output;
mod plain_http;
mod progress;
mod purge;
mod session;
mod share;
mod sql;
mod status;
mod tables;
mod token;
mod top;
mod trace;
mod up;
mod wal;
mod workers;
mod write_back;
