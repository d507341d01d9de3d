//! What the shards of a node count together.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

/// The upper bounds of the buckets of the sync latency, in microseconds.
pub const SYNC_BOUNDS_US: [u64; 8] = [100, 300, 1000, 3000, 10_000, 30_000, 100_000, 1_000_000];

/// A number that any thread may change.
#[derive(Debug, Default)]
pub struct Counter(AtomicU64);

impl Counter {
    /// Its value.
    pub fn get(&self) -> u64 {
        self.0.load(Ordering::Relaxed)
    }

    /// Adds to it, and returns what it was.
    pub fn add(&self, amount: u64) -> u64 {
        self.0.fetch_add(amount, Ordering::Relaxed)
    }

    /// Takes from it.
    pub fn subtract(&self, amount: u64) {
        self.0.fetch_sub(amount, Ordering::Relaxed);
    }

    /// Replaces its value.
    pub fn set(&self, value: u64) {
        self.0.store(value, Ordering::Relaxed);
    }

    pub(crate) fn raise_to(&self, value: u64) -> bool {
        self.0.fetch_max(value, Ordering::Relaxed) < value
    }
}

/// See the module.
#[derive(Debug, Default)]
pub struct Counters {
    /// Logs that this node has taken over.
    pub takeovers: Counter,
    /// Fragments that it has rebuilt.
    pub repairs: Counter,
    /// Bytes of chunks that it has had checked.
    pub scrubbed_bytes: Counter,
    /// Reads of a chunk of its own that failed.
    pub corrupt_chunks: Counter,
    /// Batches by the time to write and sync them: one count per bound, and one for the rest.
    pub syncs: [Counter; SYNC_BOUNDS_US.len() + 1],
    /// The sum of those times.
    pub sync_us: Counter,
}

impl Counters {
    pub(crate) fn note_sync(&self, time: Duration) {
        let micros = time.as_micros() as u64;
        self.syncs[SYNC_BOUNDS_US.partition_point(|bound| *bound < micros)].add(1);
        self.sync_us.add(micros);
    }
}
