//! The index and the free space of one lane. Batches are written at the head, and the tail moves past those without a
//! live value; live values of the oldest are copied forward. A value is removed only by a later batch, so recovery
//! finds the same live values.

use std::collections::{BTreeMap, VecDeque};
use std::ops::RangeBounds;

use super::batch::{self, Slot};
use super::{Key, LaneArea, Tail};
use crate::StreamId;
use crate::log::Replica;

/// Room that only copying forward may use, in longest batches: one for the copy, one for a wrap and one to spare.
const RESERVE_BATCHES: u64 = 3;
/// Dead data that is left in place beyond the amount of live data, in longest batches. It limits recovery time.
const SLACK_BATCHES: u64 = 16;

/// Where a value is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Location {
    /// Its position in the ring.
    pub position: u64,
    /// Its length.
    pub length: u32,
    /// Its checksum.
    pub checksum: u32,
}

#[derive(Debug)]
struct Batch {
    position: u64,
    bytes: u64,
    /// The keys that it was written with; emptied once none of its values is live.
    keys: Vec<Key>,
    live: usize,
}

/// See the module.
#[derive(Debug)]
pub struct Ring {
    lane: LaneArea,
    index: BTreeMap<Key, Location>,
    /// From the oldest one with a live value.
    batches: VecDeque<Batch>,
    head: u64,
    sequence: u64,
    /// What the tail pages say. The head must not come around to its position.
    stored_tail: Tail,
    live_bytes: u64,
}

impl LaneArea {
    /// See [`Ring::capacity`].
    pub fn capacity(&self) -> u64 {
        self.ring_bytes.saturating_sub((RESERVE_BATCHES + 2) * self.batch_bytes) / 4 * 3
    }
}

impl Ring {
    /// A ring without batches, at the tail that is stored.
    pub fn new(lane: LaneArea, tail: Tail) -> Ring {
        Ring {
            lane,
            index: BTreeMap::new(),
            batches: VecDeque::new(),
            head: lane.next_position(tail.position),
            sequence: tail.sequence,
            stored_tail: tail,
            live_bytes: 0,
        }
    }

    /// The position and sequence number of the next batch.
    pub fn head(&self) -> (u64, u64) {
        (self.head, self.sequence)
    }

    /// What the tail pages should say.
    pub fn tail(&self) -> Tail {
        let position = self.batches.front().map_or(self.head, |batch| batch.position);
        Tail {
            position,
            sequence: self.sequence - self.batches.len() as u64,
            durable: self.sequence,
        }
    }

    /// What one tail page should say on its own, which must not move the tail.
    pub fn unmoved_tail(&self) -> Tail {
        Tail { durable: self.sequence, ..self.stored_tail }
    }

    /// The cost of the live values.
    pub fn live_bytes(&self) -> u64 {
        self.live_bytes
    }

    /// The length from the tail to the head.
    pub fn used_bytes(&self) -> u64 {
        self.head - self.tail().position
    }

    /// The most live data with which copying forward still gains room, whatever is lost to padding.
    pub fn capacity(&self) -> u64 {
        self.lane.capacity()
    }

    /// Where a key's value is.
    pub fn get(&self, key: &Key) -> Option<Location> {
        self.index.get(key).copied()
    }

    /// The values of a range of keys, in order.
    pub fn range(&self, keys: impl RangeBounds<Key>) -> impl Iterator<Item = (Key, Location)> {
        self.index.range(keys).map(|(key, location)| (*key, *location))
    }

    /// Records a batch that was synced at the head.
    pub fn push(&mut self, bytes: u64, slots: &[Slot]) {
        let keys = slots.iter().map(|slot| slot.key).collect();
        self.batches.push_back(Batch { position: self.head, bytes, keys, live: slots.len() });
        let mut freed = 0;
        for &Slot { key, offset, length, checksum } in slots {
            if let Key::Freed(blob) = key {
                self.remove(Key::chunks(blob, blob));
                freed += 1;
                continue;
            }
            let location = Location { position: self.head + u64::from(offset), length, checksum };
            self.live_bytes += batch::cost(length.into());
            if let Some(old) = self.index.insert(key, location) {
                self.free(old);
            }
        }
        self.batches.back_mut().into_iter().for_each(|batch| batch.live -= freed);
        self.head = self.lane.next_position(self.head + bytes);
        self.sequence += 1;
        self.trim();
    }

    /// Removes the records that a replica's header has released. The header must be the last one that was pushed.
    pub fn release(&mut self, stream: StreamId, header: &[u8]) {
        let Some(replica) = Replica::recover(header, |_, _| false) else { return };
        let mut from = Key::Record(stream, 0, 0);
        for (term, copy) in replica.copies {
            self.remove(from..Key::Record(stream, term, copy.start));
            from = Key::Record(stream, term, u64::MAX);
        }
        self.remove(from..=Key::Record(stream, u64::MAX, u64::MAX));
        self.trim();
    }

    fn remove(&mut self, keys: impl RangeBounds<Key>) {
        for (key, location) in self.range(keys).collect::<Vec<_>>() {
            self.index.remove(&key);
            self.free(location);
        }
    }

    fn free(&mut self, location: Location) {
        self.live_bytes -= batch::cost(location.length.into());
        // No value is at the first position of a batch, though an empty one may be at the end of its own.
        let number = self.batches.partition_point(|batch| batch.position < location.position) - 1;
        let batch = &mut self.batches[number];
        batch.live -= 1;
        if batch.live == 0 {
            batch.keys = Vec::new();
        }
    }

    fn trim(&mut self) {
        while self.batches.front().is_some_and(|batch| batch.live == 0) {
            self.batches.pop_front();
        }
    }

    fn has_room_from(&self, tail: u64) -> bool {
        self.head - tail + (RESERVE_BATCHES + 1) * self.lane.batch_bytes <= self.lane.ring_bytes
    }

    /// Whether a batch of new values may be written.
    pub fn has_room(&self) -> bool {
        self.has_room_from(self.stored_tail.position)
    }

    /// Whether the tail pages should be written before the next batch.
    pub fn is_tail_due(&self) -> bool {
        let moved = self.tail().position - self.stored_tail.position;
        moved > 0 && (!self.has_room() || moved > 2 * SLACK_BATCHES * self.lane.batch_bytes)
    }

    /// Records that both tail pages are synced.
    pub fn note_tail(&mut self, tail: Tail) {
        assert!(tail.position >= self.stored_tail.position, "the tail never moves back");
        self.stored_tail = tail;
    }

    /// The values to copy forward now, in order; none if there is no need. They fit into one batch, and lie within the
    /// length of one.
    pub fn oldest_to_copy(&self) -> Vec<(Key, Location)> {
        let tail = self.tail().position;
        let allowed = 2 * self.live_bytes + SLACK_BATCHES * self.lane.batch_bytes;
        if self.has_room_from(tail) && self.used_bytes() <= allowed {
            return Vec::new();
        }
        let limit =
            (tail + self.lane.batch_bytes).min((tail + 1).next_multiple_of(self.lane.ring_bytes));
        let (mut values, mut cost) = (BTreeMap::new(), 0);
        for batch in self.batches.iter().take_while(|it| it.position + it.bytes <= limit) {
            let positions = batch.position + 1..=batch.position + batch.bytes;
            let live = batch.keys.iter().filter_map(|key| Some((*key, self.get(key)?)));
            let live: BTreeMap<Key, Location> =
                live.filter(|(_, it)| positions.contains(&it.position)).collect();
            cost += live.values().map(|it| batch::cost(it.length.into())).sum::<u64>();
            if cost > batch::capacity(&self.lane) {
                break;
            }
            values.extend(live);
        }
        let mut values: Vec<(Key, Location)> = values.into_iter().collect();
        values.sort_by_key(|(_, location)| (location.position, location.length));
        values
    }
}
