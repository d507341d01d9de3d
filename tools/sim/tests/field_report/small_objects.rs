//! Epochs over objects of 8 KiB on a node with sectors of the usual size: how many of them each tier holds.

use std::time::Duration;

use nilas_base::{KIB, MIB, Rng};
use nilas_sim::key::{Key, Nature};
use nilas_sim::node::NodeShape;
use nilas_sim::scenario::{SmallBudget, SmallDevice, SmallGeometry};
use nilas_sim::stage::{FAIR, Stage, small_shape};

const OBJECT_BYTES: u64 = 8 * KIB;
const MEMORY_BYTES: u64 = 2 * MIB;
const SEGMENT_BYTES: u32 = 512 << 10;

fn shape(device: Option<SmallDevice>) -> NodeShape {
    NodeShape {
        shards: 1,
        geometry: SmallGeometry {
            block_bytes: 128 * KIB,
            data_sector_bytes: 64 * KIB,
            metadata_sector_bytes: 4 * KIB,
        },
        budget: SmallBudget {
            data_bytes: MEMORY_BYTES,
            metadata_bytes: 256 * KIB,
            mapping_bytes: 2 * MIB,
        },
        mutable_ttl: Duration::from_secs(1 << 20),
        device,
        ..small_shape()
    }
}

/// The origin requests of the second of two shuffled epochs over so many bytes.
fn repeated_requests(shape: &NodeShape, bytes: u64) -> u64 {
    let mut order: Vec<usize> = (0..(bytes / OBJECT_BYTES) as usize).collect();
    let key = |number| Key { name: format!("plain/{number}"), nature: Nature::Mutable };
    let stage = Stage::new(shape, order.iter().map(key).collect(), FAIR);
    for key in &order {
        stage.write(*key, OBJECT_BYTES);
    }
    let mut rng = Rng::from_seed(1);
    let [first, second] = [(); 2].map(|()| {
        // For the device to be recovered, and then to be written.
        stage.world.run_for(Duration::from_secs(10));
        for at in (1..order.len()).rev() {
            order.swap(at, rng.below(at as u64 + 1) as usize);
        }
        for key in &order {
            stage.play(*key, stage.ask("GET", *key));
        }
        stage.assert_right();
        stage.origin.count.borrow().requests
    });
    second - first
}

#[test]
fn memory_holds_three_quarters_of_its_size_in_small_objects() {
    assert_eq!(repeated_requests(&shape(None), MEMORY_BYTES * 3 / 4), 0);
}

#[test]
fn a_device_holds_three_fifths_of_its_size_in_small_objects() {
    let device =
        SmallDevice { segment_bytes: SEGMENT_BYTES, data_segments: 40, metadata_segments: 8 };
    let device_bytes = device.data_segments * u64::from(SEGMENT_BYTES);
    assert_eq!(repeated_requests(&shape(Some(device)), device_bytes * 3 / 5), 0);
}
