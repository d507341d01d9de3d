//! Whole clusters: a seed repeats exactly, and the judge finds each planted fault.
//! `cargo verify` runs many more seeds through `cargo sim --cluster`.

use nilas_sim::cluster::{Size, defaults, run, traffic};

#[test]
fn one_seed_gives_one_run_and_another_seed_another() {
    let trace = |seed| {
        let outcome = run(seed, Size::Small, None, true);
        assert_eq!(outcome.violations, Vec::<String>::new(), "seed {seed}");
        assert!(outcome.answers > 0, "seed {seed} reads something");
        (outcome.trace_hash, outcome.journal)
    };
    for seed in 1..=10 {
        assert_eq!(trace(seed), trace(seed), "seed {seed}");
    }
    assert_ne!(trace(7).0, trace(8).0);
}

#[test]
fn a_seed_with_default_settings_repeats() {
    let trace = |seed| {
        let outcome = defaults::run(seed, None, true);
        assert_eq!(outcome.violations, Vec::<String>::new(), "seed {seed}");
        assert!(outcome.answers > 0, "seed {seed} reads something");
        (outcome.trace_hash, outcome.journal)
    };
    for seed in 1..=6 {
        assert_eq!(trace(seed), trace(seed), "seed {seed}");
    }
}

/// The planted fault shows that the seed still reaches the case.
#[cfg(any(debug_assertions, feature = "mutations"))]
#[test]
fn a_donor_and_its_donee_do_not_wait_for_each_other() {
    use nilas_cache::mutation::Mutation;
    use nilas_sim::cluster::donor;
    use nilas_sim::mistake::Mistake;

    let stalls = |seed: &u64| {
        let found = donor::run(*seed, Some(Mistake::Node(Mutation::DonorWaitsForDonee)));
        found.violations.iter().any(|violation| violation.contains("took too long"))
    };
    // A change to the node moves the seed. About one in a thousand reaches the case.
    let seed = (760..8000).find(stalls).expect("a seed in which the two wait for each other");
    assert_eq!(donor::run(seed, None).violations, Vec::<String>::new(), "seed {seed}");
}

/// In these seeds an upload's completion reaches its owner node just after a purge.
#[test]
fn staged_bytes_do_not_outlive_a_purge() {
    for seed in [1489, 5498] {
        assert_eq!(run(seed, Size::Mixed, None, false).violations, Vec::<String>::new());
    }
}

/// In these seeds a node is paused for longer than `origin.first_byte_timeout` while a response waits for it.
#[test]
fn a_pause_of_the_node_is_not_taken_for_a_silent_origin() {
    for seed in [6808, 12997] {
        assert_eq!(run(seed, Size::Mixed, None, false).violations, Vec::<String>::new(), "{seed}");
    }
}

#[test]
fn a_write_costs_two_messages_per_peer_and_gossip_does_not_grow_with_the_cluster() {
    let [small, large] = [4, 16].map(|nodes| traffic::measure(nodes).expect("a healthy cluster"));
    assert_eq!((small.invalidations_per_write, large.invalidations_per_write), (6.0, 30.0));
    assert!(large.gossip_per_second < 2.0 * small.gossip_per_second, "{small:?} {large:?}");
}

#[cfg(any(debug_assertions, feature = "mutations"))]
#[test]
fn each_planted_fault_is_found_by_the_rule_that_is_there_for_it() {
    use nilas_cache::mutation::Mutation;
    use nilas_sim::mistake::Mistake;

    /// A change to the node moves the seeds, so this many are tried from the recorded one on.
    const SEEDS_MORE_MAX: u64 = 1000;
    let known = [
        (Mutation::RelayBeforeAck, 4, "all members could acknowledge"),
        (Mutation::OpenWriteNotHeld, 84, "all members could acknowledge"),
        (Mutation::GapIgnored, 8, "contact was restored"),
        (Mutation::PeerMappingNeverExpires, 934, "contact was restored"),
        (Mutation::RefillDuringPurge, 209, "purge"),
    ];
    assert_eq!(known.map(|(mutation, ..)| mutation), Mutation::OF_CLUSTER);
    let stale_replica = (Mutation::ReplicaOutlivesMapping, 3, "it misses write");
    for (mutation, first_seed, words) in known.into_iter().chain([stale_replica]) {
        let shows_it = |seed: &u64| {
            let found = run(*seed, Size::Small, Some(Mistake::Node(mutation)), false).violations;
            found.iter().any(|violation| violation.contains(words))
        };
        let seed = (first_seed..=first_seed + SEEDS_MORE_MAX).find(shows_it);
        let seed = seed.unwrap_or_else(|| panic!("{mutation:?} is not found from {first_seed} on"));
        println!("{mutation:?}: seed {seed}");
        let without = run(seed, Size::Small, None, false);
        assert_eq!(without.violations, Vec::<String>::new(), "seed {seed}");
    }
}
