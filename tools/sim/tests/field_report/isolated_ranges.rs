//! Short ranges of a large object, on a node with sectors of the usual size: what they cost if they are isolated, and
//! how many requests they cause if they are not.

use std::time::Duration;

use nilas_base::{KIB, MIB};
use nilas_sim::key::{Key, Nature};
use nilas_sim::node::NodeShape;
use nilas_sim::scenario::{SmallBudget, SmallDevice, SmallGeometry};
use nilas_sim::stage::{FAIR, Stage, small_shape};

const BLOCK: u64 = 2 * MIB;
const SECTOR: u64 = 64 * KIB;
/// The chunk of one of 1,000 columns.
const CHUNK: u64 = 13_000;
const DEVICE: SmallDevice =
    SmallDevice { segment_bytes: 512 << 10, data_segments: 40, metadata_segments: 8 };

fn shape(device: Option<SmallDevice>) -> NodeShape {
    NodeShape {
        shards: 1,
        geometry: SmallGeometry {
            block_bytes: BLOCK,
            data_sector_bytes: SECTOR,
            metadata_sector_bytes: 4 * KIB,
        },
        budget: SmallBudget {
            data_bytes: 2 * BLOCK,
            metadata_bytes: 2 * BLOCK,
            mapping_bytes: MIB,
        },
        mutable_ttl: Duration::from_secs(1 << 20),
        device,
        ..small_shape()
    }
}

/// A node that knows one object, and has none of its bytes.
fn stage_of(shape: &NodeShape, length: u64) -> Stage {
    let key = Key { name: "plain/wide".to_owned(), nature: Nature::Mutable };
    let stage = Stage::new(shape, vec![key], FAIR);
    stage.write(0, length);
    stage.play(0, stage.ask("HEAD", 0));
    stage
}

#[derive(Debug, Default, PartialEq)]
struct Cost {
    requests: u64,
    bytes: u64,
}

fn read(stage: &Stage, starts: impl IntoIterator<Item = u64>, length: u64) -> Cost {
    // For the device to be recovered or written.
    stage.world.run_for(Duration::from_secs(10));
    let totals = || {
        let count = stage.origin.count.borrow();
        Cost { requests: count.requests, bytes: count.body_bytes }
    };
    let before = totals();
    for start in starts {
        stage.play(0, stage.range(0, start, length));
    }
    stage.assert_right();
    Cost { requests: totals().requests - before.requests, bytes: totals().bytes - before.bytes }
}

/// Reads 20 of 1,000 columns twice, and returns the cost of the second pass.
fn read_columns_twice(shape: &NodeShape, row_groups: u64) -> Cost {
    let stage = stage_of(shape, row_groups * 1000 * CHUNK);
    let starts = (0..20 * row_groups).map(|number| (7 + 50 * number) * CHUNK);
    let (first, chunks) = (read(&stage, starts.clone(), CHUNK), 20 * row_groups);
    assert!(first.requests == chunks && first.bytes <= chunks * CHUNK * 3 / 2, "{first:?}");
    read(&stage, starts, CHUNK)
}

#[test]
fn a_device_holds_two_fifths_of_its_size_in_narrow_columns() {
    let device = SmallDevice { data_segments: 24, ..DEVICE };
    assert_eq!(read_columns_twice(&shape(Some(device)), 20), Cost::default());
}

#[test]
fn the_revalidation_of_a_narrow_column_brings_only_its_pages() {
    let again = read_columns_twice(&NodeShape { mutable_ttl: Duration::ZERO, ..shape(None) }, 3);
    assert_eq!(again, Cost { requests: 60, bytes: 0 });
}

#[test]
fn a_walk_takes_a_request_for_each_sector_and_one_more_if_it_starts_within_a_block() {
    let length = 2 * BLOCK + 4 * SECTOR;
    for (first, step, extra) in [(0, 15_000, 0), (BLOCK - 5 * SECTOR, 10_000, 1)] {
        let starts = (first..length - 100).step_by(step);
        let cost = read(&stage_of(&shape(None), length), starts, 100);
        let bytes = length - first;
        assert_eq!(cost, Cost { requests: bytes / SECTOR + extra, bytes }, "from {first}");
    }
}
