//! Placement over zones.

use nilas_ec::layout::{LogEntry, Term};
use nilas_ec::message::Report;
use nilas_ec::placement::{Directory, Heard, Interest, Node, Placement, Urgency, Zones};
use nilas_ec::{Holder, LogName, StoreId, StreamId};
use proptest::prelude::*;

fn holder(number: usize) -> Holder {
    Holder { store: StoreId(number as u64), node: format!("node-{number}") }
}

/// A node in each of these zones, as the first one sees them.
fn placement(zones: &[u8]) -> Placement {
    let node = |number| Node {
        name: holder(number).node,
        is_self: number == 0,
        is_draining: false,
        is_responsive: true,
        heard: Heard::Report(Report {
            store: holder(number).store,
            is_failed: false,
            bytes: 1 << 30,
            used_bytes: 0,
            room_bytes: 0,
            revision: 1,
        }),
    };
    let directory = Directory { nodes: (0..zones.len()).map(node).collect() };
    let zones =
        zones.iter().enumerate().map(|(number, zone)| (holder(number).node, zone.to_string()));
    Placement::new(directory, zones.collect())
}

fn entry(replicas: Vec<Holder>) -> LogEntry {
    let term = Term { term: 1, owner: replicas[0].clone(), quorum: 2, replicas };
    LogEntry { tolerate: 1, active: Some(term), ..LogEntry::default() }
}

proptest! {
    #![proptest_config(crate::cases(256))]

    #[test]
    fn no_choice_of_replicas_loses_fewer_with_a_zone(
        zones in prop::collection::vec(0..4_u8, 1..9),
        tolerate in 0..4_u8,
        partition in 0..64_u64,
    ) {
        let (placement, stream) = (placement(&zones), StreamId(partition));
        let log = LogEntry { tolerate, ..LogEntry::default() };
        let wanted = placement.wanted_replicas(stream, &log);
        let choices = (0..1_u32 << zones.len()).filter(|it| it.count_ones() as usize == wanted.len());
        let losses = choices.filter_map(|choice| {
            let is_lost = |node: &usize, zone| choice >> node & 1 == 1 && zones[*node] == zone;
            (0..4).map(|zone| (0..zones.len()).filter(|node| is_lost(node, zone)).count()).max()
        });
        prop_assert_eq!(Some(placement.zones.largest_loss(&wanted)), losses.min());

        let ranked = placement.directory.ranked(partition).into_iter().filter_map(Node::holder);
        let ranked: Vec<Holder> = ranked.take(wanted.len()).collect();
        let without_zones = Placement::new(placement.directory.clone(), Default::default());
        prop_assert_eq!(&without_zones.wanted_replicas(stream, &log), &ranked);
        prop_assert_eq!(&wanted[0], &ranked[0], "zones do not change the owner");
        let expected = (wanted[0] == holder(0)).then_some((Urgency::Now, wanted));
        prop_assert_eq!(placement.takeover(stream, &log, false), expected);
    }
}

#[test]
fn a_member_without_a_zone_may_be_lost_with_any() {
    let zones: Zones = placement(&[0, 1]).zones;
    assert!(zones.protect_fragments(&[0, 1].map(holder), 1));
    assert!(!zones.protect_fragments(&[0, 2].map(holder), 1));
}

#[test]
fn a_named_log_gets_other_replicas_only_while_a_zone_has_a_quorum() {
    let (placement, stream) = (placement(&[0, 0, 1, 2]), LogName::new("block", "disk").stream(1));
    let decide = |replicas: [usize; 3]| {
        placement.named_takeover(stream, &entry(replicas.map(holder).into()), Interest::Writer)
    };
    assert_eq!(decide([0, 1, 2]), Some((Urgency::Later, [0, 2, 3].map(holder).into())));
    assert_eq!(decide([0, 2, 3]), None);
}
