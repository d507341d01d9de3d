//! The judge judged: each planted mistake is found by the rule that is there for it, and within a
//! thousand seeds that nobody chose.
#![cfg(any(debug_assertions, feature = "mutations"))]

use nilas_cache::mutation::Mutation;
use nilas_shards::mutation::{DiskMutation, JournalMutation, ReshardMutation};
use nilas_sim::batch::{Batch, one, one_resharding, play};
use nilas_sim::cluster::defaults;
use nilas_sim::flood::Flood;
use nilas_sim::mistake::{Mistake, plant};
use nilas_sim::never_worse::{self, Fault};
use nilas_sim::scenario::DeviceShare;

/// A mistake, the first seed that showed it, and words of what is seen.
const KNOWN: [(Mutation, u64, &str); 13] = [
    (Mutation::MappingFieldByField, 96, "is not"),
    (Mutation::NoBumpBeforeRelay, 4, "arrived at"),
    (Mutation::NoBumpAfterRelay, 25, "was acknowledged before"),
    (Mutation::EpochUnchecked, 196, "was acknowledged before"),
    (Mutation::SingleflightDropped, 1, "asked twice at once: Open"),
    (Mutation::LeaseFreedAtSubmit, 37, "is not of version"),
    (Mutation::PurgeMissesFills, 25, "purged"),
    (Mutation::ResumeUnmatched, 17, "is not of version"),
    (Mutation::WrittenUnmatched, 400, "is not of version"),
    (Mutation::ListingHoldsCalls, 255, "hangs"),
    (Mutation::ReplicaOutlivesMapping, 3, "was acknowledged before"),
    (Mutation::ReplicaIgnoresRules, 66, "purged"),
    (Mutation::ReplicaNeverExpires, 86, "believed for longer"),
];

/// The same, of what a node keeps on its cache device. A checksum that is not bound to its place is beyond this judge:
/// the record's head, which is, tells of other bytes already. A summary is beyond it too: nothing that it says is
/// believed before the record itself has been looked at.
const KNOWN_WITH_A_DEVICE: [(Mistake, u64, &str); 4] = [
    (Mistake::Disk(DiskMutation::ChecksumUnread), 18, "is not of version"),
    (
        Mistake::Disk(DiskMutation::SegmentReusedEarly),
        1_000_192,
        "a segment is not reused under an operation",
    ),
    (Mistake::Node(Mutation::TombstoneAfterRelay), 571, "arrived at"),
    (Mistake::Journal(JournalMutation::SequenceIgnored), 76, "was acknowledged before"),
];

/// A change to the node moves its seeds a little: from the one that showed a mistake, as many more
/// are played. If these tests become slow, copy the seeds that `--nocapture` prints into the tables.
const SEEDS_MORE_MAX: u64 = 400;

#[test]
#[ignore = "long"]
fn each_planted_mistake_is_found_by_the_rule_that_is_there_for_it() {
    let known: Vec<Mistake> = all_known().collect();
    assert!(Mutation::ALL.iter().all(|mutation| known.contains(&Mistake::Node(*mutation))));
    for (mutation, first_seed, words) in KNOWN {
        is_found(Mistake::Node(mutation), DeviceShare::None, (first_seed, words));
    }
}

#[test]
#[ignore = "long"]
fn each_planted_device_bug_is_found_by_the_rule_that_is_there_for_it() {
    for (mistake, first_seed, words) in KNOWN_WITH_A_DEVICE {
        is_found(mistake, DeviceShare::All, (first_seed, words));
    }
}

#[test]
#[ignore = "long"]
fn each_planted_bug_in_a_change_of_shards_is_found() {
    for (mutation, first_seed) in
        [(ReshardMutation::WritesIgnored, 320), (ReshardMutation::PurgesIgnored, 22)]
    {
        let violations =
            |seed, planted| one_resharding(seed, DeviceShare::All, planted, false).violations;
        // Even seeds have sound disks.
        let mut seeds = (first_seed..=first_seed + SEEDS_MORE_MAX).step_by(2);
        let seed = seeds.find(|seed| !violations(*seed, Some(mutation)).is_empty());
        let seed = seed.unwrap_or_else(|| panic!("{mutation:?} is not found"));
        assert_eq!(violations(seed, None), Vec::<String>::new(), "seed {seed}");
    }
}

#[test]
#[ignore = "long"]
fn each_check_of_never_worse_finds_its_planted_fault() {
    for (fault, first_seed, words) in [
        (Fault::ReadAheadIgnoresClient, 1, "but may fetch"),
        (Fault::RequestForEachSector, 1, "but may get"),
        (Fault::ThrottlingByBucket, 1, "although the origin serves its prefix"),
        (Fault::LeaseFreedBeforeRelease, 3, "reused while the kernel still sent from it"),
    ] {
        let violations =
            |seed, planted| never_worse::run(seed, DeviceShare::Half, planted, false).0.violations;
        let is_found = |seed| violations(seed, Some(fault)).iter().any(|it| it.contains(words));
        let seed = (first_seed..first_seed + 50).find(|seed| is_found(*seed));
        let seed = seed.unwrap_or_else(|| panic!("{fault:?} is not found"));
        assert_eq!(violations(seed, None), Vec::<String>::new(), "seed {seed}");
    }
}

#[test]
#[ignore = "long"]
fn the_comparison_with_the_origin_finds_a_stale_read_and_both_leaks() {
    for (fault, first_seed, words) in [
        (defaults::Fault::MutableTtl, 2, "it is stale"),
        (defaults::Fault::ChecksByTable, 20, "has never allowed"),
        (defaults::Fault::OneIdentityNeedsNoPermit, 23, "has never allowed"),
    ] {
        let violations = |seed, planted| defaults::run(seed, planted, false).violations;
        let is_found = |seed| violations(seed, Some(fault)).iter().any(|it| it.contains(words));
        let seed = (first_seed..=first_seed + SEEDS_MORE_MAX).find(|seed| is_found(*seed));
        let seed = seed.unwrap_or_else(|| panic!("{fault:?} is not found"));
        assert_eq!(violations(seed, None), Vec::<String>::new(), "seed {seed}");
    }
}

fn all_known() -> impl Iterator<Item = Mistake> {
    let with_a_device = KNOWN_WITH_A_DEVICE.map(|(mistake, ..)| mistake);
    KNOWN.map(|(mutation, ..)| Mistake::Node(mutation)).into_iter().chain(with_a_device)
}

#[expect(clippy::print_stdout, reason = "the seeds in the tables above are taken from it")]
fn is_found(mistake: Mistake, devices: DeviceShare, (first_seed, words): (u64, &str)) {
    let says_so = |seed| {
        let found = one(seed, devices, Some(mistake), false).violations;
        found.iter().any(|violation| violation.contains(words))
    };
    let seed = (first_seed..=first_seed + SEEDS_MORE_MAX).find(|seed| says_so(*seed));
    let seed = seed.unwrap_or_else(|| panic!("{mistake:?} is not seen from {first_seed} on"));
    println!("{mistake:?}: seed {seed}");
    let right = one(seed, devices, None, false);
    assert_eq!(right.violations, Vec::<String>::new(), "seed {seed}");
}

#[test]
fn the_planted_listing_deadlock_is_found_at_the_real_limits_and_the_shard_reports_it() {
    plant(Some(Mistake::Node(Mutation::ListingHoldsCalls)));
    let listing_delay = std::time::Duration::from_millis(30);
    let violations =
        Flood { seed: 1, shards: 2, calls_max: usize::MAX, listing_delay }.play().violations;
    plant(None);
    for words in ["hangs", "background work is unbounded", "reports that its calls are blocked"] {
        assert!(violations.iter().any(|it| it.contains(words)), "{words}: {violations:#?}");
    }
}

#[test]
fn a_block_whose_hash_another_has_on_the_device_is_brought_by_the_origin() {
    nilas_shards::mutation::collide(true);
    let mut hits = 0;
    for seed in 1..=40 {
        let outcome = one(seed, DeviceShare::All, None, false);
        assert_eq!(outcome.violations, Vec::<String>::new(), "seed {seed}");
        hits += outcome.device.hits;
    }
    nilas_shards::mutation::collide(false);
    assert!(hits > 0, "{hits} hits of blocks that collide with none");
}

#[test]
#[ignore = "long"]
fn each_planted_mistake_is_found_within_a_thousand_seeds_that_nobody_chose() {
    // Some need a device.
    let node_alone = KNOWN.map(|(mutation, ..)| (Mistake::Node(mutation), DeviceShare::Half));
    let of_a_device = KNOWN_WITH_A_DEVICE.map(|(mistake, ..)| (mistake, DeviceShare::All));
    for (mistake, devices) in node_alone.into_iter().chain(of_a_device) {
        let season = Batch {
            first_seed: 1_000_000,
            seeds: 1000,
            time: std::time::Duration::ZERO,
            threads: 2,
            devices,
            mistake: Some(mistake),
        };
        assert!(!play(&season).wrong_seeds.is_empty(), "{mistake:?} is not found");
    }
}
