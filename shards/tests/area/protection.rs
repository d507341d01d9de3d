//! Tests protection on a full device: protected and frequently read blocks survive a scan, but only within their
//! limits, and they never stop new writes.

use std::ops::Range;

use nilas_base::{ByteRange, Monotonic};
use nilas_shards::admission::AdmissionKind;
use nilas_shards::area::{AreaPolicies, AreaSet};
use nilas_shards::carry_over::CarryOverKind;
use nilas_shards::protection::Protection;

use crate::content::block;
use crate::model::{Medium, MemoryLimits, StoreRun};

/// What [`StoreRun::keep_all`] writes of a block. A segment holds five, and ten segments are in use.
const RANGE: ByteRange = ByteRange { start: 0, end: 200_000 };
const SEGMENTS: u64 = 12;

struct Full {
    life: StoreRun,
    set: AreaSet,
}

impl Full {
    fn new(carry_over: CarryOverKind, limits: MemoryLimits) -> Full {
        let medium = std::rc::Rc::new(Medium::simulated(5, SEGMENTS));
        medium.set_policies(AreaPolicies { admission: AdmissionKind::Always, carry_over });
        medium.set_limits(limits);
        let mut life = StoreRun::begin(&medium);
        life.keep_all(1000..1060);
        let set = AreaSet::new([(0, life.area())]).with_protection(1 << 20);
        Full { life, set }
    }

    /// Returns how many of the blocks were protected, and so written.
    fn load(&mut self, numbers: Range<u32>, kind: Protection) -> usize {
        let mut count = 0;
        for number in numbers {
            if self.set.protect(block(number), RANGE, 1 << 20, kind) {
                self.set.get(0).admit(RANGE);
                count += self.life.keep_all(number..number + 1);
            }
        }
        count
    }

    /// Counts without reading, which would be a use.
    fn held(&self, numbers: Range<u32>) -> usize {
        numbers.filter(|number| self.set.find(block(*number), RANGE).is_some()).count()
    }

    fn end(self) {
        drop(self.set);
        self.life.end();
    }
}

#[test]
fn protected_blocks_survive_three_times_the_area_until_their_time_is_up() {
    for carry_over in CarryOverKind::ALL {
        let mut full = Full::new(*carry_over, MemoryLimits::WIDE);
        full.load(0..14, Protection::Warmed);
        full.load(14..24, Protection::Written);
        full.life.keep_all(100..280);
        assert_eq!(full.held(0..24), 24, "{carry_over}");
        full.set.expire_protections(Monotonic(0).after(Protection::Written.duration()));
        full.life.fetch_all(300..360);
        // Block 14 shares its segment with warmed ones.
        assert_eq!((full.life.hits(0..14), full.held(15..24)), (14, 0), "{carry_over}");
        full.end();
    }
}

#[test]
fn warming_and_uploads_each_displace_their_oldest() {
    let mut full = Full::new(CarryOverKind::Never, MemoryLimits::WIDE);
    assert_eq!(full.load(0..40, Protection::Written), 40);
    assert_eq!(full.load(100..160, Protection::Warmed), 60);
    full.life.fetch_all(200..280);
    // Blocks 25, 26, 145 and 146 share their segments with protected ones.
    assert_eq!([0..25, 27..40, 100..145, 147..160].map(|it| full.held(it)), [0, 13, 0, 13]);
    full.end();
}

#[test]
fn a_block_that_was_read_often_outlasts_several_rounds_of_the_log() {
    let mut full = Full::new(CarryOverKind::Touched, MemoryLimits::WIDE);
    full.life.keep_all(0..1);
    (0..3).for_each(|_| assert_eq!(full.life.hits(0..1), 1));
    full.life.keep_all(500..800);
    full.life.fetch_all(100..250);
    assert_eq!(full.held(0..1), 1);
    full.life.fetch_all(300..420);
    assert_eq!(full.held(0..1), 0);
    full.end();
}

#[test]
fn reads_from_memory_keep_a_segment_through_any_scan_but_not_while_data_is_fetched_again() {
    let mut full = Full::new(CarryOverKind::Touched, MemoryLimits::WIDE);
    full.life.keep_all(0..10);
    (0..5).for_each(|number| full.set.note_use(block(number), RANGE));
    full.life.keep_all(100..400);
    assert_eq!([0..5, 5..10].map(|it| full.held(it)), [5, 0]);
    full.life.fetch_all(400..470);
    assert_eq!(full.held(0..5), 0);
    full.end();
}

#[test]
fn a_new_working_set_displaces_one_that_is_no_longer_read_in_its_second_pass() {
    let mut full = Full::new(CarryOverKind::Touched, MemoryLimits::WIDE);
    full.life.keep_all(0..30);
    (0..3).for_each(|_| assert_eq!(full.life.hits(0..30), 30));
    full.life.keep_all(100..130);
    assert!(full.held(100..130) < 30);
    for number in 100..130 {
        if full.life.hits(number..number + 1) == 0 {
            full.life.fetch_all(number..number + 1);
        }
    }
    assert!(full.held(100..130) >= 25, "{}", full.held(100..130));
    full.end();
}

#[test]
fn warming_a_whole_area_does_not_push_out_what_clients_have_read() {
    let mut full = Full::new(CarryOverKind::Touched, MemoryLimits::WIDE);
    full.life.keep_all(0..15);
    assert_eq!(full.life.hits(0..15), 15);
    full.load(100..145, Protection::Warmed);
    assert_eq!(full.held(0..15), 15);
    full.end();
}

#[test]
fn segments_of_read_blocks_stay_without_a_copy_and_leave_room_for_new_ones() {
    let mut full = Full::new(CarryOverKind::Touched, MemoryLimits::WIDE);
    full.life.keep_all(0..45);
    (0..3).for_each(|_| assert_eq!(full.life.hits(0..45), 45));
    full.life.keep_all(100..115);
    assert_eq!((full.held(100..115), full.life.usage().counts.carried_bytes), (15, 0));
    assert!(full.held(0..45) >= 30);
    full.end();
}

#[test]
fn protected_blocks_that_fill_the_index_do_not_stop_writes() {
    let limits = MemoryLimits { index_bytes: 1 << 10, ..MemoryLimits::WIDE };
    let mut full = Full::new(CarryOverKind::Touched, limits);
    full.load(0..24, Protection::Warmed);
    full.life.keep_all(100..101);
    assert_eq!(full.life.hits(100..101), 1);
    full.end();
}
