//! Named logs: their place in the layout, who takes them over, and the writer's change of term.

use nilas_ec::layout::{Layout, LogEntry, Term};
use nilas_ec::log::{Entry, Writer};
use nilas_ec::message::Report;
use nilas_ec::placement::{Directory, Heard, Interest, Node, Placement, Urgency, Zones};
use nilas_ec::wire::{self, Payload};
use nilas_ec::{Holder, LogName, StoreId, StreamId};

use crate::samples;

fn name() -> LogName {
    LogName::new("block", "disk")
}

fn holder(number: u64) -> Holder {
    Holder { store: StoreId(number), node: format!("node-{number}") }
}

fn term(term: u64, replicas: &[u64]) -> Term {
    let replicas: Vec<Holder> = replicas.iter().copied().map(holder).collect();
    Term { term, owner: replicas[0].clone(), quorum: replicas.len().min(2), replicas }
}

fn entry(replicas: &[u64]) -> LogEntry {
    let (tolerate, active) = (u8::from(replicas.len() > 1), Some(term(5, replicas)));
    LogEntry { tolerate, active, name: Some(name()), ..LogEntry::default() }
}

/// What the first of the live nodes decides, with the stores of the new term.
fn decide(live: &[u64], log: &LogEntry, interest: Interest) -> Option<(Urgency, Vec<u64>)> {
    let node = |number: &u64| Node {
        name: holder(*number).node,
        is_self: *number == live[0],
        is_draining: false,
        is_responsive: true,
        heard: Heard::Report(Report {
            store: StoreId(*number),
            is_failed: false,
            bytes: 1 << 30,
            used_bytes: 0,
            room_bytes: 0,
            revision: 5,
        }),
    };
    let directory = Directory { nodes: live.iter().map(node).collect() };
    let placement = Placement::new(directory, Zones::default());
    let (urgency, replicas) = placement.named_takeover(name().stream(1), log, interest)?;
    let mut stores: Vec<u64> = replicas.iter().map(|replica| replica.store.0).collect();
    stores[1..].sort_unstable();
    Some((urgency, stores))
}

#[test]
fn a_layout_has_format_2_only_while_it_has_named_logs() {
    let (mut layout, stream) = (samples::layout(), name().stream(10));
    assert_eq!(layout.required_format(), 1);
    layout.logs.insert(stream, entry(&[1]));
    layout.format = layout.required_format();
    assert_eq!((layout.format, layout.find(&name())), (2, Some(stream)));
    assert_eq!(Layout::decode(&layout.encode()), Ok(layout.clone()));
    layout.logs.insert(stream, LogEntry::default());
    assert_eq!(Layout::decode(&layout.encode()).unwrap_err(), "is inconsistent");
}

#[test]
fn a_log_that_is_created_again_gets_another_number_in_the_same_lane() {
    let (first, second) = (name().stream(1), name().stream(77));
    assert!(first != second && first.is_named() && !StreamId(63).is_named());
    assert!((1..=64).all(|lanes| first.lane(lanes) == second.lane(lanes)));
}

#[test]
fn a_log_stays_with_a_working_owner_unless_it_is_requested() {
    let (log, live) = (entry(&[1, 2, 3]), [2, 1, 3, 4, 5]);
    assert_eq!(decide(&[1, 2, 3, 4, 5], &log, Interest::Writer), None);
    assert_eq!(decide(&live, &log, Interest::Standby(Urgency::Now)), None);
    assert_eq!(decide(&live, &log, Interest::Requested), Some((Urgency::Now, vec![2, 1, 3])));
    for urgency in [Urgency::Now, Urgency::Later] {
        let standby = Interest::Standby(urgency);
        assert_eq!(decide(&[2, 3], &log, standby), Some((urgency, vec![2, 3])));
        assert_eq!(decide(&[1, 2, 3], &log, standby), Some((Urgency::Now, vec![1, 2, 3])));
    }
}

#[test]
fn a_quorum_log_never_gets_a_single_replica() {
    let log = LogEntry { accepts_loss: true, ..entry(&[1, 2]) };
    for interest in [Interest::Writer, Interest::Requested, Interest::Standby(Urgency::Now)] {
        assert_eq!(decide(&[1], &log, interest), None);
    }
    assert_eq!(decide(&[1, 4], &entry(&[1, 2, 3]), Interest::Requested), None);
    let repaired = decide(&[1, 4], &entry(&[1, 2, 3]), Interest::Writer);
    assert_eq!(repaired, Some((Urgency::Now, vec![1, 4])));
}

#[test]
fn a_local_log_leaves_a_dead_owner_only_once_its_loss_is_accepted() {
    assert_eq!(decide(&[2, 3], &entry(&[1]), Interest::Requested), None);
    let log = LogEntry { accepts_loss: true, ..entry(&[1]) };
    let standby = Interest::Standby(Urgency::Later);
    assert_eq!(decide(&[2, 3], &log, standby), Some((Urgency::Now, vec![2])));
}

#[test]
fn a_pushed_record_is_stored_as_an_entry_without_blobs() {
    for length in [0, 1, 127, 128, 70_000] {
        let mut writer = Writer::new(name().stream(1), &term(5, &[1]), 0);
        let content: Vec<u8> = (0..length).map(|at| at as u8).collect();
        let (head, tail) = content.split_at(length / 3);
        assert_eq!(writer.push(&[head, tail]), content);
        let entry = Entry { blobs: Vec::new(), record: Payload(content.into()) };
        assert_eq!(writer.next_append(0).unwrap().records, [Payload(wire::encode(&entry))]);
    }
}

#[test]
fn a_new_term_sends_all_records_again_and_keeps_its_tickets() {
    let mut writer = Writer::new(name().stream(1), &term(5, &[1]), 0);
    writer.push(&[b"released"]);
    writer.push(&[b"kept"]);
    writer.release(1);
    let ticket = writer.ticket();
    writer.continue_in(&term(9, &[1, 2]));
    for replica in 0..2 {
        assert!(!writer.has_quorum(ticket));
        let append = writer.next_append(replica).unwrap();
        assert_eq!((append.term, append.start, append.position), (9, 1, 1));
        writer.acknowledge(replica, 1 + append.records.len() as u64);
    }
    assert!(writer.has_quorum(ticket));
    writer.skip_to(1);
    assert_eq!((writer.start(), writer.end()), (1, 2));
    writer.skip_to(40);
    assert_eq!((writer.start(), writer.end(), writer.record_bytes()), (40, 40, 0));
}
