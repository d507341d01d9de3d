//! Renders the node's counters as the Prometheus page and as JSON.

mod block;
mod catalog;
mod cluster;
mod disk;
mod family;
mod io_paths;
mod monitoring;
mod savings;
mod stats;
mod tables;
mod wal;
mod write_back;

#[cfg(test)]
mod tests;

pub(crate) use block::block_text;
pub(crate) use cluster::{cluster_text, peer_traffic_json};
pub(crate) use family::{NodeFacts, prometheus_text};
pub(crate) use monitoring::monitoring_text;
pub(crate) use savings::savings_text;
pub(crate) use stats::{stats_json, summary_json};
pub(crate) use tables::scans_text;
pub(crate) use tables::tables_text;
pub(crate) use wal::wal_text;
pub(crate) use write_back::{named_logs_text, write_back_text};
