//! Tests of the mapping table: its budget, eviction, packing and walks, and the revocation of replicas. A property test
//! checks the budget and the lookups against a model.

use std::collections::BTreeMap;

use proptest::prelude::*;

use super::*;
use crate::object::identity::{HomeHash, ObjectName};
use crate::object::mapping::{CheckpointNumber, Freshness, StoreClass};
use crate::object::purge_log::Era;

fn name(number: u8) -> Arc<ObjectName> {
    Arc::new(ObjectName { bucket: "lake".into(), key: format!("key-{number}").into() })
}

fn mapping(number: u8, version: u8, header_bytes: usize) -> Arc<Mapping> {
    Arc::new(Mapping {
        name: name(number),
        home_hash: HomeHash(u64::from(number)),
        version: [version; 16],
        etag: format!("\"{version}\"").into(),
        length: u64::from(version),
        last_modified: None,
        headers: vec![b'h'; header_bytes].into(),
        checksums: None,
        era: Era(0),
        class: StoreClass::Data,
        tail_start: 1,
    })
}

fn entry(mapping: Arc<Mapping>) -> Entry {
    Entry::new(mapping, Freshness::Immutable, 0)
}

#[derive(Clone, Debug)]
enum Step {
    Install { number: u8, version: u8, header_bytes: usize },
    Read(u8),
    Forget(u8),
    Allow(u8),
    Refuse(u8),
    Walk(u32),
}

fn step() -> impl Strategy<Value = Step> {
    let number = 0..24_u8;
    prop_oneof![
        3 => (number.clone(), any::<u8>(), 0..3000_usize).prop_map(
            |(number, version, header_bytes)| Step::Install { number, version, header_bytes }
        ),
        2 => number.clone().prop_map(Step::Read),
        1 => number.clone().prop_map(Step::Allow),
        1 => number.clone().prop_map(Step::Refuse),
        1 => any::<u32>().prop_map(Step::Walk),
        1 => number.prop_map(Step::Forget),
    ]
}

proptest! {
    #[test]
    fn the_budget_holds_and_only_the_newest_mapping_is_found(
        steps in proptest::collection::vec(step(), 1..300),
        budget_bytes in prop_oneof![0..2_000_u64, 4_000..20_000_u64],
    ) {
        let mut table = MappingTable::new(budget_bytes);
        // The last mapping installed under each name. The table may lack it, but never has another.
        let mut newest = BTreeMap::new();
        for step in steps {
            match step {
                Step::Install { number, version, header_bytes } => {
                    let mapping = mapping(number, version, header_bytes);
                    newest.insert(number, Arc::clone(&mapping));
                    table.install(entry(mapping));
                }
                Step::Read(number) => {
                    if let Some(found) = table.get(name(number).as_ref().as_ref()) {
                        prop_assert_eq!(Some(&found.mapping), newest.get(&number));
                    }
                }
                Step::Allow(number) => {
                    if let Some(mapping) = newest.get(&number) {
                        table.allow(mapping, IdentityId::vended(1), Monotonic(1), Monotonic(0));
                    }
                }
                Step::Refuse(number) => {
                    table.refuse(name(number).as_ref().as_ref(), IdentityId::vended(1));
                }
                Step::Walk(confirmation) => {
                    table.begin_walk(Walk::Unlisted);
                    table.walk(Walk::Unlisted, 3, |entry| {
                        entry.confirmation = confirmation;
                        true
                    });
                }
                Step::Forget(number) => {
                    let was_known = table.forget(name(number).as_ref().as_ref());
                    prop_assert!(!was_known || newest.contains_key(&number));
                    newest.remove(&number);
                }
            }
            prop_assert!(table.held_bytes() <= budget_bytes);
            let held: u64 = (0..table.unpacked.end())
                .filter_map(|at| table.unpacked.at(at).map(|(_, entry)| entry.weight_bytes()))
                .sum();
            prop_assert_eq!(held, table.unpacked_bytes);
        }
        for number in newest.into_keys() {
            table.forget(name(number).as_ref().as_ref());
        }
        prop_assert_eq!((table.len(), table.held_bytes()), (0, 0));
    }
}

#[test]
fn reserved_memory_is_unavailable_to_mappings_until_released() {
    let one = mapping(0, 1, 100).weight_bytes();
    let mut table = MappingTable::new(4 * one);
    (0..4).for_each(|number| table.install(entry(mapping(number, 1, 100))));
    table.lend(2 * one);
    assert!(table.len() < 4 && table.held_bytes() + table.room_bytes() == 2 * one);
    table.install(entry(mapping(4, 1, 100)));
    assert_eq!(table.held_bytes() + table.room_bytes(), 2 * one);
    table.lend(0);
    assert_eq!(table.held_bytes() + table.room_bytes(), 4 * one);
    table.lend(100 * one);
    assert!(table.is_empty());
}

#[test]
fn unread_entries_are_evicted_first() {
    let one = mapping(0, 1, 100).weight_bytes();
    let mut table = MappingTable::new(3 * one);
    for number in 0..3 {
        table.install(entry(mapping(number, 1, 100)));
    }
    assert!(table.get(name(0).as_ref().as_ref()).is_some());
    let mut installed = 3;
    while table.evicted() == 0 {
        table.install(entry(mapping(installed, 1, 100)));
        installed += 1;
    }
    let is_held = |number| table.entry(name(number).as_ref().as_ref()).is_some();
    assert!(is_held(0) && !is_held(1));
    assert_eq!((table.len(), table.evicted()), (usize::from(installed) - 1, 1));
}

#[test]
fn names_that_come_and_go_leave_nothing_behind() {
    let mut table = MappingTable::new(1 << 20);
    for round in 0..20_000_u32 {
        table.install(entry(mapping((round % 7) as u8, 1, 10)));
        assert!(table.forget(name((round % 7) as u8).as_ref().as_ref()));
    }
    assert!(table.is_empty() && table.held_bytes() == 0);
    assert!(table.order.end() <= 64, "{} slots are left", table.order.end());
}

#[test]
fn every_way_to_change_or_drop_an_entry_revokes_its_replicas_and_no_others() {
    let (first, other) = (mapping(0, 1, 100), name(1));
    let key = first.name.as_ref().as_ref();
    let identity = IdentityId::vended(1);
    let changes: [&dyn Fn(&mut MappingTable); 8] = [
        &|table| assert!(table.get(key).is_some()),
        &|table| assert!(table.peek(key).is_some()),
        &|table| table.install(entry(Arc::clone(&first))),
        &|table| assert!(table.replace(&first, Arc::new(first.with_tail(0))).is_some()),
        &|table| table.allow(&first, identity, Monotonic(1), Monotonic(0)),
        &|table| assert!(table.refuse(key, identity)),
        &|table| assert!(table.forget(key)),
        &|table| {
            table.begin_walk(Walk::Unlisted);
            table.walk(Walk::Unlisted, 1, |_| true);
        },
    ];
    for (number, change) in changes.into_iter().enumerate() {
        let mut table = MappingTable::new(1 << 20);
        table.install(entry(Arc::clone(&first)));
        table.install(entry(mapping(1, 1, 100)));
        let stamps = [key, other.as_ref().as_ref()].map(|name| table.stamp(name).unwrap());
        assert!(table.look_up(key).is_some() && stamps[0].is_current());
        change(&mut table);
        assert!(!stamps[0].is_current() && stamps[1].is_current(), "change {number}");
    }
}

#[test]
fn a_replicated_entry_is_evicted_last_and_replicas_count_towards_the_budget() {
    let one = mapping(0, 1, 100).weight_bytes();
    let mut table = MappingTable::new(8 * one);
    table.install(entry(mapping(0, 1, 100)));
    let stamp = table.stamp(name(0).as_ref().as_ref()).unwrap();
    assert!(table.reserve_replica(2 * one) && !table.reserve_replica(1));
    for number in 1..100 {
        table.install(entry(mapping(number, 1, 100)));
        table.look_up(name(number).as_ref().as_ref());
        assert!(stamp.is_current() && table.held_bytes() <= 8 * one);
    }
    assert!(table.evicted() > 0 && table.entry_bytes() <= 6 * one);
    table.lend(8 * one);
    table.release_replica(2 * one);
    assert!(!stamp.is_current() && table.held_bytes() == 0);
}

/// A data file in `folder`, with the headers that S3 sends.
fn data_file(folder: &str, number: u64) -> Arc<Mapping> {
    let mut rng = nilas_base::Rng::from_seed(number);
    let [a, b, c, d] = std::array::from_fn(|_| rng.next_u64());
    let key = format!("{folder}/{:05}-{}-{a:016x}-{b:016x}-00001.parquet", a % 200, b % 5000);
    let etag = format!("\"{c:016x}{d:016x}-{}\"", a % 30);
    let time = format!("Thu, {:02} Jan 2026 {:02}:{:02}:{:02} GMT", a % 28, b % 24, c % 60, d % 60);
    let headers = format!(
        "last-modified: {time}\r\netag: {etag}\r\nx-amz-server-side-encryption: AES256\r\n\
         accept-ranges: bytes\r\ncontent-type: application/octet-stream\r\n"
    );
    Arc::new(Mapping {
        name: NameRef { bucket: "lake", key: &key }.to_name(),
        etag: etag.into(),
        length: a >> 35,
        tail_start: a >> 35,
        last_modified: Some(time.into()),
        headers: headers.into_bytes().into(),
        ..mapping(0, 1, 0).with_tail(0)
    })
}

fn table_of(files: &[Arc<Mapping>]) -> MappingTable {
    let mut table = MappingTable::new(1 << 30);
    files.iter().for_each(|file| table.install(entry(Arc::clone(file))));
    table
}

fn read_all(table: &mut MappingTable, files: &[Arc<Mapping>]) {
    for file in files {
        assert_eq!(table.look_up(file.name.as_ref().as_ref()).unwrap().mapping, *file);
    }
}

#[test]
fn an_idle_mapping_takes_at_most_280_bytes_whatever_the_folders() {
    let layouts: [fn(u64) -> String; 3] = [
        |it| format!("warehouse/sales.db/orders_{}/data/day=2026-01-{:02}", it % 16, it % 31),
        |it| format!("warehouse/sales.db/orders/data/{:04b}/{:016b}", it % 16, it),
        |it| format!("warehouse/uploads/by-customer/{it}"),
    ];
    for folder in layouts {
        let files: Vec<_> = (0..4000).map(|it| data_file(&folder(it), it)).collect();
        let table = table_of(&files);
        assert!(table.unpacked.len() <= UNPACKED_MIN + 1);
        let bytes = table.packer.held_bytes() / (table.len() - table.unpacked.len()) as u64;
        assert!(bytes <= 280, "{bytes} bytes in {}", folder(0));
        assert!(table.unpacked_bytes_max() >= files.iter().map(|it| it.weight_bytes()).sum());
    }
}

#[test]
fn one_pass_leaves_mappings_packed_and_repeated_passes_do_not() {
    let files: Vec<_> = (0..3000).map(|it| data_file("t/data", it)).collect();
    let mut table = table_of(&files);
    read_all(&mut table, &files);
    assert!(table.unpacked.len() < 2 * UNPACKED_MIN, "{}", table.unpacked.len());
    read_all(&mut table, &files);
    assert_eq!(table.unpacked.len(), files.len());
}

#[test]
fn reads_evict_nothing_from_a_budget_of_300_bytes_per_mapping() {
    let files: Vec<_> = (0..2000).map(|it| data_file("t/data", it)).collect();
    let mut table = MappingTable::new(300 * 2000);
    files.iter().for_each(|file| table.install(entry(Arc::clone(file))));
    (0..2).for_each(|_| read_all(&mut table, &files));
    assert_eq!(table.evicted(), 0);
}

#[test]
fn a_walk_changes_packed_entries_while_others_are_forgotten_and_unpacked() {
    let files: Vec<_> = (0..2000).map(|it| data_file("t/data", it)).collect();
    let (mut table, journaled) = (table_of(&files), Some(CheckpointNumber(300)));
    table.begin_walk(Walk::Checkpoint);
    for pair in files.chunks(2) {
        table.walk(Walk::Checkpoint, 2, |entry| {
            entry.journaled = journaled;
            true
        });
        assert!(table.forget(pair[0].name.as_ref().as_ref()));
        assert_eq!(table.get(pair[1].name.as_ref().as_ref()).unwrap().journaled, journaled);
    }
}

#[test]
fn an_entry_with_a_replica_or_a_weak_reference_is_not_packed() {
    let mut table = table_of(&[mapping(0, 1, 10), mapping(1, 1, 10), mapping(2, 1, 10)]);
    let stamp = table.stamp(name(1).as_ref().as_ref()).unwrap();
    let weak = Arc::downgrade(&table.peek(name(2).as_ref().as_ref()).unwrap().mapping);
    (0..1500).for_each(|it| table.install(entry(data_file("t/data", it))));
    assert!(stamp.is_current() && weak.upgrade().is_some());
}
