//! A suite that runs on every policy, with a minimal cache around it, followed by tests of individual policies.
//! `sequence` compares random calls with the reference implementations in `oracle`.

mod oracle;
mod sequence;

use std::collections::BTreeMap;

use nilas_base::Rng;

use super::{Eviction, EvictionKind, Place};
use crate::store::BlockId;

fn id(number: u64) -> BlockId {
    let mut version = [0; 16];
    version[..8].copy_from_slice(&number.wrapping_mul(0x9E37_79B9_7F4A_7C15).to_le_bytes());
    BlockId { version, index: number as u32 }
}

/// A minimal cache around a policy. It evicts until the new block fits.
struct Cache {
    policy: Box<dyn Eviction>,
    held: BTreeMap<BlockId, (Place, u64)>,
    budget_bytes: u64,
    victims: Vec<BlockId>,
}

impl Cache {
    fn new(kind: EvictionKind, budget_bytes: u64) -> Cache {
        Cache { policy: kind.build(), held: BTreeMap::new(), budget_bytes, victims: Vec::new() }
    }

    fn holds(&self, number: u64) -> bool {
        self.held.contains_key(&id(number))
    }

    fn weight_bytes(&self) -> u64 {
        self.held.values().map(|(_, weight_bytes)| weight_bytes).sum()
    }

    fn make_room(&mut self, weight_bytes: u64, except: Option<BlockId>) {
        while self.weight_bytes() + weight_bytes > self.budget_bytes {
            let held = &self.held;
            let may_leave = |id| held.contains_key(&id) && Some(id) != except;
            let Some(victim) = self.policy.evict(&may_leave) else { break };
            self.held.remove(&victim).expect("a victim was held");
            self.victims.push(victim);
        }
    }

    /// Returns whether the access was a hit.
    fn access(&mut self, id: BlockId, weight_bytes: u64) -> bool {
        if let Some((place, _)) = self.held.get(&id) {
            self.policy.touch(*place);
            return true;
        }
        self.make_room(weight_bytes, None);
        self.held.insert(id, (self.policy.insert(id, weight_bytes), weight_bytes));
        false
    }

    /// Accesses a block of weight 1.
    fn read(&mut self, number: u64) {
        self.access(id(number), 1);
    }

    fn grow(&mut self, id: BlockId, weight_bytes: u64) {
        if !self.held.contains_key(&id) {
            return;
        }
        self.make_room(weight_bytes, Some(id));
        if self.weight_bytes() + weight_bytes <= self.budget_bytes {
            let (place, held) = self.held.get_mut(&id).expect("excepted from eviction");
            *held += weight_bytes;
            self.policy.grow(*place, weight_bytes);
        }
    }

    fn remove(&mut self, id: BlockId) {
        if let Some((place, _)) = self.held.remove(&id) {
            self.policy.remove(place);
        }
    }

    /// Runs a seeded mix of all operations, mostly reads of a few blocks.
    fn churn(&mut self, seed: u64, steps: u64) {
        let mut rng = Rng::from_seed(seed);
        for _ in 0..steps {
            let spread = if rng.chance(1, 3) { 1000 } else { 30 };
            let block = id(rng.below(spread));
            match rng.below(10) {
                0 => self.remove(block),
                1 => self.grow(block, 1 + rng.below(4)),
                _ => drop(self.access(block, 1 + rng.below(8))),
            }
            assert!(self.weight_bytes() <= self.budget_bytes, "over the ceiling");
            assert_eq!(self.policy.weight_bytes(), self.weight_bytes());
        }
    }
}

macro_rules! eviction_suite {
    ($($suite:ident: $kind:expr,)*) => {
        const TESTED_KINDS: &[EvictionKind] = &[$($kind),*];
        $(mod $suite {
            use super::*;

            #[test]
            fn it_matches_its_reference_implementation() {
                sequence::check($kind);
            }

            #[test]
            fn the_weight_matches_the_held_blocks_and_stays_within_the_budget() {
                for seed in 0..20 {
                    Cache::new($kind, 64).churn(seed, 2000);
                }
            }

            #[test]
            fn the_same_calls_give_the_same_victims() {
                let victims = |seed| {
                    let mut cache = Cache::new($kind, 64);
                    cache.churn(seed, 2000);
                    cache.victims
                };
                assert!(victims(7).len() > 100);
                assert_eq!(victims(7), victims(7));
                assert_ne!(victims(7), victims(8));
            }

            #[test]
            fn every_block_is_evicted_exactly_once() {
                let mut cache = Cache::new($kind, 64);
                cache.churn(3, 2000);
                let held = cache.held.len();
                let mut left = std::collections::BTreeSet::new();
                while let Some(victim) = cache.policy.evict(&|_| true) {
                    assert!(cache.held.contains_key(&victim) && left.insert(victim));
                }
                assert_eq!(left.len(), held);
                assert_eq!(cache.policy.weight_bytes(), 0);
            }

            #[test]
            fn an_unevictable_block_is_skipped() {
                let mut policy = $kind.build();
                let places: Vec<Place> =
                    (0..10).map(|number| policy.insert(id(number), 1)).collect();
                for place in places.iter().cycle().take(25) {
                    policy.touch(*place);
                }
                for _ in 0..9 {
                    let victim = policy.evict(&|block| block != id(4));
                    assert!(victim.is_some_and(|victim| victim != id(4)));
                }
                assert_eq!(policy.evict(&|block| block != id(4)), None);
                assert_eq!(policy.weight_bytes(), 1);
                assert_eq!(policy.evict(&|_| true), Some(id(4)));
            }

            #[test]
            fn its_memory_is_bounded_by_the_blocks_held_however_many_pass() {
                let mut cache = Cache::new($kind, 100);
                for number in 0..50_000 {
                    cache.access(id(number), 1);
                    let most = POLICY_BYTES_FIXED + 100 * POLICY_BYTES_PER_BLOCK;
                    assert!(cache.policy.memory_bytes() <= most, "{number} blocks have passed");
                }
            }
        })*
    };
}

/// The memory that a policy may use for each block, including tables that have just doubled.
const POLICY_BYTES_PER_BLOCK: u64 = 256;
/// The memory that it may use in addition.
const POLICY_BYTES_FIXED: u64 = 1024;

eviction_suite! {
    fifo: EvictionKind::Fifo,
    lru: EvictionKind::Lru,
    sieve: EvictionKind::Sieve,
    s3_fifo: EvictionKind::S3Fifo,
    w_tiny_lfu: EvictionKind::WTinyLfu,
}

#[test]
fn the_suite_covers_every_policy() {
    assert_eq!(TESTED_KINDS, EvictionKind::ALL);
}

#[test]
fn a_policy_is_found_by_its_name_and_nothing_else() {
    for kind in EvictionKind::ALL {
        assert_eq!(EvictionKind::named(kind.name()), Some(*kind));
    }
    let names: Vec<&str> = EvictionKind::ALL.iter().map(|kind| kind.name()).collect();
    assert_eq!(names, EvictionKind::NAMES);
    assert_eq!(EvictionKind::named("S3-FIFO"), None);
}

/// The percentage of a hot set that survives a scan of ten times the cache. The cache holds `blocks` blocks, and the
/// hot set is half of that and is read `reads` times.
fn hot_percent_after_scan(kind: EvictionKind, reads: usize, blocks: u64, first: u64) -> usize {
    let mut cache = Cache::new(kind, blocks);
    let hot = first..first + blocks / 2;
    for _ in 0..reads {
        for number in hot.clone() {
            cache.access(id(number), 1);
        }
    }
    for number in hot.end..hot.end + 10 * blocks {
        cache.access(id(number), 1);
    }
    hot.clone().filter(|number| cache.holds(*number)).count() * 100 / hot.count()
}

#[test]
fn a_hot_set_survives_a_scan_except_under_fifo_and_lru() {
    for kind in EvictionKind::ALL {
        // Sizes at and near powers of two, where the sketch of W-TinyLFU is smallest for the number of blocks.
        for blocks in [20, 32, 64, 126, 128, 130, 256, 512] {
            for first in (0..20).map(|draw| draw * 1_000_000) {
                let percent = hot_percent_after_scan(*kind, 2, blocks, first);
                match kind {
                    EvictionKind::Fifo | EvictionKind::Lru => assert_eq!(percent, 0, "{kind}"),
                    _ => assert!(
                        percent >= 90,
                        "{kind}: {percent} of 100, {blocks} blocks from {first} on"
                    ),
                }
            }
        }
    }
}

#[test]
fn the_default_prefers_hot_blocks_to_those_that_a_scan_reads_twice() {
    let mut cache = Cache::new(EvictionKind::DEFAULT, 100);
    (10_000..10_120).for_each(|number| cache.read(number));
    (0..5).for_each(|_| (0..25).for_each(|number| cache.read(number)));
    for number in 1000..1130 {
        (0..2).for_each(|_| _ = cache.access(id(number), 1));
    }
    assert!((0..25).all(|number| cache.holds(number)));
}

/// Every tenth block of the scan has been read by the three runs of a report.
#[test]
fn the_default_prefers_a_dashboard_to_the_reports_that_a_scan_passes_over() {
    let mut cache = Cache::new(EvictionKind::DEFAULT, 100);
    (10_000..10_120).for_each(|number| cache.read(number));
    (0..12).for_each(|_| (0..25).for_each(|number| cache.read(number)));
    (0..12).for_each(|_| (25..50).for_each(|number| cache.read(number)));
    for number in 1000..1300 {
        let reads = if number % 10 == 0 { 4 } else { 1 };
        (0..reads).for_each(|_| cache.read(number));
    }
    assert_eq!(pass(&mut cache, 0..50), 0);
}

/// SIEVE and W-TinyLFU pass for the first days, and then keep the old partitions forever.
#[test]
fn the_default_fetches_each_new_partition_once_however_many_came_before() {
    let mut cache = Cache::new(EvictionKind::DEFAULT, 100);
    (10_000..10_120).for_each(|number| cache.read(number));
    for day in 0..20 {
        let partition = day * 25..(day + 1) * 25;
        partition.clone().for_each(|number| cache.read(number));
        for _ in 0..4 {
            assert!(partition.clone().all(|number| cache.access(id(number), 1)), "day {day}");
        }
    }
}

/// Reads each block once, and returns the percentage of misses.
fn pass(cache: &mut Cache, numbers: impl IntoIterator<Item = u64>) -> usize {
    let hits: Vec<bool> = numbers.into_iter().map(|number| cache.access(id(number), 1)).collect();
    100 * hits.iter().filter(|is_hit| !**is_hit).count() / hits.len()
}

#[test]
fn the_default_keeps_what_fits_of_a_repeated_scan_in_any_order() {
    for (is_shuffled, is_full) in [(false, false), (false, true), (true, false), (true, true)] {
        let (mut cache, mut rng) = (Cache::new(EvictionKind::DEFAULT, 200), Rng::from_seed(1));
        if is_full {
            pass(&mut cache, (1000..1240).flat_map(|number| [number; 4]));
        }
        let mut numbers: Vec<u64> = (0..300).collect();
        let missed = [(); 12].map(|()| {
            if is_shuffled {
                rng.shuffle(&mut numbers);
            }
            pass(&mut cache, numbers.iter().copied())
        });
        assert!(missed[3..].iter().all(|it| *it <= 45), "{is_shuffled}, {is_full}: {missed:?}");
    }
}

#[test]
fn a_repeated_scan_gives_way_to_new_partitions_and_to_a_new_working_set() {
    let mut cache = Cache::new(EvictionKind::DEFAULT, 200);
    (0..4).for_each(|_| _ = pass(&mut cache, 0..300));
    for first in [1000, 2000, 3000] {
        assert_eq!([(); 2].map(|()| pass(&mut cache, first..first + 50)), [100, 0]);
        assert!(pass(&mut cache, 0..300) < 70);
    }
    let missed = [(); 3].map(|()| pass(&mut cache, 5000..5100));
    assert_eq!(missed[2], 0, "{missed:?}");
    let missed = [(); 6].map(|()| pass(&mut cache, 6000..6170));
    assert_eq!(missed[5], 0, "{missed:?}");
}

#[test]
fn the_read_ahead_of_a_repeated_scan_stays_until_it_is_read() {
    const AHEAD: u64 = 12;
    let (mut policy, mut held) = (EvictionKind::DEFAULT.build(), BTreeMap::new());
    let (mut unread, mut missed) = (std::collections::VecDeque::new(), 0);
    for step in 0..150 * 10 {
        let block = id(step % 150);
        if let Some(place) = held.get(&block) {
            policy.touch(*place);
        } else {
            if held.len() == 100 {
                let victim = policy.evict_sparing(&|_| true, &|it| unread.contains(&it)).unwrap();
                assert!(step < 150 * 3 || !unread.iter().any(|it| *it == victim), "step {step}");
                held.remove(&victim);
            }
            held.insert(block, policy.insert(block, 1 << 20));
            unread.push_back(block);
            missed += u64::from(step >= 150 * 9);
        }
        unread.retain(|it| *it != id((step + 150 - AHEAD) % 150));
    }
    assert!(missed <= 50 + 2 * AHEAD, "{missed} of 150");
}

#[test]
fn a_scan_in_growing_blocks_does_not_promote_itself() {
    let mut cache = Cache::new(EvictionKind::S3Fifo, 1000);
    for _ in 0..3 {
        for number in 0..50 {
            cache.access(id(number), 10);
        }
    }
    for number in 1000..2000 {
        cache.access(id(number), 2);
        for _ in 0..4 {
            cache.grow(id(number), 2);
        }
    }
    let survivors = (0..50).filter(|number| cache.held.contains_key(&id(*number))).count();
    assert!(survivors >= 45, "{survivors} of 50");
}

#[test]
fn a_block_that_comes_back_soon_after_it_left_is_kept() {
    let mut cache = Cache::new(EvictionKind::S3Fifo, 100);
    for number in 0..101 {
        cache.access(id(number), 1);
    }
    assert_eq!(cache.victims, [id(0)]);
    cache.access(id(0), 1);
    for number in 200..1000 {
        cache.access(id(number), 1);
    }
    assert!(cache.held.contains_key(&id(0)), "its ghost brought it into the main queue");
}

#[test]
fn a_removed_block_leaves_no_ghost() {
    let mut cache = Cache::new(EvictionKind::S3Fifo, 100);
    cache.access(id(0), 1);
    cache.remove(id(0));
    for number in 0..300 {
        cache.access(id(number), 1);
    }
    assert!(!cache.held.contains_key(&id(0)));
}

#[test]
fn s3_fifo_finds_a_victim_among_what_it_has_just_promoted() {
    let mut policy = EvictionKind::S3Fifo.build();
    let old = policy.insert(id(0), 10);
    policy.touch(old);
    let heavy = policy.insert(id(1), 1);
    policy.touch(heavy);
    policy.insert(id(2), 1);
    assert_eq!(policy.evict(&|_| true), Some(id(0)), "without it, the small queue is short");
    policy.grow(heavy, 1000);
    let read = policy.insert(id(3), 1);
    policy.touch(read);
    assert_eq!(policy.evict(&|block| block == id(3)), Some(id(3)));
}

#[test]
fn sieve_skips_read_blocks_and_resumes_at_its_hand() {
    let mut policy = EvictionKind::Sieve.build();
    let places: Vec<Place> = (0..4).map(|number| policy.insert(id(number), 1)).collect();
    policy.touch(places[0]);
    policy.touch(places[2]);
    let mut evict = || policy.evict(&|_| true);
    assert_eq!(evict(), Some(id(1)), "0 was read");
    assert_eq!(evict(), Some(id(3)), "2 was read");
    assert_eq!(evict(), Some(id(0)), "from the oldest again");
    assert_eq!(evict(), Some(id(2)));
}

/// Reads ten blocks in rotation, with a new block after each read. Returns the hits among the 1,000 reads of the ten.
fn hits_among_newcomers(kind: EvictionKind) -> usize {
    let mut cache = Cache::new(kind, 12);
    let mut hits = 0;
    for round in 0..100 {
        for number in 0..10 {
            hits += usize::from(cache.access(id(number), 1));
            cache.access(id(1000 + round * 10 + number), 1);
        }
    }
    hits
}

#[test]
fn w_tiny_lfu_evicts_a_new_block_before_more_frequent_ones() {
    let hits = hits_among_newcomers(EvictionKind::WTinyLfu);
    assert!(hits > 900, "{hits} of 1000");
    assert!(hits_among_newcomers(EvictionKind::Lru) < 100);
}

#[test]
fn w_tiny_lfu_forgets_what_was_hot_once() {
    let mut cache = Cache::new(EvictionKind::WTinyLfu, 100);
    let mut read_all = |first: u64, rounds: u64| {
        for _ in 0..rounds {
            (first..first + 100).for_each(|number| cache.read(number));
        }
        (first..first + 100).filter(|number| cache.holds(*number)).count()
    };
    assert!(read_all(0, 20) > 90);
    let early = read_all(5000, 2);
    let late = read_all(5000, 30);
    assert!(early < 30, "{early} of 100: what is hot is not given up at once");
    assert!(late > 80, "{late} of 100: but it is, when it is used no more");
}

#[test]
fn w_tiny_lfu_admits_every_block_until_the_cache_is_full() {
    let mut cache = Cache::new(EvictionKind::WTinyLfu, 1000);
    (0..1000).for_each(|number| cache.read(number));
    // The cache is full. A new block is no more frequent than the old ones, so it is evicted itself.
    (2000..2010).for_each(|number| cache.read(number));
    let survivors = (0..1000).filter(|number| cache.holds(*number)).count();
    assert!(survivors >= 985, "{survivors} of 1000");
}
