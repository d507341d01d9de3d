//! Which requests a failure or throttling affects.

use super::super::breaker::Verdict;
use super::*;
use crate::object::identity::NameRef;

const STEP: Duration = Duration::from_millis(100);

fn prefix(path: &str) -> Prefix {
    let (bucket, key) = path.split_once('/').expect("bucket/key");
    Prefix::of_object(NameRef { bucket, key })
}

struct World {
    health: OriginHealth,
    now: Monotonic,
    transitions: Vec<Transition>,
}

impl World {
    fn new() -> World {
        World { health: OriginHealth::default(), now: Monotonic(1), transitions: Vec::new() }
    }

    /// Returns whether the request was admitted.
    fn request(&mut self, path: &str, verdict: Verdict, has_response: bool) -> bool {
        self.now = self.now.after(STEP);
        let Ok(pass) = self.health.admit(&prefix(path), self.now) else { return false };
        let (ending, mut rng) = (Ending { pass, verdict, has_response }, Rng::from_seed(1));
        self.transitions.extend(self.health.settle(&prefix(path), ending, self.now, &mut rng));
        true
    }

    fn fail(&mut self, paths: &[&str], has_response: bool) {
        for path in paths.repeat(10) {
            self.request(path, Verdict::Ill, has_response);
        }
    }

    fn is_open(&self, path: &str) -> bool {
        !self.health.state().is_closed(&prefix(path))
    }
}

#[test]
fn a_breaker_covers_the_folder_that_contains_its_failures() {
    let mut world = World::new();
    world.fail(&["lake/t/data/a/1", "lake/t/data/ab/2"], true);
    assert!(world.is_open("lake/t/data/c/3"));
    assert!(!world.is_open("lake/t/data2/1") && !world.is_open("pond/t/data/a/1"));
    world.request("lake/u/1", Verdict::Ill, true);
    assert!(!world.is_open("lake/u/1"), "one failure elsewhere does not widen it");
    world.fail(&["lake/u/1", "lake/v/1"], true);
    assert!(world.is_open("lake/w/1") && !world.is_open("pond/w/1"));
    assert_eq!(world.transitions, [Transition::Origin(Change::Opened)]);
}

#[test]
fn failed_connections_open_the_breaker_of_the_whole_bucket() {
    let mut world = World::new();
    world.fail(&["lake/t/1"], false);
    assert!(world.is_open("lake/u/1"));
}

#[test]
fn buckets_that_fail_for_good_are_no_outage_while_another_works() {
    let mut world = World::new();
    for _ in 0..200 {
        world.request("bad/k", Verdict::Ill, true);
        world.request("worse/k", Verdict::Ill, true);
        assert!(world.request("lake/k", Verdict::Well, true));
    }
    let opened = || Transition::Folder(Change::Opened, String::new());
    assert_eq!(std::mem::take(&mut world.transitions), [opened(), opened()]);
    world.fail(&["lake/k", "lake/k"], true);
    while !world.request("lake/k", Verdict::Well, true) {}
    assert_eq!(world.transitions, [Change::Opened, Change::Closed].map(Transition::Origin));
}

#[test]
fn throttling_affects_only_its_folder() {
    let (health, now) = (OriginHealth::default(), Monotonic(1));
    let (hot, other) = (prefix("lake/hot/1"), prefix("lake/other/1"));
    health.slow_down(&hot, now.after(STEP));
    assert!(!health.is_at_ease(&prefix("lake/hot/2"), now));
    assert!(health.is_at_ease(&other, now) && health.is_at_ease(&hot, now.after(STEP)));
    let retries = (0..1000).filter(|_| {
        health.deposit(&hot);
        health.may_repeat_throttled(&hot)
    });
    assert!((100..=132).contains(&retries.count()));
    health.slow_down(&other, now.after(STEP));
    assert!((0..32).all(|_| health.may_repeat(&other) && health.may_repeat_throttled(&other)));
}

#[test]
fn the_tracked_buckets_and_folders_are_bounded() {
    let mut world = World::new();
    world.fail(&["lake/k"], true);
    for number in 0..2 * THROTTLED_FOLDERS_MAX {
        let prefix = prefix(&format!("bucket-{number}/k"));
        world.health.deposit(&prefix);
        world.health.slow_down(&prefix, world.now);
        assert!(world.is_open("lake/k"), "a bucket in use is kept");
    }
    let state = world.health.state();
    assert_eq!((state.buckets.len(), state.throttled.len()), (BUCKETS_MAX, THROTTLED_FOLDERS_MAX));
}
