//! Throttled folders and slow writes beside the reads of a healthy folder.

use std::cell::Cell;
use std::rc::Rc;
use std::time::Duration;

use nilas_base::Rng;
use nilas_origin::OriginRequest;
use nilas_sim::client::{Ask, Connection, Pace};
use nilas_sim::judge::Leniency;
use nilas_sim::key::{Key, Nature};
use nilas_sim::node::NodeShape;
use nilas_sim::scenario::{OriginWeather, SmallBudget, Steady};
use nilas_sim::stage::{FAIR, Stage, small_shape};

use super::{BLOCK_BYTES, PAUSE, ROUND_TRIP, settle, timed_read};

const REFUSAL_TIME: Duration = Duration::from_millis(400);
/// Keys with lower numbers are in the healthy folder.
const HEALTHY: usize = 20;
const CROWD: usize = 150;

/// The healthy objects, and one for each client of the crowd in one of `folders` others.
fn stage(shape: &NodeShape, in_flight_max: usize, folders: usize, bytes: u64) -> Rc<Stage> {
    let healthy = (0..HEALTHY).map(|at| format!("healthy/{at}"));
    let hot = (0..CROWD).map(|at| format!("hot-{}/{at}", at % folders));
    let keys = healthy.chain(hot).map(|name| Key { name, nature: Nature::Mutable });
    let weather =
        OriginWeather { steady: Some(Steady { pause: PAUSE, last_first: false }), ..FAIR };
    let stage = Stage::with_origin_limit(shape, keys.collect(), weather, in_flight_max);
    for key in 0..HEALTHY + CROWD {
        stage.write(key, bytes);
    }
    Rc::new(stage)
}

fn throttle(stage: &Stage, rule: impl FnMut(&OriginRequest) -> Option<Duration> + 'static) {
    *stage.origin.refusal_time.borrow_mut() = Box::new(rule);
}

/// Has the node learn the versions, so that later reads are fills.
fn learn(stage: &Stage, keys: std::ops::Range<usize>) {
    keys.for_each(|key| drop(stage.play(key, stage.ask("HEAD", key))));
}

/// Reads the healthy objects while the crowd repeats requests that the origin throttles. Checks that the reads are
/// hardly slower, and that the origin gets few more requests than the crowd sends.
fn read_beside_a_crowd(stage: &Rc<Stage>, request: fn(&Stage, usize) -> Ask) {
    let (sent, refused) = (Rc::new(Cell::new(0)), Rc::new(Cell::new(0)));
    let (is_over, counted) = (Rc::new(Cell::new(false)), Rc::clone(&refused));
    throttle(stage, move |request| {
        let is_hot = request.path_raw.contains("hot");
        counted.update(|count| count + u64::from(is_hot));
        is_hot.then_some(REFUSAL_TIME)
    });
    let read_all = |keys: std::ops::Range<usize>| -> Duration {
        keys.map(|key| timed_read(stage, key, BLOCK_BYTES)).sum()
    };
    let alone = read_all(0..HEALTHY / 2);
    for key in HEALTHY..HEALTHY + CROWD {
        let (reading, sent, is_over) = (Rc::clone(stage), Rc::clone(&sent), Rc::clone(&is_over));
        stage.reactor.spawn(async move {
            let mut rng = Rng::from_seed(key as u64);
            let mut connection = Connection::open(&reading.reactor).await.expect("it listens");
            while !is_over.get() {
                reading.reactor.sleep(Duration::from_millis(rng.below(1000))).await;
                sent.update(|count| count + 1);
                connection.send_head(&request(&reading, key)).await.expect("it reads");
                let response = connection.answer("GET", Pace::FAST).await.expect("it responds");
                assert!(response.is_whole && response.head.status == 503);
            }
        });
    }
    stage.world.run_for(Duration::from_secs(8));
    let beside = read_all(HEALTHY / 2..HEALTHY);
    is_over.set(true);
    settle(stage);
    assert!(beside <= alone * 10 / 9, "{beside:?} against {alone:?}");
    assert!(refused.get() <= sent.get(), "{} requests for {}", refused.get(), sent.get());
}

fn first_block(stage: &Stage, key: usize) -> Ask {
    stage.range(key, 0, BLOCK_BYTES)
}

#[test]
fn throttled_folders_leave_places_to_a_healthy_one() {
    for folders in [1, 2, 20] {
        read_beside_a_crowd(&stage(&small_shape(), 32, folders, BLOCK_BYTES), first_block);
    }
}

#[test]
fn a_burst_that_queued_before_the_first_refusal_fails_no_healthy_read() {
    let stage = stage(&small_shape(), 4, 2, BLOCK_BYTES);
    throttle(&stage, |request| request.path_raw.contains("hot").then_some(REFUSAL_TIME));
    for key in HEALTHY..HEALTHY + CROWD {
        let (reading, leniency) = (Rc::clone(&stage), Leniency { errors: true, cuts: false });
        stage.reactor.spawn(async move {
            drop(reading.read(key, first_block(&reading, key), Pace::FAST, leniency).await);
        });
    }
    stage.world.run_for(PAUSE);
    let time = timed_read(&stage, 0, BLOCK_BYTES);
    settle(&stage);
    assert!(time <= 4 * REFUSAL_TIME + ROUND_TRIP, "{time:?}");
}

#[test]
fn throttled_folders_leave_memory_for_fills_to_a_healthy_one() {
    let budget = SmallBudget { data_bytes: 64 * BLOCK_BYTES, ..small_shape().budget };
    let stage = stage(&NodeShape { budget, shards: 1, ..small_shape() }, 512, 2, BLOCK_BYTES);
    learn(&stage, 0..HEALTHY + CROWD);
    read_beside_a_crowd(&stage, first_block);
}

#[test]
fn throttled_relays_do_not_queue_for_buffers() {
    let stage = stage(&small_shape(), 512, 2, BLOCK_BYTES);
    read_beside_a_crowd(&stage, |stage, key| Ask {
        query: "versionId=1".to_owned(),
        ..stage.ask("GET", key)
    });
}

#[test]
fn light_throttling_cuts_no_large_read_and_keeps_its_read_ahead() {
    const BLOCKS: u64 = 12;
    let [alone, throttled] = [0, 15].map(|percent| {
        let stage = stage(&small_shape(), 512, 1, (BLOCKS + 1) * BLOCK_BYTES);
        learn(&stage, 0..HEALTHY);
        let mut rng = Rng::from_seed(1);
        throttle(&stage, move |_| rng.chance(percent, 100).then_some(Duration::ZERO));
        let time: Duration =
            (0..HEALTHY).map(|key| timed_read(&stage, key, BLOCKS * BLOCK_BYTES)).sum();
        settle(&stage);
        time
    });
    assert!(throttled <= 3 * alone, "{throttled:?} against {alone:?}");
}

#[test]
fn a_response_that_has_begun_outlasts_brief_throttling_and_is_cut_by_a_long_one() {
    for (seconds, is_whole) in [(2, true), (60, false)] {
        let stage = stage(&small_shape(), 512, 1, 4 * BLOCK_BYTES);
        timed_read(&stage, 0, BLOCK_BYTES);
        let clock = stage.world.clock();
        let end = clock.now().after(Duration::from_secs(seconds));
        throttle(&stage, move |_| (clock.now() < end).then_some(Duration::ZERO));
        let leniency = Leniency { errors: false, cuts: true };
        let read = stage.read(0, stage.range(0, 0, 3 * BLOCK_BYTES), Pace::FAST, leniency);
        assert_eq!(stage.world.block_on(read).unwrap().is_whole, is_whole);
        settle(&stage);
        let requests = stage.origin.count.borrow().requests;
        // After the first block: three tries for each of two blocks that are read ahead, and for five reads.
        assert!(requests <= 1 + 3 * (2 + 5), "{requests} requests");
    }
}

#[test]
fn slow_writes_leave_places_to_reads() {
    let stage = stage(&small_shape(), 32, 1, BLOCK_BYTES);
    throttle(&stage, |request| (!request.is_read()).then_some(Duration::from_secs(4)));
    for key in HEALTHY..HEALTHY + 40 {
        let writing = Rc::clone(&stage);
        stage.reactor.spawn(async move {
            let mut connection = Connection::open(&writing.reactor).await.unwrap();
            connection.send_head(&writing.ask("DELETE", key)).await.unwrap();
            connection.answer("DELETE", Pace::FAST).await.unwrap();
        });
    }
    stage.world.run_for(ROUND_TRIP);
    assert_eq!(stage.origin.count.borrow().requests, 24);
    assert!(timed_read(&stage, 0, BLOCK_BYTES) <= ROUND_TRIP + PAUSE);
    settle(&stage);
    assert_eq!(stage.origin.count.borrow().requests, 41);
}
