//! Block devices in the simulator: a seed repeats exactly, and each planted fault is found. `cargo verify` runs many more
//! seeds through `cargo sim --block`.

use nilas_sim::write_back::block::{Coverage, run};

#[test]
fn seeds_that_once_failed_are_right() {
    for (seed, case) in [
        (7512, "a connection's first write is delayed"),
        (9051, "a replica stops while a device is being deleted"),
        (1443, "a test upload meets a circuit breaker that is still open after an outage"),
        (8088, "a lone node opens a closed partition that has records, and loses its store"),
    ] {
        assert_eq!(run(seed, None, false).0.violations, Vec::<String>::new(), "{seed}: {case}");
    }
}

#[test]
fn one_seed_gives_one_run_of_block_devices() {
    let mut coverage = Coverage::default();
    let mut trace = |seed| {
        let (outcome, covered, _) = run(seed, None, true);
        assert_eq!(outcome.violations, Vec::<String>::new(), "seed {seed}");
        coverage.add(&covered);
        (outcome.trace_hash, outcome.journal)
    };
    for seed in 1..=6 {
        assert_eq!(trace(seed), trace(seed), "seed {seed}");
    }
    let Coverage { writes, flushes, snapshots, .. } = coverage;
    assert!(writes > 0 && flushes > 0 && snapshots > 0, "{coverage}");
}

#[cfg(any(debug_assertions, feature = "mutations"))]
#[test]
#[ignore = "long"]
fn each_planted_fault_of_block_devices_is_found() {
    use nilas_block::mutation::Mutation;
    use nilas_sim::mistake::Mistake;

    /// A change to the node moves the seeds, so this many are tried from the recorded one on.
    const SEEDS_MORE_MAX: u64 = 1000;
    let known = [
        (Mutation::FlushEarly, 37, "no prefix of the writes that includes the flushed ones"),
        (Mutation::SnapshotPackDeleted, 4, "the bucket lacks part of"),
    ];
    assert_eq!(known.map(|(mutation, ..)| mutation), Mutation::ALL);
    for (mutation, first_seed, words) in known {
        let shows_it = |seed: &u64| {
            let (outcome, _, _) = run(*seed, Some(Mistake::Block(mutation)), false);
            outcome.violations.iter().any(|found| found.contains(words))
        };
        let seed = (first_seed..=first_seed + SEEDS_MORE_MAX).find(shows_it);
        let seed = seed.unwrap_or_else(|| panic!("{mutation:?} is not found"));
        println!("{mutation:?}: seed {seed}");
        assert_eq!(run(seed, None, false).0.violations, Vec::<String>::new(), "seed {seed}");
    }
}
