//! Tests what a full device keeps of repeated scans, and that it still takes other data.

use std::ops::Range;

use nilas_base::{ByteRange, Rng};
use nilas_shards::area::AreaSet;

use crate::content::block;
use crate::model::{Medium, MemoryLimits, StoreRun};

/// What [`StoreRun::keep_all`] writes of a block. A segment holds five.
const RANGE: ByteRange = ByteRange { start: 0, end: 200_000 };
/// As much as 120 blocks, of which the sealed segments hold 105.
const SEGMENTS: u64 = 24;
const SCAN: Range<u32> = 0..180;

struct Device {
    life: StoreRun,
    set: AreaSet,
    /// Shuffles each pass.
    rng: Option<Rng>,
}

impl Device {
    fn new(is_shuffled: bool) -> Device {
        let medium = std::rc::Rc::new(Medium::simulated(5, SEGMENTS));
        medium.set_limits(MemoryLimits { index_bytes: 256 << 10, ..MemoryLimits::WIDE });
        let life = StoreRun::begin(&medium);
        let set = AreaSet::new([(0, life.area())]);
        Device { life, set, rng: is_shuffled.then(|| Rng::from_seed(1)) }
    }

    /// Reads each block once, and returns the percentage that was fetched.
    fn pass(&mut self, numbers: Range<u32>) -> usize {
        let mut numbers: Vec<u32> = numbers.collect();
        self.rng.iter_mut().for_each(|rng| rng.shuffle(&mut numbers));
        let mut fetched = 0;
        for &number in &numbers {
            if self.set.find(block(number), RANGE).is_some() {
                self.set.note_use(block(number), RANGE);
                continue;
            }
            fetched += 1;
            if self.set.admits(0, block(number), RANGE) {
                self.life.keep_all(number..number + 1);
            }
        }
        100 * fetched / numbers.len()
    }

    fn passes<const N: usize>(&mut self, numbers: Range<u32>) -> [usize; N] {
        [(); N].map(|()| self.pass(numbers.clone()))
    }

    fn end(self) {
        drop(self.set);
        self.life.end();
    }
}

#[test]
fn a_repeated_scan_keeps_what_fits_and_writes_little() {
    for is_shuffled in [false, true] {
        let mut device = Device::new(is_shuffled);
        device.passes::<2>(SCAN);
        let before = device.life.usage().counts.admitted_bytes;
        let fetched: [usize; 8] = device.passes(SCAN);
        assert!(fetched.iter().all(|percent| *percent <= 45), "{is_shuffled}: {fetched:?}");
        let admitted = (device.life.usage().counts.admitted_bytes - before) / RANGE.len();
        assert!(admitted < 30, "{is_shuffled}: {admitted} blocks");
        device.end();
    }
}

/// The earlier scan's data is overdue after three passes, and the fourth replaces the last of it.
#[test]
fn a_repeated_scan_takes_the_place_of_one_that_has_ended() {
    for is_shuffled in [false, true] {
        let mut device = Device::new(is_shuffled);
        device.passes::<4>(1000..1180);
        let fetched: [usize; 8] = device.passes(SCAN);
        assert!(fetched[4..].iter().all(|percent| *percent <= 45), "{is_shuffled}: {fetched:?}");
        device.end();
    }
}

#[test]
fn new_partitions_beside_a_repeated_scan_are_fetched_once() {
    let mut device = Device::new(false);
    device.passes::<3>(SCAN);
    for day in 1..6 {
        let first = day * 1000;
        assert_eq!(device.passes(first..first + 25), [100, 0], "day {day}");
        let fetched = device.pass(SCAN);
        assert!(fetched <= 80, "day {day}: {fetched}");
    }
    device.end();
}
