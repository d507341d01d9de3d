//! One shard's counters of its traffic with other nodes. There are no per-peer counters.

use std::time::Duration;

use super::cell::Cell;
use super::histogram::Histogram;
use super::label::{PeerCount, PeerOutcome, PeerRefusal};
use super::shard::ShardCounters;

/// The reading side of one shard's peer counters.
#[derive(Default)]
pub struct PeerCells {
    /// Requests to peers, by outcome.
    pub requests: [Cell; PeerOutcome::COUNT],
    /// The time from a request to its response.
    pub latency: Histogram,
    /// Peer connections that either side refused, by reason.
    pub refusals: [Cell; PeerRefusal::COUNT],
    /// Bytes and messages.
    pub counts: [Cell; PeerCount::COUNT],
    /// Data on the cache device whose keys other nodes own.
    pub replica_bytes: Cell,
}

impl ShardCounters {
    /// Counts a completed request to a peer, with its latency if the peer responded.
    pub fn peer_request(&self, outcome: PeerOutcome, latency: Option<Duration>) {
        let cells = &self.cells().peer;
        cells.requests[outcome.index()].add(1);
        latency.inspect(|latency| cells.latency.record(latency.as_nanos() as u64));
    }

    pub fn peer_refused(&self, reason: PeerRefusal) {
        self.cells().peer.refusals[reason.index()].add(1);
    }

    pub fn peer_count(&self, what: PeerCount, amount: u64) {
        self.cells().peer.counts[what.index()].add(amount);
    }

    /// Sets the bytes of replicas on the cache device.
    pub fn replica_bytes(&self, bytes: u64) {
        self.cells().peer.replica_bytes.set(bytes);
    }
}
