//! Long cold reads: few origin requests, all in one round trip, and only one version in a response.

use std::rc::Rc;
use std::time::Duration;

use nilas_cache::mutation::Mutation;
use nilas_sim::client::Pace;
use nilas_sim::judge::Leniency;
use nilas_sim::mistake::{Mistake, plant};
use nilas_sim::node::NodeShape;
use nilas_sim::scenario::{OriginWeather, Steady};
use nilas_sim::stage::{FAIR, Stage, small_shape};

use super::{BLOCK, keys};

const LENGTH: u64 = 200 * BLOCK;
/// The origin pauses this long before it looks at a request, before it responds, and before it sends the body.
const PAUSE: Duration = Duration::from_millis(100);
const DISTANT: OriginWeather =
    OriginWeather { steady: Some(Steady { pause: PAUSE, last_first: false }), ..FAIR };

fn stage_of(shape: &NodeShape, weather: OriginWeather) -> Rc<Stage> {
    let stage = Stage::new(shape, keys(&["plain/a"]), weather);
    stage.write(0, LENGTH);
    Rc::new(stage)
}

/// Returns the origin requests and the time that a read takes.
fn cost(stage: &Stage, start: u64, length: u64) -> (u64, Duration) {
    let (requests, began) = (stage.origin.count.borrow().requests, stage.world.clock().now());
    stage.play(0, stage.range(0, start, length));
    stage.assert_right();
    (stage.origin.count.borrow().requests - requests, stage.world.clock().now().since(began))
}

#[test]
fn a_range_takes_one_round_trip_whether_its_object_is_new_fresh_or_to_be_revalidated() {
    for (shards, mutable_ttl) in [(1, Duration::ZERO), (2, 1000 * PAUSE), (3, Duration::ZERO)] {
        for (blocks, parts) in [(2, 1), (4, 2), (8, 3), (16, 6)] {
            let stage = stage_of(&NodeShape { shards, mutable_ttl, ..small_shape() }, DISTANT);
            for start in [BLOCK + 100, 50 * BLOCK + BLOCK / 2] {
                let (requests, time) = cost(&stage, start, blocks * BLOCK);
                assert_eq!(requests, parts, "{blocks} blocks from {start} on {shards} shards");
                assert!(time < 4 * PAUSE, "{time:?} for {blocks} blocks from {start}");
            }
        }
    }
}

#[test]
fn concurrent_readers_of_a_range_share_its_parts() {
    for shards in 1..=3 {
        let stage = stage_of(&NodeShape { shards, ..small_shape() }, DISTANT);
        stage.play(0, stage.ask("HEAD", 0));
        let asks = (0..10).map(|_| stage.range(0, BLOCK, 16 * BLOCK)).collect();
        assert_eq!(stage.play_together(0, asks), 10);
        let count = stage.origin.count.borrow();
        assert_eq!((count.ranges.len(), count.body_bytes), (6, 16 * BLOCK), "{shards} shards");
    }
}

#[test]
fn a_download_takes_one_request_for_four_blocks() {
    let stage = stage_of(&small_shape(), DISTANT);
    let (requests, _) = cost(&stage, 0, LENGTH);
    assert!(requests <= LENGTH / (4 * BLOCK) + 4, "{requests}");
    assert_eq!(stage.origin.count.borrow().body_bytes, LENGTH);
}

#[test]
fn ranges_beyond_the_ends_of_small_objects_soon_cost_one_request_each() {
    let names: Vec<String> = (0..40).map(|number| format!("plain/{number}")).collect();
    for (start, wasted_max) in [(0, 0), (BLOCK, 8)] {
        let names: Vec<&str> = names.iter().map(String::as_str).collect();
        let stage = Stage::new(&small_shape(), keys(&names), FAIR);
        for key in 0..names.len() {
            stage.write(key, start + 1000);
            stage.play(key, stage.range(key, start, 4 * BLOCK));
        }
        stage.assert_right();
        assert!(stage.origin.count.borrow().requests <= 40 + wasted_max, "from {start}");
    }
}

/// How many of some reads are wrong, if their object is replaced while the origin works on their parts.
fn wrong_reads() -> usize {
    let is_wrong = |seed| {
        let stage = stage_of(&NodeShape { seed, ..small_shape() }, FAIR);
        let writer = Rc::clone(&stage);
        stage.reactor.spawn(async move {
            while writer.origin.count.borrow().requests == 0 {
                writer.reactor.sleep(Duration::from_micros(50)).await;
            }
            writer.reactor.sleep(Duration::from_micros(FAIR.delay_us_max / 2)).await;
            writer.write(0, LENGTH);
        });
        let (ask, leniency) =
            (stage.range(0, BLOCK, 15 * BLOCK), Leniency { errors: false, cuts: true });
        stage.world.block_on(stage.read(0, ask, Pace::FAST, leniency));
        !stage.history.borrow().violations.is_empty()
    };
    (0..20).filter(|seed| is_wrong(*seed)).count()
}

#[test]
#[cfg_attr(not(any(debug_assertions, feature = "mutations")), ignore = "it plants a fault")]
fn a_response_has_one_version_if_its_object_is_replaced_between_its_parts() {
    assert_eq!(wrong_reads(), 0);
    plant(Some(Mistake::Node(Mutation::PartsUnmatched)));
    assert!(wrong_reads() > 0);
}
