//! Tests what a full device keeps of repeated scans, and that it still takes other data.

use std::ops::Range;

use nilas_base::{ByteRange, Rng};
use nilas_shards::area::AreaSet;

use crate::content::block;
use crate::model::{Medium, MemoryLimits, SEGMENT_BYTES, StoreRun};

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

/// Most of these blocks are too short for the sample from which the device learns intervals.
#[test]
fn small_data_that_is_fetched_again_and_again_is_admitted_beside_a_repeated_scan() {
    let (mut device, small) = (Device::new(false), ByteRange::new(0, 4096));
    device.passes::<4>(SCAN);
    for number in 1000..1020 {
        device.pass(SCAN);
        // The first fetch may be admitted on trial, which is not what this test is about.
        device.set.admits(0, block(number), small);
        assert!((0..5).any(|_| device.set.admits(0, block(number), small)), "block {number}");
    }
    device.end();
}

/// The area of a device of 64 segments, with the 110 bytes of index that the node gives each object.
#[test]
fn a_device_holds_three_fifths_of_its_size_in_objects_of_8_kib() {
    const OBJECTS: u32 = (64 * SEGMENT_BYTES * 3 / 5).div_ceil(8 << 10);
    let medium = std::rc::Rc::new(Medium::simulated(5, 63));
    let index_bytes = u64::from(63 * SEGMENT_BYTES / (12 << 10) * 110);
    medium.set_limits(MemoryLimits { index_bytes, ..MemoryLimits::WIDE });
    let mut life = StoreRun::begin(&medium);
    life.keep_first_bytes(0..OBJECTS, 8 << 10);
    assert_eq!(life.usage().blocks, u64::from(OBJECTS));
    life.end();
}
