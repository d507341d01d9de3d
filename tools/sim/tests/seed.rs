//! Whole runs: nothing is wrong, and one seed gives one run.

use std::time::Duration;

use nilas_shards::DiskCondition;
use nilas_sim::batch::{one, one_resharding};
use nilas_sim::device::{DeviceCounts, dead};
use nilas_sim::flood::Flood;
use nilas_sim::key::{Key, Nature};
use nilas_sim::never_worse;
use nilas_sim::scenario::{DeviceShare, SmallDevice};
use nilas_sim::stage::{FAIR, Stage, small_shape};

fn assert_right(seed: u64, devices: DeviceShare) {
    let outcome = one(seed, devices, None, false);
    assert!(
        outcome.violations.is_empty(),
        "cargo sim -- --seeds 1 --first-seed {seed}\n{:#?}",
        outcome.violations
    );
    assert!(outcome.answers > 0, "seed {seed} asks something");
}

/// In this seed, the device stalls while another write waits for it, and a lane has few slots.
#[test]
fn the_end_of_a_write_does_not_wait_for_the_device() {
    assert_right(3319, DeviceShare::Half);
}

#[test]
fn nothing_is_wrong_with_three_disks_of_which_one_fails() {
    for seed in 1..=6 {
        let violations = one(seed, DeviceShare::Several, None, false).violations;
        assert!(violations.is_empty(), "--devices several --first-seed {seed}\n{violations:#?}");
    }
}

#[test]
fn nothing_is_wrong_when_the_number_of_shards_changes() {
    for (devices, seeds) in [(DeviceShare::All, 1..=16), (DeviceShare::Several, 1..=3)] {
        for seed in seeds {
            let violations = one_resharding(seed, devices, None, false).violations;
            assert!(violations.is_empty(), "--reshard, {devices:?}, seed {seed}\n{violations:#?}");
        }
    }
}

#[test]
fn a_disk_of_three_that_dies_or_stalls_costs_its_share_once() {
    const BLOCKS: u64 = 90;
    let stalled = DiskCondition {
        stall_one_in: Some(1),
        stall_ms_max: 360_000_000,
        ..DiskCondition::default()
    };
    for (victim, fault) in [(0, dead()), (1, dead()), (2, dead()), (1, stalled)] {
        let mut shape = small_shape();
        let block_bytes = shape.geometry.block_bytes;
        (shape.geometry.data_sector_bytes, shape.geometry.metadata_sector_bytes) = (4096, 4096);
        shape.budget.data_bytes = 4 * block_bytes;
        shape.mutable_ttl = Duration::from_secs(36_000);
        shape.device =
            Some(SmallDevice { segment_bytes: 128 << 10, data_segments: 16, metadata_segments: 3 });
        let key = Key { name: "plain/large".to_owned(), nature: Nature::Mutable };
        let stage = Stage::with_disks(&shape, vec![key], FAIR, 3);
        stage.write(0, BLOCKS * block_bytes);
        // Bytes from the origin. Backwards, so that nothing is read ahead.
        let pass = || {
            let before = stage.origin.count.borrow().body_bytes;
            for block in (0..BLOCKS).rev() {
                stage.world.run_for(Duration::from_millis(100));
                stage.play(0, stage.range(0, block * block_bytes, block_bytes));
            }
            stage.assert_right();
            stage.origin.count.borrow().body_bytes - before
        };
        assert_eq!([pass(), pass()], [BLOCKS * block_bytes, 0]);
        stage.world.set_disk(stage.device.as_ref().unwrap().files().nth(victim).unwrap(), fault);
        let lost_percent = 100 * pass() / (BLOCKS * block_bytes);
        assert!((25..=40).contains(&lost_percent), "disk {victim}: {lost_percent} %");
        let later = [pass(), pass(), pass()];
        assert!(later[2] <= 4 * block_bytes, "the other disks take over: {later:?}");
    }
}

#[test]
fn thousands_of_data_folders_with_slow_listings_delay_no_read_at_any_limit() {
    for (shards, calls_max, listing_ms) in [(2, usize::MAX, 30), (1, 1, 20_000), (3, 1, 30)] {
        let flood =
            Flood { seed: 1, shards, calls_max, listing_delay: Duration::from_millis(listing_ms) };
        let outcome = flood.play();
        assert_eq!(outcome.violations, Vec::<String>::new(), "{flood:?}");
        assert_eq!(outcome.answers, 3000);
    }
}

#[test]
fn what_was_wrong_once_is_right_now() {
    let list = include_str!("../regression.txt");
    let lines = list.lines().filter(|line| !line.starts_with('#'));
    let seeds = lines.filter_map(|line| line.split(' ').next()?.parse().ok());
    // As they were, before some had a cache device; and with one.
    let both = [DeviceShare::None, DeviceShare::All];
    let count =
        seeds.inspect(|seed: &u64| both.iter().for_each(|it| assert_right(*seed, *it))).count();
    assert!(count > 0, "the list holds seeds");
}

#[test]
fn one_seed_gives_one_run_and_another_seed_another() {
    let run = |seed| {
        let outcome = one(seed, DeviceShare::All, None, true);
        (outcome.trace_hash, outcome.answers, outcome.device, outcome.journal)
    };
    assert_eq!(run(7), run(7));
    assert_ne!(run(7).0, run(8).0);
}

#[test]
fn failed_reads_whose_hedges_wait_for_a_place_do_not_stall_healthy_ones() {
    let (outcome, coverage) = never_worse::run(416, DeviceShare::Half, None, false);
    assert_eq!(outcome.violations, Vec::<String>::new());
    assert!(coverage.throttled > 1000, "{coverage}");
}

#[test]
fn the_workloads_of_never_worse_repeat_and_cover_what_the_promise_names() {
    let run = |seed| {
        let (outcome, coverage) = never_worse::run(seed, DeviceShare::Half, None, false);
        assert_eq!(outcome.violations, Vec::<String>::new(), "--never-worse, seed {seed}");
        (outcome.trace_hash, outcome.device, coverage)
    };
    let runs: Vec<_> = (1..=6).map(run).collect();
    assert_eq!(run(1), runs[0]);
    let (mut device, mut covered) = (DeviceCounts::default(), never_worse::Coverage::default());
    for (_, counts, coverage) in &runs {
        device.add(counts);
        covered.add(coverage);
    }
    let never_worse::Coverage { aborted, paused, disconnected, throttled, writes, .. } = covered;
    assert!(![aborted, paused, disconnected, throttled, writes].contains(&0), "{covered}");
    assert!(device.hits > 0 && device.reclaimed > 0, "{device:?}");
}
