//! What the devices of a node count together.
//! Any thread may read the numbers.

use std::time::Duration;

use nilas_durable::{Counter, SYNC_BOUNDS_US};

/// The upper bounds of the buckets of the flush latency, in microseconds.
pub const FLUSH_BOUNDS_US: [u64; 8] = SYNC_BOUNDS_US;

/// See the module. The first four are gauges.
#[derive(Debug, Default)]
pub struct Counters {
    /// Devices that this node owns and has loaded.
    pub open_devices: Counter,
    /// Connections to devices and snapshots.
    pub clients: Counter,
    /// Memory of the writes that are not in the bucket.
    pub dirty_bytes: Counter,
    /// What the open devices take in the bucket, with their snapshots and garbage.
    pub stored_bytes: Counter,
    /// Bytes that clients have read.
    pub read_bytes: Counter,
    /// Bytes that clients have written.
    pub written_bytes: Counter,
    /// Flushes that have succeeded.
    pub flushes: Counter,
    /// The sum of their times.
    pub flush_micros: Counter,
    /// Flushes by their time: one count per bound, and one for the rest.
    pub flush_buckets: [Counter; FLUSH_BOUNDS_US.len() + 1],
    /// Writes that had to wait for memory or for room in the log.
    pub write_waits: Counter,
    /// Checkpoints that have reached the bucket.
    pub checkpoints: Counter,
    /// Bytes of packs and maps that were uploaded.
    pub uploaded_bytes: Counter,
    /// Packs whose live chunks were moved to other packs.
    pub rewritten_packs: Counter,
    /// Packs and maps that were deleted.
    pub deleted_objects: Counter,
    /// Origin requests of background work that failed.
    pub origin_failures: Counter,
    /// Reads that found a pack missing or corrupt.
    pub damaged_reads: Counter,
}

impl Counters {
    pub(crate) fn note_flush(&self, time: Duration) {
        let micros = time.as_micros() as u64;
        self.flush_buckets[FLUSH_BOUNDS_US.partition_point(|bound| *bound < micros)].add(1);
        self.flush_micros.add(micros);
        self.flushes.add(1);
    }
}
