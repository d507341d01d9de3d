//! The mapping table: its budget, its eviction and the revocation of replicas.

use std::collections::BTreeMap;

use proptest::prelude::*;

use super::*;
use crate::object::identity::HomeHash;
use crate::object::mapping::StoreClass;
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
}

fn step() -> impl Strategy<Value = Step> {
    let number = 0..24_u8;
    prop_oneof![
        3 => (number.clone(), any::<u8>(), 0..3000_usize).prop_map(
            |(number, version, header_bytes)| Step::Install { number, version, header_bytes }
        ),
        2 => number.clone().prop_map(Step::Read),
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
        // Who was installed last under a name; the table may have less, never another.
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
                Step::Forget(number) => {
                    let was_known = table.forget(name(number).as_ref().as_ref());
                    prop_assert!(!was_known || newest.contains_key(&number));
                    newest.remove(&number);
                }
            }
            prop_assert!(table.held_bytes() <= budget_bytes);
            let held: u64 =
                table.entries.values().map(Entry::weight_bytes).sum();
            prop_assert_eq!(held, table.held_bytes());
            prop_assert!(table.hand.len() <= 2 * table.len() + HAND_SLACK + 1);
        }
    }
}

#[test]
fn what_is_lent_is_not_there_for_mappings_until_it_is_back() {
    let one = mapping(0, 1, 100).weight_bytes();
    let mut table = MappingTable::new(4 * one);
    (0..4).for_each(|number| table.install(entry(mapping(number, 1, 100))));
    table.lend(2 * one);
    assert_eq!((table.len(), table.room_bytes()), (2, 0));
    table.install(entry(mapping(4, 1, 100)));
    assert_eq!(table.held_bytes(), 2 * one);
    table.lend(0);
    assert_eq!(table.room_bytes(), 2 * one);
    table.lend(100 * one);
    assert!(table.is_empty());
}

#[test]
fn what_is_read_outlives_what_is_not() {
    let one = mapping(0, 1, 100).weight_bytes();
    let mut table = MappingTable::new(3 * one);
    for number in 0..3 {
        table.install(entry(mapping(number, 1, 100)));
    }
    assert!(table.get(name(0).as_ref().as_ref()).is_some());
    table.install(entry(mapping(3, 1, 100)));
    let is_held =
        |table: &mut MappingTable, number| table.get(name(number).as_ref().as_ref()).is_some();
    assert!(is_held(&mut table, 0) && !is_held(&mut table, 1));
    assert_eq!((table.len(), table.evicted()), (3, 1));
}

#[test]
fn names_that_come_and_go_leave_nothing_behind() {
    let mut table = MappingTable::new(1 << 20);
    for round in 0..20_000_u32 {
        table.install(entry(mapping((round % 7) as u8, 1, 10)));
        assert!(table.forget(name((round % 7) as u8).as_ref().as_ref()));
    }
    assert!(table.is_empty() && table.held_bytes() == 0);
    assert!(table.hand.len() <= HAND_SLACK + 1, "{} names wait", table.hand.len());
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
        &|table| table.allow(&first, identity, Monotonic(1)),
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
    assert_eq!(table.len(), 5);
    table.lend(8 * one);
    table.release_replica(2 * one);
    assert!(!stamp.is_current() && table.held_bytes() == 0);
}
