//! The simulator: whole nodes, their clients, their network and their origin on one thread, from one
//! seed. The node's code is the one that ships; everything around it is played, faults included, and
//! every answer is held against a model of which bytes each version has and who may see it when.
//! Begin at `run` for one seed; at `judge` for what is right; at `scenario` for what can go wrong.
//! `cluster` runs several nodes together, and `write_back` gives them stores, block devices and WAL streams.
//! `never_worse` checks that a node costs its clients little more than no cache.
//! `cluster::defaults` checks that nodes with default settings respond as the origin would.
//! `front` puts any origin behind HTTP.

pub mod batch;
pub mod client;
pub mod cluster;
mod content;
pub mod device;
mod final_pass;
pub mod flood;
mod front;
pub mod history;
pub mod judge;
pub mod key;
pub mod mistake;
pub mod never_worse;
pub mod node;
mod origin;
mod reader;
mod restart;
pub mod run;
pub mod scenario;
pub mod stage;
pub mod watch;
mod workload;
pub mod write_back;
mod writer;
