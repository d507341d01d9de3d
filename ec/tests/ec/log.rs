//! The writer and its replicas over a network that loses, delays and repeats appends: whatever a quorum has
//! acknowledged is found by every takeover, and a fenced writer gets no further acknowledgement.

use std::collections::BTreeMap;

use nilas_base::Rng;
use nilas_ec::StreamId;
use nilas_ec::layout::Term;
use nilas_ec::log::{Entry, Replica, Ticket, Writer};
use nilas_ec::message::{Append, Refusal};
use nilas_ec::wire::{self, Payload};
use proptest::prelude::*;

use crate::samples::{self, blob_id, payload};

const TERM: u64 = 5;
const START: u64 = 100;

fn entry(position: u64) -> Entry {
    Entry { blobs: Vec::new(), record: payload(&position.to_string()) }
}

/// A replica, and what it has on disk.
#[derive(Default)]
struct Store {
    replica: Replica,
    header: Vec<u8>,
    records: BTreeMap<(u64, u64), Payload>,
}

impl Store {
    fn append(&mut self, append: &Append) -> Result<u64, Refusal> {
        let accepted = self.replica.append(append)?;
        if accepted.has_new_header {
            self.header = self.replica.header().to_vec();
        }
        for position in accepted.new.clone() {
            let record = append.records[(position - append.position) as usize].clone();
            self.records.insert((append.term, position), record);
        }
        let has_record = |term, position| self.records.contains_key(&(term, position));
        assert_eq!(Replica::recover(&self.header, has_record).as_ref(), Some(&self.replica));
        Ok(accepted.new.end)
    }
}

struct Cluster {
    term: Term,
    writer: Writer,
    stores: Vec<Store>,
    /// The append that each replica is to respond to, and its response once it has arrived.
    in_flight: Vec<Option<(Append, Option<u64>)>>,
    /// Earlier appends, which may arrive again.
    delayed: Vec<(usize, Append)>,
    /// Each ticket, with the end of the log when it was issued.
    tickets: Vec<(Ticket, u64)>,
    released: u64,
}

impl Cluster {
    fn new(replicas: u64, quorum: usize) -> Cluster {
        let term = samples::term(TERM, replicas, quorum);
        let mut cluster = Cluster {
            writer: Writer::new(StreamId(0), &term, START),
            term,
            stores: (0..replicas).map(|_| Store::default()).collect(),
            in_flight: vec![None; replicas as usize],
            delayed: Vec::new(),
            tickets: Vec::new(),
            released: START,
        };
        cluster.catch_up();
        cluster
    }

    fn catch_up(&mut self) {
        for (at, store) in self.stores.iter_mut().enumerate() {
            while let Some(append) = self.writer.next_append(at) {
                self.writer.acknowledge(at, store.append(&append).unwrap());
            }
        }
    }

    /// The end of what the writer has reported as durable.
    fn durable(&self) -> u64 {
        let done = self.tickets.iter().filter(|(ticket, _)| self.writer.has_quorum(*ticket));
        done.map(|(_, end)| *end).max().unwrap_or(START)
    }

    fn step(&mut self, rng: &mut Rng) {
        let at = rng.below(self.stores.len() as u64) as usize;
        match rng.below(12) {
            0 | 1 => drop(self.writer.append(entry(self.writer.end()))),
            2 => self.tickets.push((self.writer.ticket(), self.writer.end())),
            3 => {
                self.released += rng.below(self.durable() - self.released + 1);
                self.writer.release(self.released);
            }
            4 => self.in_flight[at] = None,
            5 if !self.delayed.is_empty() => {
                let (at, append) = &self.delayed[rng.below(self.delayed.len() as u64) as usize];
                let _ = self.stores[*at].append(append);
            }
            _ => self.advance(at),
        }
    }

    /// Sends an append, delivers it, or delivers its response.
    fn advance(&mut self, at: usize) {
        self.in_flight[at] = match self.in_flight[at].take() {
            None => self.writer.next_append(at).map(|append| {
                self.delayed.push((at, append.clone()));
                (append, None)
            }),
            Some((append, None)) => {
                self.stores[at].append(&append).ok().map(|end| (append, Some(end)))
            }
            Some((_, Some(end))) => {
                self.writer.acknowledge(at, end);
                None
            }
        };
    }

    /// Fences a random set of just enough replicas, and returns the end of the longest log among them.
    fn take_over(&mut self, rng: &mut Rng) -> u64 {
        let mut fenced: Vec<&mut Store> = self.stores.iter_mut().collect();
        rng.shuffle(&mut fenced);
        fenced.truncate(self.term.fences_needed());
        fenced.iter_mut().for_each(|store| store.replica.raise_fence(TERM + 1).unwrap());
        let longest = fenced.iter().max_by_key(|store| store.replica.copies[&TERM].end).unwrap();
        let copy = longest.replica.copies[&TERM].clone();
        assert!(copy.start <= self.released);
        for position in copy.clone() {
            assert_eq!(wire::decode(&longest.records[&(TERM, position)].0), Some(entry(position)));
        }
        copy.end
    }
}

fn sizes() -> impl Strategy<Value = (u64, usize)> {
    prop::sample::select(vec![(1, 1), (2, 2), (3, 2), (3, 3), (4, 3), (6, 5)])
}

proptest! {
    #![proptest_config(crate::cases(500))]

    #[test]
    fn a_takeover_finds_every_acknowledged_record((replicas, quorum) in sizes(), steps in 0..400, seed: u64) {
        let (mut cluster, mut rng) = (Cluster::new(replicas, quorum), Rng::from_seed(seed));
        (0..steps).for_each(|_| cluster.step(&mut rng));
        let recovered = cluster.take_over(&mut rng);
        let confirmation = cluster.writer.ticket();
        (0..200).for_each(|_| cluster.step(&mut rng));
        prop_assert!(cluster.durable() <= recovered);
        prop_assert!(!cluster.writer.has_quorum(confirmation));
    }

    #[test]
    fn replicas_catch_up_once_the_network_works((replicas, quorum) in sizes(), seed: u64) {
        let (mut cluster, mut rng) = (Cluster::new(replicas, quorum), Rng::from_seed(seed));
        (0..200).for_each(|_| cluster.step(&mut rng));
        let ticket = cluster.writer.ticket();
        cluster.catch_up();
        prop_assert!(cluster.writer.has_all(ticket));
        for store in &cluster.stores {
            prop_assert_eq!(&store.replica.copies[&TERM], &(cluster.released..cluster.writer.end()));
        }
    }
}

#[test]
fn a_response_to_an_append_from_before_a_ticket_does_not_confirm_it() {
    let mut writer = Writer::new(StreamId(0), &samples::term(TERM, 1, 1), START);
    writer.next_append(0).unwrap();
    let tickets = [writer.ticket(), writer.ticket()];
    writer.acknowledge(0, START);
    assert_eq!(tickets.map(|ticket| writer.has_quorum(ticket)), [false, false]);
    assert!(writer.next_append(0).unwrap().records.is_empty());
    writer.acknowledge(0, START);
    assert_eq!(tickets.map(|ticket| writer.has_quorum(ticket)), [true, true]);
    assert_eq!(writer.next_append(0), None);
}

#[test]
fn a_long_backlog_is_sent_in_bounded_appends() {
    let mut writer = Writer::new(StreamId(0), &samples::term(TERM, 1, 1), 0);
    for length in [200 << 10, 200 << 10, 200 << 10, 1 << 20] {
        writer.append(Entry { blobs: Vec::new(), record: Payload(vec![0; length].into()) });
    }
    let (ticket, mut counts) = (writer.ticket(), Vec::new());
    while let Some(append) = writer.next_append(0) {
        assert!(!writer.has_quorum(ticket));
        counts.push(append.records.len());
        writer.acknowledge(0, append.position + append.records.len() as u64);
    }
    assert!(writer.has_quorum(ticket));
    assert_eq!(counts, [2, 1, 1]);
}

#[test]
fn a_blob_is_kept_until_the_last_record_that_names_it_is_released() {
    let mut writer = Writer::new(StreamId(0), &samples::term(TERM, 1, 1), 0);
    let (first, second) = ((blob_id(1), 10), (blob_id(2), 200));
    writer.append(Entry { blobs: vec![first, second], record: payload("both") });
    writer.append(Entry { blobs: vec![second], record: payload("one") });
    let state =
        |writer: &Writer| (writer.names(first.0), writer.names(second.0), writer.blob_bytes());
    assert_eq!(state(&writer), (true, true, 210));
    writer.release(1);
    assert_eq!(state(&writer), (false, true, 200));
    writer.release(u64::MAX);
    assert_eq!((state(&writer), writer.record_bytes(), writer.end()), ((false, false, 0), 0, 2));
}

fn append(term: u64, position: u64) -> Append {
    Append { stream: StreamId(0), term, start: 0, position, records: vec![payload("record")] }
}

#[test]
fn a_replica_takes_no_records_after_a_gap() {
    let mut store = Store::default();
    let ends = [0, 2, 1, 0].map(|position| store.append(&append(TERM, position)).unwrap());
    assert_eq!(ends, [1, 1, 2, 2]);
}

#[test]
fn a_new_term_fences_the_old_one_and_keeps_its_copy_until_it_is_pruned() {
    let mut store = Store::default();
    store.append(&append(5, 0)).unwrap();
    store.append(&append(7, 0)).unwrap();
    assert_eq!(store.append(&append(5, 1)), Err(Refusal::Fenced));
    assert_eq!(store.replica.raise_fence(6), Err(Refusal::Fenced));
    assert_eq!(store.replica.copies, [(5, 0..1), (7, 0..1)].into());
    assert!(!store.replica.prune(|term| term < 5) && store.replica.prune(|term| term < 7));
    assert_eq!(store.replica.copies, [(7, 0..1)].into());
    assert!(store.replica.prune(|_| true));
    assert_eq!(
        store.append(&append(7, 0)),
        Err(Refusal::Fenced),
        "a pruned copy never starts again"
    );
}

#[test]
fn only_the_claimed_term_is_activated_and_only_superseded_terms_are_obsolete() {
    let (mut layout, stream) = (samples::layout(), StreamId(0));
    let needed = |layout: &nilas_ec::layout::Layout| -> Vec<u64> {
        (0..12).filter(|term| !layout.is_obsolete(stream, *term)).collect()
    };
    layout.logs.get_mut(&stream).unwrap().activate(&samples::term(8, 3, 2));
    assert_eq!((needed(&layout), &layout), (vec![7, 9, 11], &samples::layout()));
    layout.logs.get_mut(&stream).unwrap().activate(&samples::term(9, 3, 2));
    assert_eq!((needed(&layout), layout.active(stream).unwrap().term), (vec![9, 11], 9));
}
