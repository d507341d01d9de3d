//! What one shard counts of its exchanges with other nodes. No number is kept per peer.

use std::time::Duration;

use super::cell::Cell;
use super::histogram::Histogram;
use super::label::{PeerCount, PeerOutcome, PeerRefusal};
use super::shard::ShardCounters;

/// One shard's numbers, for reading.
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
    /// A request to a peer has ended, with its latency if the peer responded.
    pub fn peer_request(&self, outcome: PeerOutcome, latency: Option<Duration>) {
        let cells = &self.cells().peer;
        cells.requests[outcome.index()].add(1);
        latency.inspect(|latency| cells.latency.record(latency.as_nanos() as u64));
    }

    /// A peer connection was refused.
    pub fn peer_refused(&self, reason: PeerRefusal) {
        self.cells().peer.refusals[reason.index()].add(1);
    }

    /// Adds to a count.
    pub fn peer_count(&self, what: PeerCount, amount: u64) {
        self.cells().peer.counts[what.index()].add(amount);
    }

    /// Sets the bytes of replicas on the cache device.
    pub fn replica_bytes(&self, bytes: u64) {
        self.cells().peer.replica_bytes.set(bytes);
    }
}
