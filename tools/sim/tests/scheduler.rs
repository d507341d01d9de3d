//! The origin's scheduler in a whole node, in simulated time: priority, promotion, withdrawal and throttling.
//! The checks of the first three must also find a planted bug.

#[path = "scheduler/throttling.rs"]
mod throttling;

use std::cell::Cell;
use std::rc::Rc;
use std::time::Duration;

use nilas_origin::SchedulerMutation;
use nilas_sim::client::Pace;
use nilas_sim::judge::Leniency;
use nilas_sim::key::{Key, Nature};
use nilas_sim::node::NodeShape;
use nilas_sim::scenario::{OriginWeather, Steady};
use nilas_sim::stage::{FAIR, Stage, small_shape};
use nilas_sim::watch::When;

const BLOCK_BYTES: u64 = 16 << 10;
/// The origin pauses twice before a response's head, and once before its body.
const PAUSE: Duration = Duration::from_millis(50);
const ROUND_TRIP: Duration = PAUSE.saturating_mul(3);
/// A scan of 17 blocks ends before the object does, and so is read ahead at once.
const LONG_OBJECT_BYTES: u64 = 18 * BLOCK_BYTES;

fn stage(seed: u64, in_flight_max: usize, objects: usize, object_bytes: u64) -> Rc<Stage> {
    let shape = NodeShape { seed, shards: 1 + (seed % 3) as u16, ..small_shape() };
    let keys = (0..objects).map(|at| Key { name: format!("plain/{at}"), nature: Nature::Mutable });
    let weather =
        OriginWeather { steady: Some(Steady { pause: PAUSE, last_first: false }), ..FAIR };
    let stage = Stage::with_origin_limit(&shape, keys.collect(), weather, in_flight_max);
    for key in 0..objects {
        stage.write(key, object_bytes);
    }
    Rc::new(stage)
}

fn start_scan(stage: &Rc<Stage>, key: usize, blocks: u64, pace: Pace) {
    let (scanning, request) = (Rc::clone(stage), stage.range(key, 0, blocks * BLOCK_BYTES));
    let leniency = Leniency { errors: false, cuts: pace.stop_after_bytes.is_some() };
    stage.reactor.spawn(async move { drop(scanning.read(key, request, pace, leniency).await) });
}

fn timed_read(stage: &Stage, key: usize, bytes: u64) -> Duration {
    let start = stage.world.clock().now();
    stage.play(key, stage.range(key, 0, bytes));
    stage.world.clock().now().since(start)
}

/// Lets all work end, and checks that every response was right and that nothing is left.
fn settle(stage: &Stage) {
    stage.world.run_for(Duration::from_secs(20));
    stage.assert_right();
    for look in &stage.node.watches {
        assert_eq!(look(When::AtEnd).left_over(usize::MAX), None);
    }
}

/// Requires that `measure` stays within `limit`, and exceeds it with the bug.
fn check<T: PartialOrd + std::fmt::Debug>(bug: SchedulerMutation, limit: T, measure: fn(u64) -> T) {
    for seed in 1..=3 {
        let measured = measure(seed);
        assert!(measured <= limit, "seed {seed}: {measured:?} exceeds {limit:?}");
    }
    if nilas_shards::mutation::ENABLED {
        SchedulerMutation::plant(Some(bug));
        let measured = measure(1);
        SchedulerMutation::plant(None);
        assert!(measured > limit, "{bug:?} is not found: {measured:?}");
    }
}

#[test]
fn a_small_read_does_not_wait_behind_read_ahead() {
    check(SchedulerMutation::SpeculationAsDemand, 2 * ROUND_TRIP, |seed| {
        let stage = stage(seed, 12, 7, LONG_OBJECT_BYTES);
        (1..7).for_each(|key| start_scan(&stage, key, 17, Pace::FAST));
        stage.world.run_for(2 * ROUND_TRIP);
        let time = timed_read(&stage, 0, 100);
        settle(&stage);
        time
    });
}

#[test]
fn queued_read_ahead_is_promoted_when_its_reader_arrives() {
    check(SchedulerMutation::NeverPromoted, 6 * ROUND_TRIP, |seed| {
        let stage = stage(seed, 1, 1, 4 * BLOCK_BYTES);
        let time = timed_read(&stage, 0, 4 * BLOCK_BYTES);
        settle(&stage);
        assert_eq!(stage.origin.count.borrow().body_bytes, 4 * BLOCK_BYTES);
        time
    });
}

const HANGS_UP: Pace = Pace { stop_after_bytes: Some(1), ..Pace::FAST };

#[test]
fn queued_read_ahead_is_dropped_when_its_reader_hangs_up() {
    check(SchedulerMutation::NeverWithdrawn, 4, |seed| {
        let stage = stage(seed, 2, 1, LONG_OBJECT_BYTES);
        start_scan(&stage, 0, 17, HANGS_UP);
        settle(&stage);
        stage.origin.count.borrow().requests
    });
}

#[test]
fn a_reader_keeps_its_read_ahead_when_another_hangs_up() {
    let [alone, beside] = [0, 1].map(|others| {
        let stage = stage(1, 4, 1, LONG_OBJECT_BYTES);
        (0..others).for_each(|_| start_scan(&stage, 0, 17, HANGS_UP));
        let time = timed_read(&stage, 0, 17 * BLOCK_BYTES);
        settle(&stage);
        time
    });
    assert!(beside <= alone + ROUND_TRIP, "{beside:?} against {alone:?}");
}

#[test]
fn an_origin_that_has_stopped_throttling_gets_all_reads_at_once() {
    const CLIENTS: usize = 80;
    let stage = stage(1, 512, 2 * CLIENTS, 100);
    let served = Rc::new(Cell::new(0));
    let start_clients = |keys: std::ops::Range<usize>| {
        for key in keys {
            let (reading, served) = (Rc::clone(&stage), Rc::clone(&served));
            stage.reactor.spawn(async move {
                let leniency = Leniency { errors: true, cuts: false };
                let response = reading.read(key, reading.ask("GET", key), Pace::FAST, leniency);
                let is_served = response.await.is_some_and(|it| it.head.status == 200);
                served.update(|count| count + usize::from(is_served));
            });
        }
    };
    stage.origin.capacity.set(24);
    start_clients(CLIENTS..2 * CLIENTS);
    settle(&stage);
    assert!(served.get() >= 2 * 24, "retries have served only {}", served.get());

    // Each of these asks for 8 MiB, so they fit the port's 64 MiB only if they are charged for their real buffers.
    stage.origin.capacity.set(usize::MAX);
    served.set(0);
    start_clients(0..CLIENTS);
    stage.world.run_for(ROUND_TRIP + PAUSE);
    assert_eq!(served.get(), CLIENTS);
    settle(&stage);
}
