//! The queue's caps and shares, and its invariants under random arrivals and cancellations.

use std::collections::VecDeque;

use proptest::prelude::*;

use super::*;

const FOOTER: Cost = Cost { memory_bytes: 64 * KIB, transfer_bytes: 64 * KIB, is_write: false };
const BLOCK: Cost = Cost { memory_bytes: 128 * KIB, transfer_bytes: 2 * MIB, ..FOOTER };
const RELAYED: Cost = Cost { memory_bytes: MIB, transfer_bytes: 8 * MIB, ..FOOTER };

/// A queue whose waiters are indexes into `entries`.
struct Model {
    queue: Queue<usize>,
    entries: Vec<Entry>,
    in_flight: VecDeque<usize>,
}

impl Model {
    fn new(requests: usize, bytes: u64) -> Model {
        let queue = Queue::new(Amount { requests, bytes }, 10_000);
        Model { queue, entries: Vec::new(), in_flight: VecDeque::new() }
    }

    /// Returns how many of them start at once.
    fn add(&mut self, count: usize, class: Class, cost: Cost) -> usize {
        for _ in 0..count {
            self.entries.push(self.queue.join(class, cost, self.entries.len()).unwrap());
        }
        self.admit()
    }

    fn admit(&mut self) -> usize {
        let before = self.in_flight.len();
        self.in_flight.extend(std::iter::from_fn(|| self.queue.admit_next()));
        self.in_flight.len() - before
    }

    fn finish_oldest(&mut self) -> Option<Entry> {
        let entry = self.entries[self.in_flight.pop_front()?];
        self.queue.leave(entry);
        self.admit();
        Some(entry)
    }
}

#[test]
fn each_class_leaves_room_for_the_more_urgent_ones() {
    for mut model in [Model::new(64, u64::MAX), Model::new(1000, 64 * BLOCK.memory_bytes)] {
        assert_eq!(model.add(100, Class::Background, BLOCK), 32);
        assert_eq!(model.add(100, Class::Speculative, BLOCK), 16);
        assert_eq!(model.add(100, Class::Demand, BLOCK), 12);
        assert_eq!(model.add(4, Class::Demand, FOOTER), 4);
    }
}

#[test]
fn a_share_has_its_own_reserves_but_does_not_reduce_background_work() {
    let mut model = Model::new(64, u64::MAX);
    model.queue = model.queue.share(12);
    assert_eq!(model.add(100, Class::Background, BLOCK), 32);
    assert_eq!(model.add(100, Class::Demand, BLOCK), 13);
    assert_eq!(model.add(100, Class::Demand, FOOTER), 3);
}

#[test]
fn speculation_is_bounded_in_bytes_by_the_shards() {
    for (shards, cost, expected) in [(1, BLOCK, 48), (1, FOOTER, 1000), (32, BLOCK, 640)] {
        let mut model = Model::new(2048, u64::MAX);
        model.queue.set_shards(shards);
        assert_eq!(model.add(1000, Class::Speculative, cost), expected);
        assert_eq!(std::iter::from_fn(|| model.finish_oldest()).count(), 1000);
    }
}

#[test]
fn background_work_keeps_a_quarter_of_the_bytes_whatever_its_request_size() {
    for transfer_bytes in [MIB, 2 * MIB, 8 * MIB] {
        let mut model = Model::new(32, u64::MAX);
        model.add(3000, Class::Demand, BLOCK);
        model.add(3000, Class::Speculative, BLOCK);
        model.add(3000, Class::Background, Cost { transfer_bytes, ..BLOCK });
        let mut bytes = [0; 4];
        for _ in 0..2000 {
            let entry = model.finish_oldest().unwrap();
            bytes[entry.lane as usize] += entry.cost.transfer_bytes;
        }
        let percent = 100 * bytes[Lane::Background as usize] / bytes.iter().sum::<u64>();
        assert!((24..=25).contains(&percent), "{transfer_bytes}: {bytes:?}");
        assert_eq!(bytes[Lane::Speculative as usize], 0);
    }
}

#[test]
fn a_flood_of_cheap_requests_does_not_starve_an_expensive_one() {
    for class in [Class::Demand, Class::Background] {
        let mut model = Model::new(512, 2 * MIB);
        let ahead = model.add(1000, Class::Demand, FOOTER);
        model.add(1, class, RELAYED);
        let position = std::iter::from_fn(|| model.finish_oldest())
            .position(|entry| entry.lane != Lane::Small);
        assert_eq!(position, Some(ahead));
    }
}

#[test]
fn a_full_lane_refuses_only_its_own_class() {
    let mut queue = Queue::new(Amount { requests: 1, bytes: MIB }, 1);
    assert!(queue.join(Class::Speculative, BLOCK, "ahead").is_some());
    assert!(queue.join(Class::Speculative, BLOCK, "refused").is_none());
    assert_eq!(queue.admit_next(), None, "the only place is for clients");
    assert!(queue.join(Class::Demand, BLOCK, "client").is_some());
    assert_eq!(queue.admit_next(), Some("client"));
}

proptest! {
    #[test]
    fn limits_hold_and_all_needed_work_ends(
        requests in 1..20_usize,
        bytes in 100 * KIB..4 * MIB,
        steps in prop::collection::vec((0..5_usize, 0..300_usize), 0..100),
    ) {
        let mut model = Model::new(requests, bytes);
        let mut present = Vec::new();
        for (action, choice) in steps {
            if let Some(&class) = [Class::Demand, Class::Background, Class::Speculative].get(action) {
                present.push(model.entries.len());
                model.add(1, class, [FOOTER, BLOCK, RELAYED][choice % 3]);
            } else if !present.is_empty() {
                let index = present.swap_remove(choice % present.len());
                model.in_flight.retain(|&other| other != index);
                model.queue.leave(model.entries[index]);
                model.admit();
            }
            let charges = model.in_flight.iter().map(|&it| model.entries[it].cost.memory_bytes);
            let used = Amount { requests: model.in_flight.len(), bytes: charges.sum() };
            prop_assert_eq!(model.queue.in_flight(), used);
            prop_assert!(used.requests <= requests && used.bytes <= bytes);
        }
        while model.finish_oldest().is_some() {}
        prop_assert_eq!(model.queue.waiting, model.queue.lane(Lane::Speculative).waiting.len());
        prop_assert_eq!(model.queue.in_flight(), Amount::default());
    }
}
