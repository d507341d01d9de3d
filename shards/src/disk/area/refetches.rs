//! Measures the interval after which data is fetched again, which the admission policy's sketch
//! cannot tell. Time is the number of pieces that the area's set has fetched.
//!
//! Only a sample of the fetches is remembered, so that the table spans several times the area
//! however small the fetches are. A refetch outside the sample takes the last known interval,
//! because it most likely belongs to the same scan. In a shuffled scan, some intervals are short by
//! chance, so an interval counts as at least the mean of the latest ones.
//!
//! Both rules would give hot data the interval of a scan beside it, and keep it off the device for
//! good. So a second table has the latest fetches of any length, and an interval that it knows
//! limits the estimate. That table finds only short intervals, so it does not enter the mean.

use nilas_base::ByteRange;

use crate::policy::admission::PIECE_BYTES;
use crate::policy::sketch::Key;
use crate::store::BlockId;

/// Each table has one slot of 8 bytes per MiB of the area.
const AREA_BYTES_PER_SLOT: u64 = 1 << 20;
const SLOTS_MIN: u64 = 1 << 10;
/// Fetches of this many times the area write as many entries as there are slots.
const AREAS_REMEMBERED: u64 = 4;
/// The mean covers about this many intervals.
const MEAN_INTERVALS: u32 = 4;
/// An estimate is at most this many times a known interval. In a shuffled scan, about one refetch in
/// 300 is then early enough to displace data.
const KNOWN_INTERVALS_MAX: u32 = 4;

#[derive(Clone, Copy, Default)]
struct Fetch {
    /// Never zero.
    fingerprint: u32,
    at: u32,
}

impl Fetch {
    /// The time since an earlier fetch, if that was of the same data.
    fn since(self, earlier: Fetch) -> Option<u32> {
        (earlier.fingerprint == self.fingerprint).then(|| self.at.wrapping_sub(earlier.at))
    }
}

pub(super) struct Refetches {
    /// Each sampled fetch maps to one slot, and overwrites it.
    sample: Box<[Fetch]>,
    /// A shorter fetch is sampled with a chance in proportion to its length.
    sampled_bytes: u64,
    latest: Box<[Fetch]>,
    last_interval: Option<u32>,
    mean_interval: u32,
}

impl Refetches {
    pub(super) fn new(area_bytes: u64) -> Refetches {
        let slots = (area_bytes / AREA_BYTES_PER_SLOT).max(SLOTS_MIN);
        Refetches {
            sample: vec![Fetch::default(); slots as usize].into(),
            sampled_bytes: (AREAS_REMEMBERED * area_bytes / slots).max(1),
            latest: vec![Fetch::default(); slots as usize].into(),
            last_interval: None,
            mean_interval: 0,
        }
    }

    /// Records a fetch, and returns its likely interval, supposing that it is a refetch.
    pub(super) fn note(&mut self, block: BlockId, bytes: ByteRange, now: u32) -> Option<u32> {
        let key = Key::of(block, bytes.start / PIECE_BYTES);
        let fetch = Fetch { fingerprint: key.fingerprint().max(1), at: now };
        let slot = key.slot(self.sample.len());
        if u64::from(key.fingerprint()) % self.sampled_bytes < bytes.len()
            && let Some(interval) = fetch.since(std::mem::replace(&mut self.sample[slot], fetch))
        {
            self.mean_interval -= self.mean_interval.div_ceil(MEAN_INTERVALS);
            self.mean_interval += interval / MEAN_INTERVALS;
            self.last_interval = Some(interval.max(self.mean_interval));
        }
        let known = fetch.since(self.latest[slot]);
        // One fetch in four leaves the slot to other data. Otherwise two hot ranges that share a
        // slot would always overwrite each other.
        if known.is_some() || !Key::of(block, now.into()).fingerprint().is_multiple_of(4) {
            self.latest[slot] = fetch;
        }
        let limit = known.map_or(u32::MAX, |it| it.saturating_mul(KNOWN_INTERVALS_MAX));
        self.last_interval.map(|interval| interval.min(limit))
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

    #[test]
    fn small_hot_ranges_get_a_short_interval_after_a_scan_even_if_they_share_slots() {
        const SCAN: u32 = 1500;
        const HOT: u32 = 200;
        let (mut refetches, mut now) = (Refetches::new(1 << 30), 0);
        let mut fetch = |index: u32, bytes: u64| {
            now += bytes.div_ceil(PIECE_BYTES) as u32;
            refetches.note(BlockId { version: [3; 16], index }, ByteRange::new(0, bytes), now)
        };
        (0..2 * SCAN).for_each(|step| _ = fetch(step % SCAN, 2 << 20));
        let mut declined: Vec<u32> = (SCAN..SCAN + HOT).collect();
        for _ in 0..20 {
            declined.retain(|index| fetch(*index, 1).is_some_and(|it| it > 4 * HOT));
        }
        assert!(declined.is_empty(), "{declined:?}");
    }
}
