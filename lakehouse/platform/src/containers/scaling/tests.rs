//! Plays the replicas' tasks against the scaling decisions, with a clock that the test moves.

use std::sync::Arc;

use Phase::{Draining, Frozen, Idle, Queued, Ready, Starting, Stopping, Suspending};
use proptest::prelude::*;

use super::*;
use crate::containers::fleet::ceilings;
use crate::shared::registry::{Revision, State};

const STATEFUL: &str = "shape = 'stateful'";
const NEW_CODE: &str = "port = 2";

fn revision(number: i64, state: State, keys: &str) -> Arc<Revision> {
    let text = format!("name = 'api'\nkind = 'container'\nmain = 'server.py'\n{keys}");
    Arc::new(Revision {
        sequence: number,
        name: "api".into(),
        revision: number,
        action: serde_json::from_value("deploy".into()).unwrap(),
        state,
        record: crate::shared::record::parse(text.as_bytes()).unwrap().0,
        code: String::new(),
        author: String::new(),
        created_at: jiff::Timestamp::UNIX_EPOCH,
    })
}

struct World {
    fleet: Fleet,
    revisions: i64,
    waiting: usize,
    now: Instant,
}

impl World {
    /// A container whose replicas for so many requests are ready.
    fn serving(keys: &str, waiting: usize) -> World {
        let fleet = Fleet::new(&revision(1, State::Active, keys));
        let mut world = World { fleet, revisions: 1, waiting, now: Instant::now() };
        world.after(0);
        (0..world.fleet.replicas.len()).for_each(|index| world.heal(index));
        world
    }

    fn change(&mut self, state: State, keys: &str) {
        self.revisions += 1;
        self.fleet.revise(&revision(self.revisions, state, keys));
    }

    /// Lets time pass, and returns the version and phase of each replica. The allocation has nothing left.
    fn after(&mut self, seconds: u64) -> Vec<(i64, Phase)> {
        self.now += Duration::from_secs(seconds) + Duration::from_micros(1);
        let (fleet, waiting, now) = (&mut self.fleet, self.waiting, self.now);
        let shortfall = ceilings(&fleet.latest.revision);
        fleet.measure(waiting + fleet.in_flight(), now);
        settle(fleet, waiting, shortfall, now);
        assert_eq!(Situation { fleet, waiting, shortfall, now }.next_step(), None);
        self.now += Duration::from_micros(1);
        fleet.replicas.iter().map(|it| (it.version, it.phase)).collect()
    }

    fn heal(&mut self, index: usize) {
        let replica = &mut self.fleet.replicas[index];
        replica.reserved = ceilings(&replica.revision);
        self.fleet.mark_healthy(self.fleet.replicas[index].number, self.now);
    }

    fn enter(&mut self, index: usize, phase: Phase) {
        self.fleet.replicas[index].enter(phase, self.now);
    }

    fn end(&mut self, index: usize) {
        self.fleet.remove(self.fleet.replicas[index].number, None, self.now);
    }

    fn fail(&mut self, index: usize) {
        self.fleet.remove(self.fleet.replicas[index].number, Some("it exited".into()), self.now);
    }
}

#[test]
fn the_count_rises_at_once_falls_after_a_minute_and_is_zero_after_idle() {
    let mut world = World::serving("", 0);
    let steps =
        [(0, 0, 0), (0, 16, 1), (0, 17, 2), (0, 500, 8), (59, 40, 8), (1, 1, 3), (59, 0, 1)];
    for (seconds, waiting, count) in steps.into_iter().chain([(240, 0, 1), (1, 0, 0)]) {
        world.waiting = waiting;
        assert_eq!(world.after(seconds).iter().filter(|it| it.1.is_active()).count(), count);
    }
}

#[test]
fn a_surplus_replica_keeps_its_requests_and_returns_when_it_is_needed() {
    let mut world = World::serving("", 32);
    (world.fleet.replicas[0].in_flight, world.fleet.replicas[1].in_flight) = (2, 1);
    world.waiting = 0;
    assert_eq!(world.after(60), [(1, Ready), (1, Draining)]);
    assert_eq!(world.after(86_400), [(1, Ready), (1, Draining)]);
    world.waiting = 20;
    assert_eq!(world.after(0), [(1, Ready), (1, Ready)]);
}

#[test]
fn a_surplus_replica_serves_its_sessions_until_they_end_or_it_fails() {
    for is_failing in [false, true] {
        let mut world = World::serving("session_affinity = true", 32);
        (world.fleet.replicas[0].in_flight, world.fleet.replicas[1].in_flight) = (2, 1);
        (world.waiting, world.fleet.replicas[1].id) = (0, "second".into());
        assert_eq!(world.after(60), [(1, Ready), (1, Draining)]);
        let replica = world.fleet.choose_again("second").unwrap();
        (replica.in_flight, replica.session_used_at) = (0, Some(world.now));
        assert_eq!(world.after(9), [(1, Ready), (1, Draining)]);
        assert_eq!(world.fleet.choose().unwrap().number, 1);
        if is_failing {
            world.fleet.mark_unhealthy(2, world.now);
        }
        assert_eq!(world.fleet.choose_again("second").is_none(), is_failing);
        assert_eq!(world.after(u64::from(!is_failing)), [(1, Ready), (1, Stopping)]);
    }
}

#[test]
fn a_replaced_replica_drains_once_its_successor_is_healthy_and_for_a_limited_time() {
    let mut world = World::serving("replicas_max = 1", 1);
    world.fleet.replicas[0].in_flight = 1;
    world.change(State::Active, NEW_CODE);
    assert_eq!(world.after(0), [(1, Ready), (2, Starting)]);
    world.heal(1);
    assert_eq!(world.after(0), [(1, Draining), (2, Ready)]);
    assert_eq!(world.after(899), [(1, Draining), (2, Ready)]);
    assert_eq!(world.after(1), [(1, Stopping), (2, Ready)]);
}

#[test]
fn the_previous_version_scales_while_the_latest_hangs_and_a_rollback_keeps_its_replicas() {
    let mut world = World::serving("", 1);
    world.change(State::Active, NEW_CODE);
    world.waiting = 32;
    assert_eq!(world.after(0), [(1, Ready), (2, Starting), (2, Starting)]);
    assert_eq!(world.after(30), [(1, Ready), (2, Starting), (2, Starting), (1, Starting)]);
    world.change(State::Active, "");
    assert_eq!(world.after(0), [(1, Ready), (2, Stopping), (2, Stopping), (1, Starting)]);
}

#[test]
fn failures_are_retried_one_replica_at_a_time_with_growing_pauses() {
    let mut world = World::serving("", 48);
    (0..3).for_each(|_| world.fail(0));
    assert_eq!(world.after(0), [(1, Starting)]);
    for pause in [1, 2, 4, 8, 16, 30, 30] {
        world.fail(0);
        assert_eq!(world.after(pause - 1), []);
        assert_eq!(world.after(1), [(1, Starting)]);
    }
    world.heal(0);
    assert_eq!(world.after(10).len(), 3);
    (0..3).for_each(|_| world.fail(0));
    assert_eq!(world.after(0), [(1, Starting)]);
}

#[test]
fn a_replica_makes_room_for_a_new_version_only_if_that_helps_and_only_once() {
    let mut world = World::serving("", 1);
    world.change(State::Active, "memory = '64GiB'");
    world.after(0);
    world.enter(1, Queued);
    assert_eq!(world.after(5), [(1, Ready), (2, Queued)]);

    world.change(State::Active, NEW_CODE);
    world.after(0);
    world.end(1);
    world.enter(1, Queued);
    assert_eq!(world.after(1), [(1, Stopping), (3, Queued)]);
    world.end(0);
    world.fail(0);
    assert_eq!(world.after(0), [(1, Starting)]);
    world.heal(0);
    world.after(1);
    world.enter(1, Queued);
    assert_eq!(world.after(5), [(1, Ready), (3, Queued)]);
}

#[test]
fn a_request_during_a_suspension_waits_for_it_and_then_wakes_the_instance() {
    for outcome in [Some(Frozen), Some(Idle), None] {
        let mut world = World::serving(STATEFUL, 1);
        world.waiting = 0;
        assert_eq!(world.after(300), [(1, Suspending)]);
        world.waiting = 100;
        assert_eq!(world.after(0), [(1, Suspending)]);
        match outcome {
            Some(phase) => world.enter(0, phase),
            None => world.end(0),
        }
        assert_eq!(world.after(0), [(1, Starting)]);
    }
}

#[test]
fn a_long_request_delays_the_next_stateful_instance_for_a_limited_time() {
    let mut world = World::serving(STATEFUL, 1);
    world.fleet.replicas[0].in_flight = 1;
    world.change(State::Active, &format!("{STATEFUL}\n{NEW_CODE}"));
    world.after(0);
    assert_eq!(world.after(29), [(1, Draining)]);
    assert_eq!(world.after(1), [(1, Stopping)]);
    world.end(0);
    assert_eq!(world.after(0), [(2, Starting)]);
}

#[test]
fn a_pause_or_shutdown_gives_a_waking_instance_time_to_be_suspended_again() {
    for mode in [Mode::Paused, Mode::Closing] {
        for outcome in [Suspending, Stopping] {
            let mut world = World::serving(STATEFUL, 1);
            world.enter(0, Starting);
            world.fleet.mode = mode;
            assert_eq!(world.after(29), [(1, Starting)]);
            if outcome == Suspending {
                world.heal(0);
            }
            assert_eq!(world.after(1), [(1, outcome)]);
        }
    }
}

#[test]
fn the_replica_that_has_been_starting_longest_is_kept() {
    let mut world = World::serving("", 0);
    world.waiting = 32;
    world.after(0);
    world.waiting = 1;
    assert_eq!(world.after(60), [(1, Starting), (1, Stopping)]);
}

#[test]
fn an_evicted_replica_keeps_its_requests_and_is_replaced_at_once_unless_it_is_stateful() {
    let cases =
        [("replicas_max = 1", vec![(1, Draining), (1, Starting)]), (STATEFUL, vec![(1, Draining)])];
    for (keys, expected) in cases {
        let mut world = World::serving(keys, 1);
        (world.fleet.replicas[0].in_flight, world.fleet.replicas[0].is_evicted) = (1, true);
        assert_eq!(world.after(0), expected);
        world.fleet.replicas[0].in_flight = 0;
        assert_eq!(world.after(0)[0], (1, Stopping));
        world.end(0);
        assert_eq!(world.after(0), [(1, Starting)]);
    }
}

/// One event that a client, an operator or a replica's task can cause.
fn disturb(world: &mut World, event: u8, choice: usize) {
    let records = ["", NEW_CODE, "cpu = 2", STATEFUL, "shape = 'stateful'\non_idle = 'stop'"];
    let states = [State::Active, State::Active, State::Paused, State::Undeployed];
    let index = choice % world.fleet.replicas.len().max(1);
    match (event, world.fleet.replicas.get(index).map(|it| it.phase)) {
        (0, _) => world.change(states[choice % states.len()], records[choice % records.len()]),
        (1, _) => world.waiting = choice.saturating_sub(100),
        (2, _) => drop(world.after(choice as u64)),
        (3, Some(_)) => world.fail(index),
        (4, Some(Starting)) => world.enter(index, Queued),
        (4, Some(Ready)) => world.enter(index, Phase::Unhealthy),
        (4, Some(Suspending)) => world.enter(index, [Frozen, Idle][choice % 2]),
        (_, Some(Queued)) => world.enter(index, Starting),
        (_, Some(Ready | Draining)) => world.fleet.replicas[index].in_flight = choice % 3,
        (_, Some(Suspending | Stopping)) => world.end(index),
        (_, Some(_)) => world.heal(index),
        (_, None) => {}
    }
}

proptest! {
    #[test]
    fn any_history_keeps_the_limits_and_ends_in_service(
        events in prop::collection::vec((0..8_u8, 0..400_usize), 0..100),
    ) {
        let mut world = World::serving("", 1);
        for (event, choice) in events {
            disturb(&mut world, event, choice);
            let phases = world.after(0);
            for replica in &world.fleet.replicas {
                let peers = phases.iter().filter(|it| it.0 == replica.version).count();
                prop_assert!(peers <= settings(&replica.revision).replicas_max as usize);
                prop_assert!(phases.len() == 1 || !is_stateful(&replica.revision));
            }
        }
        world.change(State::Active, STATEFUL);
        world.waiting = 1;
        for _ in 0..5 {
            for (index, (_, phase)) in world.after(30).into_iter().enumerate().rev() {
                match phase {
                    Suspending | Stopping => world.end(index),
                    Queued => world.enter(index, Starting),
                    _ => world.heal(index),
                }
            }
        }
        prop_assert_eq!(world.after(0), [(world.fleet.latest.number, Ready)]);
    }
}
