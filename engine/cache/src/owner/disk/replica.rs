//! Which data of keys that other nodes own is written to the cache device. Such a replica spares the owner a read, not
//! the origin, so it is written only when it is fetched a second time, and replicas take at most a fifth of the area.
//! Replicas from before a restart are not counted.

use std::collections::VecDeque;

use nilas_base::ByteRange;
use nilas_shards::store::BlockId;

/// Runs whose first fetch is remembered; they share the slots by hash.
const FETCHES_REMEMBERED: usize = 16_384;
/// Replicas that are tracked. No more are written until one has been evicted.
const REPLICAS_MAX: usize = 16_384;
/// Replicas take at most the data area divided by this.
const AREA_DIVISOR: u64 = 5;
/// Replicas that are checked for eviction each time that there is no room.
const CHECKS_PER_ADMISSION: usize = 8;

/// The replicas of one shard.
#[derive(Debug)]
pub(crate) struct Replicas {
    /// Allocated on first use.
    fetched: Vec<u32>,
    written: VecDeque<(BlockId, ByteRange)>,
    bytes: u64,
    bytes_max: u64,
}

impl Replicas {
    pub(crate) fn new(area_bytes: u64) -> Replicas {
        let bytes_max = area_bytes / AREA_DIVISOR;
        Replicas { fetched: Vec::new(), written: VecDeque::new(), bytes: 0, bytes_max }
    }

    /// The bytes of the replicas that are not known to be evicted.
    pub(crate) fn bytes(&self) -> u64 {
        self.bytes
    }

    /// Whether a run that was just fetched is to be written. `is_evicted` says whether an earlier one has left the area.
    pub(crate) fn admit(
        &mut self,
        block: BlockId,
        run: ByteRange,
        is_evicted: impl Fn(BlockId, ByteRange) -> bool,
    ) -> bool {
        if !self.note_fetch(block, run) {
            return false;
        }
        for _ in 0..CHECKS_PER_ADMISSION {
            if self.has_room(run) {
                break;
            }
            let Some((old_block, old_run)) = self.written.pop_front() else { break };
            if is_evicted(old_block, old_run) {
                self.bytes -= old_run.len();
            } else {
                self.written.push_back((old_block, old_run));
            }
        }
        let has_room = self.has_room(run);
        if has_room {
            self.written.push_back((block, run));
            self.bytes += run.len();
        }
        has_room
    }

    fn has_room(&self, run: ByteRange) -> bool {
        self.written.len() < REPLICAS_MAX && self.bytes + run.len() <= self.bytes_max
    }

    /// Records a fetch, and returns whether the run was fetched before.
    fn note_fetch(&mut self, block: BlockId, run: ByteRange) -> bool {
        self.fetched.resize(FETCHES_REMEMBERED, 0);
        let seed = u64::from(block.index) << 32 | run.start;
        let hash = xxhash_rust::xxh3::xxh3_64_with_seed(&block.version, seed);
        let fingerprint = (hash >> 32) as u32 | 1;
        std::mem::replace(&mut self.fetched[hash as usize % FETCHES_REMEMBERED], fingerprint)
            == fingerprint
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_replica_is_written_at_its_second_fetch_and_within_a_fifth_of_the_area() {
        let mut replicas = Replicas::new(1000);
        let run = ByteRange::new(0, 100);
        let mut admit = |index, evicted| {
            replicas.admit(BlockId { version: [7; 16], index }, run, |old, _| {
                Some(old.index) == evicted
            })
        };
        assert_eq!([0, 1, 2].map(|index| admit(index, None)), [false; 3]);
        assert_eq!([0, 1, 2].map(|index| admit(index, None)), [true, true, false]);
        assert!(admit(2, Some(1)), "an evicted replica makes room");
        assert_eq!(replicas.bytes(), 200);
    }
}
