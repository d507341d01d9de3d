//! Small objects and isolated ranges in shared slots: how many fit, what they weigh, and that moving them changes no byte.

use nilas_base::{KIB, MIB, Rng};

use super::*;
use crate::policy::share::ShareId;

const SECTOR: u64 = 64 * KIB;
const BLOCK: u64 = 4 * SECTOR;
const SMALL: ByteRange = ByteRange { start: 0, end: 8 * KIB };

fn store(budget_bytes: u64, kind: EvictionKind) -> Store {
    let config =
        StoreConfig { budget_bytes, sector_bytes: SECTOR, block_bytes: BLOCK, ..config(0) };
    let mut store = Store::new(config, kind.build()).expect("a small arena can be mapped");
    store.enable_packing();
    store
}

/// As `fill`, for tests that do not look at the bytes.
fn fill_zeros(store: &mut Store, index: u32, length: u64) {
    let mut permit = store.begin_fill(id(index), range(0, length)).expect("there is room");
    store.append(&mut permit, &vec![0; length as usize]);
    store.end_fill(permit);
}

fn is_held(store: &Store, index: u32) -> bool {
    store.missing(id(index), range(0, 1), 1).is_none()
}

/// The arena and the tables together stay within what the node has budgeted for both.
#[track_caller]
fn check_budget(store: &Store, budget_bytes: u64) {
    let usage = store.usage();
    let parts = [usage.held_bytes, usage.in_flight_bytes, usage.detached_bytes, usage.free_bytes];
    assert_eq!(parts.iter().sum::<u64>() + usage.ceded_bytes, budget_bytes);
    assert!(usage.ceded_bytes <= budget_bytes / 16, "{usage:?}");
    let tables_bytes = budget_bytes / SECTOR * INDEX_BYTES_PER_SECTOR_MAX + INDEX_BYTES_FIXED;
    assert!(usage.index_bytes <= tables_bytes + usage.ceded_bytes, "{usage:?}");
}

#[test]
fn small_objects_fill_three_quarters_of_a_store_in_whatever_order_they_are_evicted() {
    let (budget_bytes, mut rng) = (8 * MIB, Rng::from_seed(1));
    let objects = budget_bytes / SMALL.len();
    for kind in EvictionKind::ALL {
        let mut store = store(budget_bytes, *kind);
        (0..40).for_each(|index| fill_zeros(&mut store, 100_000 + index, BLOCK));
        for step in 0..8 * objects {
            let index = rng.below(2 * objects) as u32;
            if !is_held(&store, index) {
                fill_zeros(&mut store, index, SMALL.len());
            }
            drop(store.read(id(index), SMALL, ReadKind::Small));
            if step == 2 * objects {
                (0..40).for_each(|index| store.remove(id(100_000 + index)));
            }
            check_budget(&store, budget_bytes);
            assert!(step < 6 * objects || store.usage().blocks >= objects * 3 / 4, "{kind}");
        }
    }
}

#[test]
fn the_tables_of_packed_blocks_stay_within_the_budget() {
    for kind in EvictionKind::ALL {
        for sectors in [8, 17, 115, 130, 152, 175, 260, 452, 1030] {
            let mut store = store(sectors * SECTOR, *kind);
            // First the most packs, and then the most blocks.
            for index in 0..40 * sectors as u32 {
                let length = if u64::from(index) < 3 * sectors { SECTOR / 2 } else { 1 };
                fill_zeros(&mut store, index, length);
                store.protect(id(index), range(0, 1), Protection::Warmed, 0);
                check_budget(&store, sectors * SECTOR);
            }
        }
    }
}

#[test]
fn a_store_of_large_objects_and_some_small_ones_cedes_nothing() {
    let mut store = store(8 * MIB, EvictionKind::DEFAULT);
    for index in 0..1000 {
        fill_zeros(&mut store, index, if index % 2 == 0 { BLOCK } else { 100 });
    }
    assert_eq!(store.usage().ceded_bytes, 0);
}

#[test]
fn a_large_fill_evicts_little_more_than_its_size_of_small_objects() {
    let mut store = store(8 * MIB, EvictionKind::Lru);
    (0..2000).for_each(|index| fill_zeros(&mut store, index, SMALL.len()));
    // Neighbours in a pack are now far apart in the order of eviction.
    for _ in 0..2 {
        for index in (0..2000).map(|step| step * 997 % 2000) {
            drop(store.read(id(index), SMALL, ReadKind::Small));
        }
    }
    let before = store.evictions();
    fill_zeros(&mut store, 5000, BLOCK);
    assert!(store.evictions() - before <= 150, "{}", store.evictions() - before);
}

#[test]
fn a_packed_block_counts_with_its_own_size_towards_its_share() {
    let mut store = store(8 * MIB, EvictionKind::DEFAULT);
    let share = ShareId::new(1);
    for (index, length) in [(0, 1), (1, 20 * KIB), (2, 33 * KIB)] {
        fill_zeros(&mut store, index, length);
        store.set_share(id(index), share);
    }
    assert_eq!(store.share_usage().held.of(share), 8 * KIB + 20 * KIB + SECTOR);
    assert_eq!(store.usage().held_bytes, 2 * SECTOR);
}

#[test]
fn blocks_and_leases_keep_their_bytes_while_packs_change() {
    let mut rng = Rng::from_seed(2);
    let lengths = [1, 777, 8 * KIB, 8 * KIB, 9 * KIB, 20 * KIB, SECTOR / 2, SECTOR + 5];
    let whole = |index: u32| range(0, lengths[index as usize % lengths.len()]);
    let contents: Vec<Vec<u8>> = (0..300).map(|index| content(index, whole(index))).collect();
    let mut store = store(2 * MIB, EvictionKind::DEFAULT);
    let mut leased: Vec<(Lease, &[u8])> = Vec::new();
    for _ in 0..5000 {
        let index = rng.below(300) as u32;
        let bytes = &contents[index as usize][..];
        let permit = store.missing(id(index), whole(index), whole(index).end).map(|run| {
            let mut permit = store.begin_fill(id(index), run).expect("there is room");
            store.append(&mut permit, bytes);
            permit
        });
        let want = range(rng.below(whole(index).end), whole(index).end);
        let expected = &bytes[want.start as usize..];
        let Read::Hit(leases) = store.read(id(index), want, ReadKind::Small) else { panic!() };
        let lease = leases.into_iter().next().expect("a hit has a byte");
        let length = lease.len();
        leased.push((lease, &expected[..length]));
        permit.into_iter().for_each(|permit| store.end_fill(permit));
        assert!(store.pieces(id(index), want).concat() == expected);
        if rng.chance(1, 10) {
            store.remove(id(rng.below(300) as u32));
        }
        if leased.len() > 5 {
            let (lease, expected) = leased.swap_remove(rng.below(6) as usize);
            assert!(*lease == *expected, "a lease changed");
        }
        check_budget(&store, 2 * MIB);
    }
    drop(leased);
    (0..300).for_each(|index| store.remove(id(index)));
    store.reclaim();
    assert_eq!(store.usage().free_bytes, store.usage().budget_bytes);
}

#[test]
fn the_tables_of_isolated_ranges_stay_within_the_budget() {
    for ranges_per_block in [1, 2, 5, 9, 16] {
        let mut store = store(130 * SECTOR, EvictionKind::DEFAULT);
        for number in 0..5000 {
            let (index, start) = (number / ranges_per_block, number % ranges_per_block * 12 * KIB);
            let run = range(start + 4 * KIB, start + 8 * KIB);
            let mut permit = store.begin_fill(id(index as u32), run).expect("there is room");
            store.append(&mut permit, &[0; 4096]);
            store.end_fill(permit);
            store.protect(id(index as u32), run, Protection::Warmed, 0);
            check_budget(&store, 130 * SECTOR);
        }
    }
}

#[test]
fn parts_of_sectors_keep_their_bytes_while_packs_change() {
    let mut rng = Rng::from_seed(3);
    let contents: Vec<Vec<u8>> = (0..40).map(|index| content(index, range(0, BLOCK))).collect();
    let mut store = store(2 * MIB, EvictionKind::DEFAULT);
    let mut leased: Vec<(Lease, &[u8])> = Vec::new();
    for _ in 0..5000 {
        let (index, start) = (rng.below(40) as u32, rng.below(BLOCK));
        let want = range(start, BLOCK.min(start + 1 + rng.below(40 * KIB)));
        let bytes = |of: ByteRange| &contents[index as usize][of.start as usize..of.end as usize];
        while let Some(gap) = store.missing(id(index), want, BLOCK) {
            let pages = gap.intersection(want.rounded_out(4 * KIB));
            let run = pages.filter(|_| rng.chance(7, 8)).unwrap_or(gap);
            let mut permit = store.begin_fill(id(index), run).expect("there is room");
            store.append(&mut permit, bytes(run));
            store.end_fill(permit);
        }
        assert!(store.pieces(id(index), want).concat() == bytes(want));
        let Read::Hit(mut leases) = store.read(id(index), want, ReadKind::Small) else { panic!() };
        // The lease limit may end a read early.
        assert!(
            bytes(want).starts_with(&leases.iter().map(|it| &it[..]).collect::<Vec<_>>().concat())
        );
        let lease = leases.remove(0);
        let length = lease.len();
        leased.push((lease, &bytes(want)[..length]));
        if leased.len() > 3 {
            let (lease, expected) = leased.swap_remove(rng.below(4) as usize);
            assert!(*lease == *expected, "a lease changed");
        }
        check_budget(&store, 2 * MIB);
    }
    assert!(store.evictions() > 500);
    drop(leased);
    (0..40).for_each(|index| store.remove(id(index)));
    store.reclaim();
    assert_eq!(store.usage().free_bytes, store.usage().budget_bytes);
}
