//! Where devices are stored, and the sizes and times of their background work.
//! Only some are configurable; the simulator shrinks the others.

use std::time::Duration;

use nilas_base::MIB;

use crate::format::{CHUNK_BYTES, PACK_CHUNKS_MAX};

/// Packs that a node builds and uploads at a time. With little memory they get fewer first, and then smaller.
const UPLOADS_MIN: usize = 4;
const UPLOADS_MAX: usize = 8;

/// How a node runs its devices.
#[derive(Clone, Debug)]
pub struct Settings {
    /// The bucket of the devices.
    pub bucket: String,
    /// Their common prefix; empty, or with a trailing slash.
    pub prefix: String,
    /// Memory for the writes that are not in the bucket and for their upload, of all devices together.
    pub dirty_bytes: u64,
    /// How long a write waits for its checkpoint to start.
    pub checkpoint_interval: Duration,
    /// The writes that start a checkpoint early.
    pub checkpoint_bytes: u64,
    /// The chunks of a pack, up to [`PACK_CHUNKS_MAX`].
    pub pack_chunks_max: usize,
    /// The packs that a head lists before the map is saved again.
    pub packs_per_map: usize,
    /// The chunks in one object of a saved map.
    pub map_part_chunks: usize,
    /// The packs under half of the full size that a device may have before they are merged.
    pub small_packs_max: usize,
    /// How long an object is kept after nothing needs it.
    pub delete_delay: Duration,
    /// How long a read, flush or management operation waits for the origin or the log's replicas.
    pub request_time_max: Duration,
}

impl Settings {
    /// The defaults.
    pub fn new(bucket: String, prefix: String) -> Settings {
        Settings {
            bucket,
            prefix,
            dirty_bytes: 256 * MIB,
            checkpoint_interval: Duration::from_secs(5),
            checkpoint_bytes: 64 * MIB,
            pack_chunks_max: PACK_CHUNKS_MAX,
            packs_per_map: 256,
            map_part_chunks: 1 << 17,
            small_packs_max: 64,
            delete_delay: Duration::from_secs(600),
            request_time_max: Duration::from_secs(60),
        }
    }

    /// The chunks of a full pack. All uploads together take at most a quarter of the memory.
    pub(crate) fn pack_chunks(&self) -> usize {
        let fitting = self.dirty_bytes / 4 / UPLOADS_MIN as u64 / CHUNK_BYTES;
        (fitting as usize).min(self.pack_chunks_max).clamp(1, PACK_CHUNKS_MAX)
    }

    /// The packs that the node builds and uploads at a time.
    pub(crate) fn uploads(&self) -> usize {
        let fitting = self.dirty_bytes / 4 / (self.pack_chunks() as u64 * CHUNK_BYTES);
        (fitting as usize).clamp(UPLOADS_MIN, UPLOADS_MAX)
    }

    /// The memory for writes. The uploads take their part, and a sixteenth is left for requests in flight and for the
    /// log's buffer.
    pub(crate) fn write_bytes_max(&self) -> u64 {
        let upload_bytes = (self.uploads() * self.pack_chunks()) as u64 * CHUNK_BYTES;
        self.dirty_bytes - upload_bytes.min(self.dirty_bytes / 4) - self.dirty_bytes / 16
    }
}
