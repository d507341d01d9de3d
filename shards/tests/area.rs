//! Tests that an area's store returns only correct bytes and stays within its memory limits, on every I/O backend, and
//! through restarts and corruption.

#[path = "area/content.rs"]
mod content;
#[path = "area/model.rs"]
mod model;
#[path = "area/pool.rs"]
mod pool;
#[path = "area/protection.rs"]
mod protection;
#[path = "area/repeats.rs"]
mod repeats;
#[path = "area/share.rs"]
mod share;
#[expect(dead_code, reason = "the stage of the reactor's suite has more than is needed here")]
#[path = "reactor/stage.rs"]
mod stage;

use std::rc::Rc;

use model::{Medium, MemoryLimits, SEGMENT_BYTES, Scenario, StoreRun};
use nilas_base::ByteRange;
use nilas_shards::admission::AdmissionKind;
use nilas_shards::area::{AreaPolicies, NotOnDisk};
use nilas_shards::carry_over::CarryOverKind;
use stage::Stage;

/// Generates a test for each function on each of the listed backends.
macro_rules! on_backends {
    ([$($body:ident),*] $claims:tt) => {
        $(on_backends!(@one $body $claims);)*
    };
    (@one $body:ident { $($claim:ident),* $(,)? }) => {
        mod $body {
            $(
                #[test]
                fn $claim() {
                    super::$claim(super::$body);
                }
            )*
        }
    };
}

on_backends!([io_uring, epoll, simulated] {
    stored_blocks_are_read_back_after_a_restart,
    a_corrupt_record_is_a_miss,
    a_summary_that_is_damaged_loses_no_record,
    blocks_offered_during_recovery_are_stored,
    old_blocks_make_room_and_those_that_are_read_stay,
    the_policy_decides_what_is_carried_over,
    reclaiming_frees_four_fifths_however_much_is_read,
    a_full_area_does_not_admit_a_scan,
    a_full_index_evicts_the_oldest_blocks,
    a_read_with_a_colliding_hash_does_not_remove_the_block,
    a_segment_with_stale_contents_leaves_no_index_entries,
});

/// Creates a device with the given number of segments.
type Backend = fn(u64) -> Rc<Medium>;

fn io_uring(segments: u64) -> Rc<Medium> {
    Rc::new(Medium::real(Stage::io_uring, segments))
}

fn epoll(segments: u64) -> Rc<Medium> {
    Rc::new(Medium::real(Stage::epoll, segments))
}

fn simulated(segments: u64) -> Rc<Medium> {
    Rc::new(Medium::simulated(5, segments))
}

fn stored_blocks_are_read_back_after_a_restart(body: Backend) {
    let medium = body(16);
    for close in [true, false] {
        let mut life = StoreRun::begin(&medium);
        assert_eq!(life.keep_all(0..20), 20);
        assert_eq!(life.hits(0..20), 20);
        if close {
            life.close();
        } else {
            life.flush();
        }
        life.end();
        let mut life = StoreRun::begin(&medium);
        assert_eq!(life.recovered.records, 20);
        assert_eq!(life.recovered.unsealed, u32::from(!close));
        assert_eq!(life.hits(0..20), 20, "after a restart");
        assert_eq!(life.hits(20..40), 0);
        life.flush();
        life.end();
        let mut life = StoreRun::begin(&medium);
        assert_eq!((life.recovered.unsealed, life.hits(0..20)), (0, 20), "recovery has sealed it");
        life.end();
        medium.wipe();
    }
}

fn a_corrupt_record_is_a_miss(body: Backend) {
    let medium = body(16);
    let mut life = StoreRun::begin(&medium);
    life.keep_all(0..20);
    life.close();
    medium.corrupt_everything();
    assert_eq!(life.hits(0..20), 0);
    assert_eq!(life.usage().counts.damaged, 20);
    assert_eq!(life.usage().blocks, 0, "what is damaged is forgotten");
    assert_eq!(life.keep_all(0..20), 20, "and kept anew");
    assert_eq!(life.hits(0..20), 20);
    life.end();
}

/// The block that is read repeatedly. There is only one, because a fifth of a segment cannot hold two.
const HOT: [u32; 1] = [0];

fn old_blocks_make_room_and_those_that_are_read_stay(body: Backend) {
    let medium = body(8);
    let mut life = StoreRun::begin(&medium);
    life.keep_all(0..8);
    // Many times what the area holds.
    for block in 8..400 {
        life.keep_all(block..block + 1);
        life.hits(HOT);
    }
    assert_eq!(life.hits(HOT), 1, "a hot block is carried over");
    assert_eq!(life.hits(1..6), 0, "cold ones have left");
    let usage = life.usage();
    assert!(usage.counts.reclaimed > 8 && usage.counts.carried_bytes > 0, "{usage:?}");
    assert!(usage.used_bytes < usage.area_bytes);
    life.end();
}

fn the_policy_decides_what_is_carried_over(body: Backend) {
    for carry_over in CarryOverKind::ALL {
        let medium = body(8);
        medium.set_policies(AreaPolicies { carry_over: *carry_over, ..AreaPolicies::default() });
        let mut life = StoreRun::begin(&medium);
        life.keep_all(0..8);
        // More than twice what the area holds.
        for block in 8..100 {
            life.keep_all(block..block + 1);
            life.hits(HOT);
        }
        // A record that was just carried over is found only once it has been written.
        life.flush();
        let (hits, carried) = (life.hits(HOT), life.usage().counts.carried_bytes);
        let expected = if *carry_over == CarryOverKind::Never { 0 } else { 1 };
        assert_eq!((hits, carried > 0), (expected, expected > 0), "{carry_over}");
        life.end();
    }
}

fn reclaiming_frees_four_fifths_however_much_is_read(body: Backend) {
    for carry_over in CarryOverKind::ALL {
        let medium = body(8);
        medium.set_policies(AreaPolicies { carry_over: *carry_over, ..AreaPolicies::default() });
        let mut life = StoreRun::begin(&medium);
        for block in 0..150 {
            life.keep_all(block..block + 1);
            life.hits(block.saturating_sub(20)..block + 1);
        }
        let usage = life.usage();
        let emptied_bytes = usage.counts.reclaimed * u64::from(SEGMENT_BYTES);
        assert!(usage.counts.reclaimed > 8, "{usage:?}");
        assert!(usage.counts.carried_bytes <= emptied_bytes / 5, "{carry_over}: {usage:?}");
        life.end();
    }
}

fn a_full_area_does_not_admit_a_scan(body: Backend) {
    for admission in AdmissionKind::ALL {
        let medium = body(8);
        medium.set_policies(AreaPolicies { admission: *admission, ..AreaPolicies::default() });
        let mut life = StoreRun::begin(&medium);
        assert_eq!(life.fetch_all(0..8), 8, "there is room");
        life.fetch_all(8..60);
        let before = life.usage().counts;
        let (scanned, again) = (life.fetch_all(100..160), life.fetch_all(100..160));
        let counts = life.usage().counts;
        assert_eq!(again, 60, "{admission}: what comes again is written");
        if *admission == AdmissionKind::Always {
            assert_eq!((scanned, counts.unadmitted), (60, 0));
        } else {
            assert!(scanned <= 6, "{scanned} of a scan were written");
            assert_eq!(counts.unadmitted - before.unadmitted, 60 - scanned as u64);
        }
        assert!(life.hits(100..160) > 10, "{admission}");
        life.end();
    }
}

fn a_full_index_evicts_the_oldest_blocks(body: Backend) {
    let medium = body(16);
    // The index can hold only some of the blocks that fit in the area.
    medium.set_limits(MemoryLimits {
        index_bytes: 2 << 10,
        header_bytes: 2 << 10,
        ..MemoryLimits::WIDE
    });
    for first in [0, 200] {
        let mut life = StoreRun::begin(&medium);
        for block in first..first + 100 {
            life.keep_all(block..block + 1);
            assert_eq!(life.hits(block..block + 1), 1, "block {block}");
        }
        life.close();
        life.end();
    }
}

#[test]
fn a_restart_keeps_the_newest_records_where_the_index_cannot_hold_all() {
    // Before and after the log wraps around; segments hold 127 of these records, and the index about 350.
    for (blocks, is_clean) in [(1000, true), (1000, false), (2600, true)] {
        let medium = simulated(16);
        medium.set_limits(MemoryLimits { index_bytes: 30 << 10, ..MemoryLimits::WIDE });
        for end in [blocks, blocks + 300] {
            let mut life = StoreRun::begin(&medium);
            life.keep_first_bytes(if end == blocks { 0..end } else { blocks..end }, 1024);
            let before = life.hits(end - 400..end);
            if is_clean {
                life.close();
            }
            life.end();
            let mut life = StoreRun::begin(&medium);
            assert!(before >= 200, "{before} hits before the restart");
            assert_eq!(life.hits(end - before as u32..end), before, "of {end} blocks");
            let usage = life.usage();
            assert!(
                usage.used_bytes <= usage.area_bytes / 3,
                "evicted segments are free: {usage:?}"
            );
            life.end();
        }
    }
}

fn a_read_with_a_colliding_hash_does_not_remove_the_block(body: Backend) {
    let medium = body(16);
    // Whether headers are kept in memory or not.
    for header_bytes in [0, 16 << 10] {
        medium.set_limits(MemoryLimits { header_bytes, ..MemoryLimits::WIDE });
        let mut life = StoreRun::begin(&medium);
        life.keep_all(0..4);
        for block in 0..4 {
            let read = life.read_as_another(block, ByteRange::new(0, 1000));
            assert_eq!(read.expect_err("it is another's"), NotOnDisk::Anothers);
        }
        assert_eq!(life.hits(0..4), 4);
        assert_eq!(life.usage().counts.damaged, 0);
        life.end();
        medium.wipe();
    }
}

fn a_segment_with_stale_contents_leaves_no_index_entries(body: Backend) {
    let medium = body(8);
    let mut life = StoreRun::begin(&medium);
    life.keep_all(0..60);
    life.close();
    let former = medium.all();
    // Write until every segment has been reused.
    let mut block = 60;
    while life.usage().counts.reclaimed < 16 {
        life.keep_all(block..block + 1);
        block += 1;
    }
    let before = block;
    life.close();
    medium.put_all(&former);
    let reclaimed = life.usage().counts.reclaimed;
    while life.usage().counts.reclaimed == reclaimed {
        life.keep_all(block..block + 1);
        block += 1;
    }
    // A block that misses must not be found in the index either.
    life.hits(60..before);
    life.end();
}

fn a_summary_that_is_damaged_loses_no_record(body: Backend) {
    let medium = body(16);
    let mut rng = nilas_base::Rng::from_seed(3);
    for _ in 0..20 {
        let mut life = StoreRun::begin(&medium);
        life.keep_all(0..20);
        life.close();
        life.end();
        medium.corrupt_summaries(&mut rng);
        let mut life = StoreRun::begin(&medium);
        assert_eq!(life.hits(0..20), 20);
        assert_eq!(life.usage().counts.damaged, 0);
        life.end();
        medium.wipe();
    }
}

fn blocks_offered_during_recovery_are_stored(body: Backend) {
    let medium = body(16);
    let mut life = StoreRun::begin(&medium);
    life.keep_all(0..20);
    life.end();
    let mut life = StoreRun::begin_keeping(&medium, 20..40);
    assert_eq!(life.hits(0..40), 40);
    life.end();
}

#[test]
fn a_store_starts_and_works_on_arbitrary_contents() {
    for seed in 0..100 {
        let medium = simulated(8);
        medium.write_garbage(seed);
        let mut life = StoreRun::begin(&medium);
        // The records that appear to be there are misses, and their space is reused.
        assert_eq!(life.hits(0..60), 0, "seed {seed}");
        life.keep_all(0..20);
        assert_eq!(life.hits(0..20), 20, "seed {seed}");
        life.end();
    }
}

fn on_a_real_device_no_byte_is_wrong(body: fn() -> Stage) {
    let (mut hits, mut damaged) = (0, 0);
    for seed in seeds(("NILAS_AREA_REAL_FIRST_SEED", "NILAS_AREA_REAL_SEEDS"), REAL_SCENARIOS) {
        let ending = Scenario::real(seed, body).play(REAL_SCENARIO_STEPS);
        hits += ending.hits;
        damaged += ending.damaged;
    }
    assert!(hits > 1000 && damaged > 10, "{hits} hits, {damaged} damaged: the story is one");
}

#[test]
fn on_a_real_device_no_byte_is_wrong_io_uring() {
    on_a_real_device_no_byte_is_wrong(Stage::io_uring);
}

#[test]
fn on_a_real_device_no_byte_is_wrong_epoll() {
    on_a_real_device_no_byte_is_wrong(Stage::epoll);
}

/// The operations for each seed, in the simulator and on real files.
const SCENARIO_STEPS: u32 = 400;
const REAL_SCENARIO_STEPS: u32 = 3000;

/// The default number of seeds.
const SCENARIOS: u64 = 15;
const LONG_SCENARIOS: u64 = 60;
const REAL_SCENARIOS: u64 = 3;

fn seeds((first, count): (&str, &str), count_otherwise: u64) -> std::ops::Range<u64> {
    let number = |name: &str| std::env::var(name).ok().and_then(|text| text.parse().ok());
    let first = number(first).unwrap_or(0);
    first..first + number(count).unwrap_or(count_otherwise)
}

#[test]
fn a_read_is_one_operation_unless_its_header_is_distant_and_uncached() {
    let medium = simulated(16);
    medium.set_limits(MemoryLimits {
        index_bytes: 4 << 10,
        header_bytes: 2 << 10,
        ..MemoryLimits::WIDE
    });
    let mut life = StoreRun::begin(&medium);
    life.keep_all(0..20);
    let mut operations = |number, wanted| {
        let before = medium.reads();
        life.read(number, wanted);
        medium.reads() - before
    };
    // The headers that were written last may be cached.
    let (whole, middle) = (ByteRange::new(0, 200_000), ByteRange::new(81_920, 100_000));
    assert_eq!(operations(0, whole), 1, "header and data side by side");
    assert_eq!(operations(1, middle), 2, "header and data apart");
    assert_eq!(operations(1, middle), 1, "its header is kept now");
    life.end();
}

#[test]
fn with_faults_of_every_kind_no_byte_is_wrong() {
    play_with_faults(SCENARIOS);
}

fn play_with_faults(count: u64) {
    let (mut hits, mut damaged, mut failures) = (0, 0, 0);
    for seed in seeds(("NILAS_AREA_FIRST_SEED", "NILAS_AREA_SEEDS"), count) {
        let ending = Scenario::simulated(seed, true).play(SCENARIO_STEPS);
        hits += ending.hits;
        damaged += ending.damaged;
        failures += ending.failures;
    }
    let share = |whole: u64| whole * count / LONG_SCENARIOS;
    assert!(
        hits > share(1000) && damaged > share(100) && failures > share(100),
        "{hits}, {damaged}, {failures}"
    );
}

#[test]
fn a_device_that_only_loses_power_loses_only_what_was_not_written() {
    play_with_power_cuts(SCENARIOS);
}

fn play_with_power_cuts(count: u64) {
    let mut hits = 0;
    for seed in seeds(("NILAS_AREA_FIRST_SEED", "NILAS_AREA_SEEDS"), count) {
        let ending = Scenario::simulated(seed, false).play(SCENARIO_STEPS);
        hits += ending.hits;
        assert_eq!(ending.failures, 0, "seed {seed}");
    }
    assert!(hits > 1000 * count / LONG_SCENARIOS, "{hits}");
}

#[test]
#[ignore = "long"]
fn faults_and_power_cuts_with_more_seeds() {
    play_with_faults(LONG_SCENARIOS);
    play_with_power_cuts(LONG_SCENARIOS);
}

#[cfg(any(debug_assertions, feature = "mutations"))]
mod mutations {
    use std::panic::catch_unwind;

    use nilas_shards::mutation::DiskMutation;

    use super::{Scenario, a_summary_that_is_damaged_loses_no_record, simulated};

    /// An injected bug must be detected within this many seeds.
    const SEEDS_MAX: u64 = 1000;

    fn is_found(mutation: DiskMutation, seed: u64) -> bool {
        DiskMutation::plant(Some(mutation));
        let played = catch_unwind(|| match mutation {
            DiskMutation::SummaryUnchecked => {
                a_summary_that_is_damaged_loses_no_record(simulated);
            }
            _ => drop(Scenario::simulated(seed, true).play(super::SCENARIO_STEPS)),
        });
        DiskMutation::plant(None);
        played.is_err()
    }

    #[test]
    fn every_injected_bug_is_found_within_a_thousand_seeds() {
        for mutation in DiskMutation::ALL {
            let found = (0..SEEDS_MAX).find(|seed| is_found(mutation, *seed));
            assert!(found.is_some(), "{mutation:?} was not found");
            println!("{mutation:?}: seed {}", found.expect("just seen"));
        }
    }
}
