//! What the generator saw of one stream in one phase.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::latency::Latencies;

/// The S3 operations of a workload.
#[derive(
    Clone,
    Copy,
    Debug,
    PartialEq,
    Eq,
    PartialOrd,
    Ord,
    Hash,
    clap::ValueEnum,
    serde::Serialize,
    serde::Deserialize,
)]
#[serde(rename_all = "lowercase")]
pub enum Operation {
    /// GetObject, whole or a range.
    Get,
    /// HeadObject.
    Head,
    /// PutObject.
    Put,
    /// A whole multipart upload.
    Multipart,
}

/// Counts and histograms.
#[derive(Clone, Debug, Default)]
pub(crate) struct Tally {
    /// From the time a request was due to the last byte of its response.
    pub by_operation: BTreeMap<Operation, Latencies>,
    /// From the time it was sent: what a generator with coordinated omission would report.
    pub service: Latencies,
    /// How late the generator sent a request although a connection was free.
    pub send_lag: Latencies,
    /// Body bytes of GET responses.
    pub read_bytes: u64,
    /// Body bytes uploaded.
    pub written_bytes: u64,
    /// Requests that failed; they are in no histogram.
    pub errors: u64,
    /// Requests given up in the backlog; their wait so far is recorded as their latency.
    pub unsent: u64,
    /// The phase's length, until its last response.
    pub elapsed: Duration,
    /// The sequence number at which a later run continues.
    pub next: u64,
}

impl Tally {
    /// Requests that succeeded.
    pub(crate) fn completed(&self) -> u64 {
        self.service.count()
    }

    /// Latency over all operations.
    pub(crate) fn latency(&self) -> Latencies {
        self.by_operation.values().sum()
    }

    /// Adds what another thread saw at the same time.
    pub(crate) fn add(&mut self, other: &Tally) {
        for (operation, latencies) in &other.by_operation {
            self.by_operation.entry(*operation).or_default().add(latencies);
        }
        self.service.add(&other.service);
        self.send_lag.add(&other.send_lag);
        self.read_bytes += other.read_bytes;
        self.written_bytes += other.written_bytes;
        self.errors += other.errors;
        self.unsent += other.unsent;
        self.elapsed = self.elapsed.max(other.elapsed);
        self.next = self.next.max(other.next);
    }
}
