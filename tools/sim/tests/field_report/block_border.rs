//! Reads that cross a block border: one origin request brings both parts, nothing that is cached is fetched again, and
//! faults leave no reader waiting and no memory reserved.

use std::rc::Rc;
use std::time::Duration;

use nilas_sim::client::Pace;
use nilas_sim::judge::Leniency;
use nilas_sim::node::NodeShape;
use nilas_sim::scenario::{OriginWeather, SmallDevice};
use nilas_sim::stage::{FAIR, Stage, small_shape};
use nilas_sim::watch::When;

use super::{BLOCK, SECTOR, keys};

const BLOCKS: u64 = 40;

fn stage_of(shape: &NodeShape) -> Rc<Stage> {
    let stage = Stage::new(shape, keys(&["plain/a"]), FAIR);
    stage.write(0, BLOCKS * BLOCK + 100);
    Rc::new(stage)
}

/// Reads the bytes around the start of a block. Returns the same two distances for each origin request.
fn read_around(stage: &Stage, block: u64, before: u64, after: u64) -> Vec<(i64, i64)> {
    let (border, earlier) = (block * BLOCK, stage.origin.count.borrow().ranges.len());
    stage.play(0, stage.range(0, border - before, before + after));
    stage.assert_right();
    let mut ranges = stage.origin.count.borrow().byte_ranges(earlier);
    ranges.sort_by_key(|range| range.start);
    let border = border as i64;
    ranges.iter().map(|range| (border - range.start as i64, range.end as i64 - border)).collect()
}

#[test]
fn a_range_of_up_to_two_blocks_takes_one_request_for_what_is_missing() {
    let (sector, half) = (SECTOR as i64, BLOCK as i64 / 2);
    for shards in 1..=3 {
        let stage = &stage_of(&NodeShape { shards, ..small_shape() });
        // The first of these also opens the object.
        for block in 1..5 {
            assert_eq!(read_around(stage, block, 1, SECTOR + 1), [(sector, 2 * sector)]);
            assert_eq!(read_around(stage, block, 1, SECTOR + 1), []);
        }
        assert_eq!(read_around(stage, BLOCKS, 1, 50), [(sector, 100)]);
        assert_eq!(read_around(stage, 6, BLOCK / 2, BLOCK / 2), [(half, half)]);
        assert_eq!(read_around(stage, 8, BLOCK / 2, BLOCK + 1), [(half, 2 * half + sector)]);
        // One of the four sectors is cached.
        let expected: [&[_]; 4] = [
            &[(sector, 2 * sector)],
            &[(2 * sector, -sector), (0, 2 * sector)],
            &[(2 * sector, 0), (-sector, 2 * sector)],
            &[(2 * sector, sector)],
        ];
        for (cached, expected) in (0..).zip(expected) {
            let block = 10 + cached;
            stage.play(0, stage.range(0, block * BLOCK + cached * SECTOR - 2 * SECTOR, 1));
            assert_eq!(read_around(stage, block, 2 * SECTOR, 2 * SECTOR), expected);
        }
    }
}

#[test]
fn concurrent_readers_share_the_request() {
    let stage = stage_of(&small_shape());
    stage.play(0, stage.ask("HEAD", 0));
    let asks = (0..20).map(|number| stage.range(0, BLOCK - 100 + number, 900)).collect();
    assert_eq!(stage.play_together(0, asks), 20);
    assert_eq!(stage.origin.count.borrow().body_bytes, 2 * SECTOR);
    stage.assert_right();
}

#[test]
fn a_part_that_is_on_the_device_is_not_requested() {
    let mut shape = NodeShape { shards: 1, ..small_shape() };
    (shape.geometry.data_sector_bytes, shape.geometry.metadata_sector_bytes) = (4096, 4096);
    shape.budget.data_bytes = 4 * BLOCK;
    shape.device =
        Some(SmallDevice { segment_bytes: 128 << 10, data_segments: 16, metadata_segments: 3 });
    let stage = &stage_of(&shape);
    for block in (1..BLOCKS).step_by(2) {
        read_around(stage, block, 0, BLOCK);
        stage.world.run_for(Duration::from_secs(1));
    }
    for block in (1..BLOCKS - 4).step_by(4) {
        assert_eq!(read_around(stage, block, 1, 1), [(4096, 0)]);
        assert_eq!(read_around(stage, block + 3, 1, 1), [(0, 4096)]);
    }
}

#[test]
fn failed_and_interrupted_requests_release_both_blocks() {
    let faults = OriginWeather { error_one_in: Some(2), cut_one_in: Some(2), ..FAIR };
    for seed in 0..8 {
        let stage = Stage::new(&NodeShape { seed, ..small_shape() }, keys(&["plain/a"]), faults);
        stage.write(0, BLOCKS * BLOCK);
        for block in 1..12 {
            let ask = stage.range(0, block * BLOCK - BLOCK / 4, BLOCK / 2);
            let leniency = Leniency { errors: true, cuts: true };
            stage.world.block_on(stage.read(0, ask, Pace::FAST, leniency));
        }
        stage.origin.weather.set(FAIR);
        stage.world.run_for(Duration::from_secs(120));
        let mut watches = stage.node.watches.iter();
        assert!(watches.all(|watch| watch(When::Running).data.in_flight_bytes == 0), "seed {seed}");
        for block in 1..12 {
            read_around(&stage, block, BLOCK / 4, BLOCK / 4);
        }
    }
}
