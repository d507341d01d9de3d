//! Tests the leases and the reuse of scratch slots, and which reads are promoted instead.

use super::*;

fn full_store() -> Store {
    let mut store = store(64);
    (0..64).for_each(|index| fill(&mut store, index, range(0, BLOCK)));
    store
}

fn read_through_scratch(store: &mut Store, wanted: std::ops::Range<usize>) -> Leases {
    let mut buffers = store.take_scratch(2 * SECTOR).expect("there is room");
    let bytes = content(99, range(0, 2 * SECTOR));
    for (buffer, sector) in buffers.iter_mut().zip(bytes.chunks(SECTOR as usize)) {
        buffer.extend_from_slice(sector);
    }
    let mut leases = Leases::new();
    assert!(store.lease_scratch(buffers, wanted, ReadKind::Small, &mut leases));
    leases
}

#[test]
fn leased_scratch_keeps_its_bytes_while_other_reads_reuse_slots_without_evicting() {
    let mut store = full_store();
    let kept = read_through_scratch(&mut store, 100..5000);
    for _ in 0..1000 {
        let mut buffers = store.take_scratch(2 * SECTOR).expect("there is room");
        buffers.iter_mut().for_each(|buffer| buffer.unfilled_mut().fill(0xff));
    }
    let bytes: Vec<u8> = kept.iter().flat_map(|lease| lease.iter().copied()).collect();
    assert_eq!(bytes, content(99, range(100, 5000)));
    drop(kept);
    store.take_returns();
    let usage = store.usage();
    assert_eq!((usage.evictions, usage.detached_bytes, usage.leased_bytes), (1, 0, 0));
}

#[test]
fn scratch_takes_at_most_half_of_the_arena() {
    let mut store = full_store();
    let taken: Vec<_> = std::iter::from_fn(|| store.take_scratch(BLOCK)).collect();
    assert_eq!(taken.len(), 32);
    drop(taken);
    assert!(store.take_scratch(BLOCK).is_some());
}

#[test]
fn a_read_is_promoted_if_memory_is_free_or_it_repeats_or_continues_another() {
    assert!(store(64).should_promote(id(99), range(10, 20)));
    let mut store = full_store();
    assert!(!store.should_promote(id(99), range(10, 5000)));
    assert!(store.should_promote(id(99), range(10, 5000)), "repeated");
    assert!(store.should_promote(id(99), range(5000, 9000)), "continued");
    assert!(!store.should_promote(id(99), range(20_000, 21_000)));
    assert!(!store.should_promote(id(98), range(10, 5000)));
}

#[test]
fn slots_that_scratch_reads_need_do_not_count_as_free() {
    let mut store = full_store();
    drop(store.take_scratch(BLOCK));
    store.take_returns();
    assert_eq!(store.usage().free_bytes, BLOCK);
    assert!(!store.should_promote(id(99), range(0, 1)));
}
