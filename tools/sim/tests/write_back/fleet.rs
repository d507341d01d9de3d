//! The faults of a fleet in the simulator: each occurs, and each planted loss is found in all three kinds of run.

use nilas_sim::write_back::{self, FleetCoverage, is_fleet_seed};

/// Far more than any of these searches needs, so that a change to the node does not break them.
const SEED_MAX: u64 = 1500;

fn seeds() -> impl Iterator<Item = u64> {
    (1..=SEED_MAX).filter(|seed| is_fleet_seed(*seed))
}

#[test]
fn every_fault_of_a_fleet_occurs_and_loses_nothing() {
    let mut coverage = FleetCoverage::default();
    for seed in seeds() {
        let (outcome, covered) = write_back::run(seed, None, false);
        assert_eq!(outcome.violations, Vec::<String>::new(), "seed {seed}");
        coverage.add(&covered.fleet);
        if coverage.missing().is_empty() {
            return;
        }
    }
    panic!("{:?} never occur", coverage.missing());
}

#[cfg(any(debug_assertions, feature = "mutations"))]
#[test]
#[ignore = "long"]
fn each_planted_loss_of_a_fleet_is_found() {
    use nilas_ec::mutation::{Loss, plant_loss};
    use nilas_sim::write_back::{block, wal};

    type Violations = fn(u64) -> Vec<String>;
    let objects: Violations = |seed| write_back::run(seed, None, false).0.violations;
    let devices: Violations = |seed| block::run(seed, None, false).0.violations;
    let stream: Violations = |seed| wal::run(seed, None, false).0.violations;
    let known = [
        (Loss::StopLeavesBacklog, objects, "not all keys can be read"),
        (Loss::StopLeavesBacklog, devices, "not all devices can be read"),
        (Loss::StopLeavesBacklog, stream, "a commit still waits"),
        (Loss::HungStoreCounted, objects, "promises too much"),
    ];
    for (loss, violations, words) in known {
        plant_loss(Some(loss));
        let seed = seeds().find(|seed| violations(*seed).iter().any(|it| it.contains(words)));
        plant_loss(None);
        let seed = seed.unwrap_or_else(|| panic!("{loss:?} is not found by {words:?}"));
        println!("{loss:?}: seed {seed}");
        assert_eq!(violations(seed), Vec::<String>::new(), "seed {seed}");
    }
}
