//! WAL streams in the simulator: a seed repeats exactly, and each planted fault is found. `cargo verify` runs more seeds
//! through `cargo sim --wal`.

use nilas_sim::write_back::wal::{Coverage, run};

#[test]
fn one_seed_gives_one_run_of_a_wal_stream() {
    let mut coverage = Coverage::default();
    let mut trace = |seed| {
        let (outcome, covered) = run(seed, None, true);
        assert_eq!(outcome.violations, Vec::<String>::new(), "seed {seed}");
        coverage.add(&covered);
        (outcome.trace_hash, outcome.journal)
    };
    for seed in 1..=4 {
        assert_eq!(trace(seed), trace(seed), "seed {seed}");
    }
    assert!(coverage.acknowledgements > 0 && coverage.connections > 8, "{coverage}");
}

#[cfg(any(debug_assertions, feature = "mutations"))]
#[test]
#[ignore = "long"]
fn each_planted_fault_of_wal_streams_is_found() {
    use nilas_wal::mutation::{Mutation, plant};

    /// A change to the node moves the seeds, so this many are tried from the recorded one on.
    const SEEDS_MORE_MAX: u64 = 300;
    let known = [
        (Mutation::ReportEarly, 1, "acknowledged WAL is lost"),
        (Mutation::KeepStream, 14, "a commit still waits while"),
        (Mutation::KeepSlot, 1, "cut off from the origin and the other nodes"),
    ];
    assert_eq!(known.map(|(mutation, ..)| mutation), Mutation::ALL);
    for (mutation, first_seed, words) in known {
        plant(Some(mutation));
        let shows_it =
            |seed: &u64| run(*seed, None, false).0.violations.iter().any(|it| it.contains(words));
        let seed = (first_seed..=first_seed + SEEDS_MORE_MAX).find(shows_it);
        plant(None);
        let seed = seed.unwrap_or_else(|| panic!("{mutation:?} is not found"));
        println!("{mutation:?}: seed {seed}");
        assert_eq!(run(seed, None, false).0.violations, Vec::<String>::new(), "seed {seed}");
    }
}
