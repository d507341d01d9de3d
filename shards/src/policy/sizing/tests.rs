//! The simulations, on access patterns whose misses are known.

use nilas_base::{GIB, MIB, Rng};

use super::*;

const BLOCK: u64 = 2 * MIB;
const SECTOR: u64 = 64 << 10;
const WHOLE: ByteRange = ByteRange { start: 0, end: BLOCK };

fn simulation(capacity_bytes: u64, eviction: EvictionKind) -> SizeSimulation {
    SizeSimulation::new(CacheShape::new(capacity_bytes, BLOCK, SECTOR, eviction))
}

/// Objects have 16 blocks.
fn hash(number: u64) -> u64 {
    let digest = Rng::from_seed(number / 16).next_u64();
    let version = (u128::from(digest) << 64).to_le_bytes();
    sample_hash(BlockId { version, index: number as u32 % 16 })
}

fn apply(simulation: &mut SizeSimulation, blocks: std::ops::Range<u64>, kind: AccessKind) {
    blocks.for_each(|it| access(simulation, Access::new(hash(it), WHOLE, BLOCK, kind)));
}

/// As if the real cache missed every read.
fn access(simulation: &mut SizeSimulation, access: Access) {
    simulation.access(access);
    if access.kind == AccessKind::Read {
        simulation.access(Access { kind: AccessKind::Fetched, ..access });
    }
}

/// The first reads and each size's repeated ones, in blocks.
fn fetched(simulation: &SizeSimulation) -> (f64, [f64; SIZES]) {
    let OriginBytes { first, repeated } = simulation.origin_bytes();
    (first / BLOCK as f64, repeated.map(|bytes| bytes / BLOCK as f64))
}

#[test]
fn a_small_cache_is_simulated_exactly_and_a_loop_misses_where_it_does_not_fit() {
    let mut simulation = simulation(40 * BLOCK, EvictionKind::Lru);
    (0..3).for_each(|_| apply(&mut simulation, 0..41, AccessKind::Read));
    assert_eq!(simulation.sampled_share(), 1.0);
    assert_eq!(fetched(&simulation), (41.0, [82.0, 82.0, 82.0, 0.0, 0.0]));
}

#[test]
fn a_few_files_in_a_large_cache_are_counted_exactly() {
    let mut simulation = simulation(7500 * GIB, EvictionKind::DEFAULT);
    (0..2).for_each(|_| apply(&mut simulation, 0..3, AccessKind::Read));
    assert_eq!(fetched(&simulation), (3.0, [0.0; SIZES]));
}

#[test]
fn the_sample_shrinks_while_a_cache_fills_and_the_estimate_stays_right() {
    let mut simulation = simulation(64 * GIB, EvictionKind::Lru);
    (0..2).for_each(|_| apply(&mut simulation, 0..50_000, AccessKind::Read));
    assert_eq!(simulation.sampled_share(), 1.0 / 16.0);
    let (first, repeated) = fetched(&simulation);
    let rounds = |blocks: f64| (blocks / 5000.0).round() / 10.0;
    assert_eq!((rounds(first), repeated.map(rounds)), (1.0, [1.0, 1.0, 1.0, 0.0, 0.0]));
}

#[test]
fn the_configured_policy_is_simulated() {
    for (eviction, refetched) in [(EvictionKind::Lru, 10.0), (EvictionKind::S3Fifo, 0.0)] {
        let mut simulation = simulation(40 * BLOCK, eviction);
        for blocks in [0..10, 0..10, 100..300, 0..10] {
            apply(&mut simulation, blocks, AccessKind::Read);
        }
        assert_eq!(fetched(&simulation).1[2], refetched, "{eviction}");
    }
}

#[test]
fn an_upload_is_free_and_outlasts_a_scan_within_its_share_and_its_time() {
    let mut simulation = simulation(40 * BLOCK, EvictionKind::Lru);
    apply(&mut simulation, 0..10, AccessKind::Loaded(Protection::Written));
    apply(&mut simulation, 100..300, AccessKind::Read);
    apply(&mut simulation, 0..5, AccessKind::Read);
    assert_eq!(fetched(&simulation), (200.0, [5.0, 5.0, 0.0, 0.0, 0.0]));
    simulation.set_time(Monotonic(0).after(Protection::Written.duration()));
    apply(&mut simulation, 300..500, AccessKind::Read);
    apply(&mut simulation, 5..10, AccessKind::Read);
    assert_eq!(fetched(&simulation), (400.0, [10.0, 10.0, 5.0, 5.0, 5.0]));
}

#[test]
fn what_the_real_cache_had_at_the_start_is_no_first_read() {
    let mut simulation = simulation(40 * BLOCK, EvictionKind::Lru);
    for number in (0..30).chain(0..30) {
        simulation.access(Access::new(hash(number), WHOLE, BLOCK, AccessKind::Read));
    }
    assert_eq!(fetched(&simulation), (0.0, [30.0, 30.0, 0.0, 0.0, 0.0]));
}

#[test]
fn a_prefetch_that_is_too_deep_for_a_size_is_not_fetched_twice_there() {
    let mut simulation = simulation(160 * BLOCK, EvictionKind::DEFAULT);
    for kind in [AccessKind::Loaded(Protection::Ahead), AccessKind::Preloaded] {
        apply(&mut simulation, 0..100, kind);
    }
    apply(&mut simulation, 0..100, AccessKind::Read);
    assert_eq!(fetched(&simulation), (100.0, [0.0; SIZES]));
}

#[test]
fn a_miss_costs_whole_sectors_up_to_the_end_of_the_object() {
    let mut simulation = simulation(40 * BLOCK, EvictionKind::DEFAULT);
    for start in [0, 1, 3 * SECTOR] {
        let range = ByteRange::new(start, start + 1);
        access(&mut simulation, Access::new(7, range, 3 * SECTOR + 10, AccessKind::Read));
    }
    assert_eq!(simulation.origin_bytes().first, (SECTOR + 10) as f64);
}

#[test]
fn small_objects_share_sectors() {
    let mut simulation = simulation(8 * SECTOR, EvictionKind::Lru);
    let whole = ByteRange::new(0, SECTOR / 8);
    for number in (0..60).chain(0..60) {
        access(&mut simulation, Access::new(hash(number), whole, whole.end, AccessKind::Read));
    }
    assert_eq!(
        simulation.origin_bytes().repeated.map(|it| it > 0.0),
        [true, true, false, false, false]
    );
}

/// With uniform reads, every policy hits as often as the cache's share of the data.
#[test]
fn a_sample_of_seven_terabytes_is_within_three_points_in_bounded_memory() {
    let capacity_bytes = 7500 * GIB;
    let blocks = 5 * capacity_bytes / BLOCK;
    let (mut simulation, mut rng) =
        (simulation(capacity_bytes, EvictionKind::DEFAULT), Rng::from_seed(1));
    simulation.shrink_sample(simulation.settled_hash_max);
    let count = (blocks as f64 * simulation.sampled_share()) as u64;
    let hashes: Vec<u64> = (0..count).map(|_| rng.below(simulation.hash_max)).collect();
    // Ten reads of each block of the lake, of which the sample sees its part.
    let mut read = |simulation: &mut SizeSimulation| {
        for _ in 0..10 * hashes.len() {
            let hash = hashes[rng.below(hashes.len() as u64) as usize];
            access(simulation, Access::new(hash, WHOLE, BLOCK, AccessKind::Read));
        }
        fetched(simulation)
    };
    let ((first, before), (_, after)) = (read(&mut simulation), read(&mut simulation));
    assert!((first / blocks as f64 - 1.0).abs() < 0.03, "{first} of {blocks}");
    for (size, factor) in SIZE_FACTORS.into_iter().enumerate() {
        let hit_ratio = 1.0 - (after[size] - before[size]) / (10 * blocks) as f64;
        assert!((hit_ratio - factor / 5.0).abs() < 0.03, "{hit_ratio} at {factor}");
    }
    assert!(simulation.blocks.len() <= BLOCKS_MAX);
}

#[test]
fn small_objects_shrink_the_sample_and_the_estimate_stays_right() {
    let mut simulation = simulation(2 * GIB, EvictionKind::Lru);
    let objects = 3 * 2 * GIB / (SECTOR / 8);
    for number in (0..2).flat_map(|_| 0..objects) {
        let range = ByteRange::new(0, 1000);
        access(&mut simulation, Access::new(hash(16 * number), range, 1000, AccessKind::Read));
        assert!(simulation.blocks.len() <= BLOCKS_MAX);
    }
    assert!(simulation.hash_max < simulation.settled_hash_max);
    let OriginBytes { first, repeated } = simulation.origin_bytes();
    let rounds = |bytes: f64| (bytes / (1000 * objects) as f64 * 10.0).round() / 10.0;
    assert_eq!((rounds(first), repeated.map(rounds)), (1.0, [1.0, 1.0, 1.0, 1.0, 0.0]));
}

#[test]
fn any_accesses_to_any_cache_keep_the_table_bounded() {
    let loads =
        [Protection::Ahead, Protection::Written, Protection::Warmed].map(AccessKind::Loaded);
    let kinds = [[AccessKind::Read, AccessKind::Preloaded, AccessKind::Fetched], loads].concat();
    let sizes = [
        (0, 64 << 10),
        (4 * MIB, 2 * MIB),
        (GIB, 16 * MIB),
        (4 * GIB, 64 << 10),
        (4 * GIB, 2 * MIB),
    ];
    for (seed, (&eviction, (capacity, block))) in (0..).zip(EvictionKind::ALL.iter().zip(sizes)) {
        let mut shape = CacheShape::new(capacity, block, SECTOR, eviction);
        shape.is_device = seed % 2 == 1;
        let (mut simulation, mut rng) = (SizeSimulation::new(shape), Rng::from_seed(seed));
        for step in 0..40_000 {
            let hash = hash(rng.below(100_000)) % simulation.hash_max();
            let length = if hash.is_multiple_of(8) { block } else { 1 + hash % SECTOR };
            let start = rng.below(length);
            let range = ByteRange::new(start, start + 1 + rng.below(length - start));
            let kind = kinds[rng.below(kinds.len() as u64) as usize];
            simulation.access(Access::new(hash, range, length, kind));
            if step % 1000 == 0 {
                simulation.set_time(Monotonic(step * 200_000_000));
            }
            assert!(simulation.blocks.len() <= BLOCKS_MAX);
        }
    }
}

#[test]
fn an_isolated_range_costs_its_pages_until_its_sector_is_read_again_elsewhere() {
    let mut simulation = simulation(8 * SECTOR, EvictionKind::Lru);
    let mut read_all = |start: u64| {
        let range = ByteRange::new(start + 1, start + SECTOR / 8);
        for number in (0..60).chain(0..60) {
            access(&mut simulation, Access::new(hash(number), range, BLOCK, AccessKind::Read));
        }
        let OriginBytes { first, repeated } = simulation.origin_bytes();
        (first as u64, repeated.map(|it| it as u64))
    };
    let all = 60 * SECTOR / 8;
    assert_eq!(read_all(5 * SECTOR), (all, [all, all, 0, 0, 0]));
    let (first, repeated) = read_all(5 * SECTOR + SECTOR / 2);
    assert_eq!(first, 60 * SECTOR);
    assert!(repeated[4] >= 60 * SECTOR, "{repeated:?}");
}
