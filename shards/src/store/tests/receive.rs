//! Fills whose bytes a socket receives straight into their sectors.

use super::*;

/// Receives up to `bytes` into the rooms for about two sectors.
fn receive(store: &mut Store, permit: &mut FillPermit, bytes: u64) {
    let mut rooms = store.lend_for_receive(permit, 2 * SECTOR);
    let start = permit.remaining().start;
    let mut rest = &content(1, range(start, start + bytes))[..];
    for room in &mut rooms {
        let (here, later) = rest.split_at(room.room().min(rest.len()));
        room.extend_from_slice(here);
        rest = later;
    }
    store.accept_received(permit, rooms);
}

#[test]
fn receives_may_end_anywhere_while_earlier_bytes_are_leased() {
    let run = range(SECTOR, 7 * SECTOR + 9);
    for bytes in [1, 1000, SECTOR, SECTOR + 1, BLOCK] {
        let mut store = store(4);
        let mut permit = store.begin_fill(id(1), run).unwrap();
        store.append(&mut permit, &content(1, range(SECTOR, SECTOR + 5)));
        let first = check_hit(&mut store, 1, run, range(SECTOR, SECTOR + 5));
        while !permit.remaining().is_empty() {
            receive(&mut store, &mut permit, bytes);
            let end = permit.remaining().start;
            check_hit(&mut store, 1, range(end - 1, run.end), range(end - 1, end));
        }
        store.end_fill(permit);
        check_hit(&mut store, 1, run, run);
        assert_eq!(first[0][..], content(1, range(SECTOR, SECTOR + 5)));
    }
}

#[test]
fn a_sector_is_not_reused_while_a_receive_has_it() {
    let mut store = store(4);
    let permit = store.begin_fill(id(1), range(0, BLOCK)).unwrap();
    let rooms = store.lend_for_receive(&permit, 2 * SECTOR);
    store.remove(id(1));
    assert!(store.lend_for_receive(&permit, SECTOR).is_empty());
    drop(permit);
    store.reclaim();
    assert_eq!(store.usage().detached_bytes, 2 * SECTOR);
    drop(rooms);
    store.reclaim();
    assert_eq!(store.usage().free_bytes, 4 * BLOCK);
}
