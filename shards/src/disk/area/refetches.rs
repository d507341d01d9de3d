//! Measures the interval after which data is fetched again, which the admission policy's sketch
//! cannot tell. Time is the number of pieces that the area's set has fetched.
//!
//! Only a sample of the fetches is remembered, so that the table spans several times the area
//! however small the fetches are. A refetch outside the sample takes the last known interval,
//! because it most likely belongs to the same scan. In a shuffled scan, some intervals are short by
//! chance, so an interval counts as at least the mean of the latest ones.

use nilas_base::ByteRange;

use crate::policy::admission::PIECE_BYTES;
use crate::policy::sketch::Key;
use crate::store::BlockId;

/// One slot per MiB of the area, which costs 8 bytes per MiB.
const AREA_BYTES_PER_SLOT: u64 = 1 << 20;
const SLOTS_MIN: u64 = 1 << 10;
/// Fetches of this many times the area write as many entries as there are slots.
const AREAS_REMEMBERED: u64 = 4;
/// The mean covers about this many intervals.
const MEAN_INTERVALS: u32 = 4;

#[derive(Clone, Copy, Default)]
struct Fetch {
    /// Never zero.
    fingerprint: u32,
    at: u32,
}

pub(super) struct Refetches {
    /// Each fetch maps to one slot, and overwrites it.
    slots: Box<[Fetch]>,
    /// A shorter fetch is sampled with a chance in proportion to its length.
    sampled_bytes: u64,
    last_interval: Option<u32>,
    mean_interval: u32,
}

impl Refetches {
    pub(super) fn new(area_bytes: u64) -> Refetches {
        let slots = (area_bytes / AREA_BYTES_PER_SLOT).max(SLOTS_MIN);
        Refetches {
            slots: vec![Fetch::default(); slots as usize].into(),
            sampled_bytes: (AREAS_REMEMBERED * area_bytes / slots).max(1),
            last_interval: None,
            mean_interval: 0,
        }
    }

    /// Records a fetch, and returns its likely interval, supposing that it is a refetch.
    pub(super) fn note(&mut self, block: BlockId, bytes: ByteRange, now: u32) -> Option<u32> {
        let key = Key::of(block, bytes.start / PIECE_BYTES);
        if u64::from(key.fingerprint()) % self.sampled_bytes < bytes.len() {
            let fetch = Fetch { fingerprint: key.fingerprint().max(1), at: now };
            let slot = key.slot(self.slots.len());
            let earlier = std::mem::replace(&mut self.slots[slot], fetch);
            if earlier.fingerprint == fetch.fingerprint {
                let interval = now.wrapping_sub(earlier.at);
                self.mean_interval -= self.mean_interval.div_ceil(MEAN_INTERVALS);
                self.mean_interval += interval / MEAN_INTERVALS;
                self.last_interval = Some(interval.max(self.mean_interval));
            }
        }
        self.last_interval
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_interval_of_a_scan_is_found_whatever_the_size_of_its_objects() {
        let area_bytes = 1 << 30;
        for object_bytes in [16 << 10, 2 << 20] {
            let objects = (3 * area_bytes / object_bytes) as u32;
            let mut refetches = Refetches::new(area_bytes);
            let mut fetch = |now: u32| {
                let block = BlockId { version: [3; 16], index: now % objects };
                refetches.note(block, ByteRange::new(0, object_bytes), now)
            };
            assert!((0..objects).all(|now| fetch(now).is_none()));
            let known = (objects..2 * objects).filter(|now| fetch(*now) == Some(objects)).count();
            assert!(known * 100 >= objects as usize * 98, "{known} of {objects}");
        }
    }
}
