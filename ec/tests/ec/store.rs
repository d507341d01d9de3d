//! The ring and its recovery against a map of what was synced: over many laps, with power cuts during
//! any write, and with damage to data that was already durable.

use std::collections::BTreeMap;
use std::io;

use bytes::Bytes;
use nilas_base::Rng;
use nilas_ec::StoreId;
use nilas_ec::log::Replica;
use nilas_ec::store::batch::{self, Item};
use nilas_ec::store::{BYTES_MIN, Key, PAGE_BYTES, Recovery, Superblock, checksum};
use proptest::prelude::*;

use crate::fuzz_store;
use crate::lane::{BATCH_BYTES, Lane, STREAM};
use crate::samples::{blob, random_bytes};

const BATCH_PAGES: u64 = BATCH_BYTES as u64 / PAGE_BYTES;

const TERM: u64 = 2;

/// A lane, and what it must hold.
struct Run {
    lane: Lane,
    rng: Rng,
    live: BTreeMap<Key, Bytes>,
    /// The position of the next record.
    end: u64,
}

impl Run {
    fn new(ring_pages: u64, seed: u64) -> Run {
        let (lane, rng) = (Lane::format(ring_pages), Rng::from_seed(seed));
        Run { lane, rng, live: BTreeMap::new(), end: 0 }
    }

    /// One batch, from a single small value to a full one.
    fn items(&mut self) -> Vec<Item> {
        let (rng, mut room) = (&mut self.rng, batch::capacity(&self.lane.area));
        let mut items = Vec::new();
        while room >= batch::cost(0) && (items.is_empty() || rng.chance(2, 3)) {
            let most = room - batch::cost(0);
            let chunk = Key::Chunk(blob(rng.below(100)).chunk(rng.below(2) as u32, 0));
            self.end += 1;
            let (key, length) = match rng.below(10) {
                0 => (Key::Layout, 16),
                1..=5 => (Key::Record(STREAM, TERM, self.end), rng.below(3) * rng.below(3000)),
                6 => (chunk, most),
                _ => (chunk, rng.below(most + 1)),
            };
            items.push(Item::new(key, random_bytes(rng, length.min(most) as usize)));
            room -= batch::cost(length.min(most));
        }
        items
    }

    /// An item that removes this key: with all chunks of its blob, or with all records before it.
    fn removal(key: Key) -> Option<Item> {
        match key {
            Key::Chunk(chunk) => Some(Item::new(Key::Freed(chunk.blob), Bytes::new())),
            Key::Record(_, _, position) => {
                let copies = [(TERM, position + 1..position + 1)].into();
                Some(Item::new(Key::Replica(STREAM), Replica { fence: TERM, copies }.header()))
            }
            _ => None,
        }
    }

    /// Removes random chunks and records until at most so much is live.
    fn remove_until(&mut self, live_bytes: u64) {
        while self.lane.ring.live_bytes() > live_bytes {
            let removals: Vec<Item> = self.live.keys().copied().filter_map(Run::removal).collect();
            if removals.is_empty() {
                return;
            }
            let removal = removals[self.rng.below(removals.len() as u64) as usize].clone();
            self.write(vec![removal]);
        }
    }

    fn note(&mut self, items: Vec<Item>) {
        for Item { key, bytes, .. } in items {
            if let Key::Freed(blob) = key {
                self.live.retain(|key, _| !matches!(key, Key::Chunk(chunk) if chunk.blob == blob));
                continue;
            }
            if key == Key::Replica(STREAM) {
                let start = Replica::recover(&bytes, |_, _| false).unwrap().copies[&TERM].start;
                self.live.retain(|key, _| !matches!(key, Key::Record(_, _, at) if *at < start));
            }
            self.live.insert(key, bytes);
        }
    }

    fn step(&mut self, percent_full: u64) {
        let items = self.items();
        let cost: u64 = items.iter().map(Item::cost).sum();
        self.remove_until((self.lane.ring.capacity() * percent_full / 100).saturating_sub(cost));
        self.write(items);
    }

    /// Writes a batch, and restarts if the power fails.
    fn write(&mut self, items: Vec<Item>) {
        if self.lane.make_room().is_err() {
            return self.restart();
        }
        let (_, sequence) = self.lane.ring.head();
        let is_synced = self.lane.write_batch(items.clone()).is_ok();
        // A torn batch counts whole or not at all.
        if is_synced || self.lane.recover().ring.head().1 > sequence {
            self.note(items);
        }
        if !is_synced {
            self.restart();
        }
    }

    fn restart(&mut self) {
        let Recovery { ring, headers, damage } = self.lane.recover();
        assert_eq!(damage, None);
        for key in [Key::Layout, Key::Replica(STREAM)] {
            assert_eq!(headers.get(&key), self.live.get(&key));
        }
        self.lane.ring = ring;
        self.check();
    }

    fn check(&self) {
        assert!(
            self.lane.contents(&self.lane.ring) == self.live,
            "the lane differs from the model"
        );
        let cost: u64 = self.live.values().map(|value| batch::cost(value.len() as u64)).sum();
        assert_eq!(self.lane.ring.live_bytes(), cost);
    }

    /// The file offset of the next batch, which is written and synced.
    fn append(&mut self) -> usize {
        self.lane.make_room().unwrap();
        let (offset, items) = (self.lane.area.file_offset(self.lane.ring.head().0), self.items());
        self.lane.write_batch(items.clone()).unwrap();
        self.note(items);
        offset as usize
    }

    /// A lane that has wrapped at a random place, with room for a few batches.
    fn used(seed: u64) -> Run {
        let mut run = Run::new(16 * BATCH_PAGES + seed % BATCH_PAGES, seed);
        (0..run.rng.below(60)).for_each(|_| run.step(20));
        run
    }
}

proptest! {
    #![proptest_config(crate::cases(60))]

    #[test]
    fn synced_values_survive_power_cuts_over_many_laps(
        ring_pages in prop_oneof![8 * BATCH_PAGES..12 * BATCH_PAGES, 8 * BATCH_PAGES..70 * BATCH_PAGES],
        percent_full in prop_oneof![Just(100), 0..100_u64],
        writes_max in prop_oneof![Just(3), Just(60)],
        seed: u64,
    ) {
        let mut run = Run::new(ring_pages, seed);
        while run.lane.ring.head().0 < 3 * run.lane.area.ring_bytes {
            if run.lane.power.is_none() {
                run.lane.power = Some((run.rng.below(writes_max), Rng::from_seed(run.rng.next_u64())));
            }
            run.step(percent_full);
        }
        run.check();
        run.restart();
        run.remove_until(0);
        prop_assert!(run.lane.ring.range(..).count() <= 2, "only the headers remain");
    }
}

proptest! {
    #![proptest_config(crate::cases(200))]

    /// Recovery does not read chunks, so their checksums expose damage later.
    #[test]
    fn a_flipped_bit_before_the_last_batch_is_never_silent(seed: u64) {
        let mut run = Run::used(seed);
        let offset = run.append();
        let length = batch::Header::decode(&run.lane.area, &run.lane.file[offset..]).unwrap().bytes;
        run.append();
        let within = [32, 200, length][run.rng.below(3) as usize];
        run.lane.file[offset + run.rng.below(within) as usize] ^= 1 << run.rng.below(8);
        let recovery = run.lane.recover();
        for (key, value) in run.live.iter().filter(|_| recovery.damage.is_none()) {
            let location = recovery.ring.get(key).unwrap();
            prop_assert_eq!(location.checksum, checksum(value));
            prop_assert!(matches!(key, Key::Chunk(_)) || run.lane.read(location) == value);
        }
    }

    #[test]
    fn a_lost_header_before_the_last_batch_is_damage(seed: u64) {
        let mut run = Run::used(seed);
        let offset = run.append();
        let items = run.items();
        run.lane.write_batch(items).unwrap();
        run.lane.file[offset..][..PAGE_BYTES as usize].fill(0);
        prop_assert!(run.lane.recover().damage.is_some());
    }
}

#[test]
fn the_tail_pages_tell_damage_to_the_last_batch_from_a_torn_write() {
    let mut run = Run::new(8 * BATCH_PAGES, 1);
    let offset = run.append();
    let (before, intact) = (run.lane.file.clone(), run.lane.file[offset]);
    run.lane.file[offset] = !intact;
    let torn = run.lane.recover();
    assert_eq!((torn.damage, torn.ring.head()), (None, (0, 0)));
    run.lane.file = before;
    run.lane.write_tail().unwrap();
    run.lane.file[offset] = !intact;
    assert_eq!(run.lane.recover().damage.unwrap(), "batch 0 is unreadable");
}

#[test]
fn one_tail_page_is_enough_and_none_is_damage() {
    for lost in 0..2 {
        let mut run = Run::used(5);
        let offsets = run.lane.area.tail_offsets();
        run.lane.file[offsets[lost] as usize] ^= 1;
        run.restart();
        run.lane.file[offsets[1 - lost] as usize] ^= 1;
        assert_eq!(run.lane.recover().damage.unwrap(), "both tail pages are corrupt");
    }
}

#[test]
fn a_corrupt_chunk_stays_corrupt_when_it_is_copied_forward() {
    let mut run = Run::new(8 * BATCH_PAGES, 2);
    let key = Key::Chunk(blob(999).chunk(0, 0));
    run.lane.write_batch(vec![Item::new(key, Bytes::from_static(b"chunk"))]).unwrap();
    let first = run.lane.ring.get(&key).unwrap();
    run.lane.file[run.lane.area.file_offset(first.position) as usize] ^= 1;
    while run.lane.ring.get(&key) == Some(first) {
        run.lane.write_batch(vec![Item::new(Key::Layout, Bytes::new())]).unwrap();
        run.lane.make_room().unwrap();
    }
    let recovery = run.lane.recover();
    let copy = recovery.ring.get(&key).unwrap();
    assert_eq!((recovery.damage, copy.checksum), (None, first.checksum));
    assert_ne!(checksum(&run.lane.read(copy)), copy.checksum);
}

#[test]
fn batches_of_an_earlier_store_in_the_same_file_are_ignored() {
    let mut lane = Run::used(7).lane;
    let superblock = Superblock { store: StoreId(99), ..Superblock::decode(&lane.file).unwrap() };
    for (offset, page) in superblock.initial_pages() {
        lane.file[offset as usize..][..page.len()].copy_from_slice(&page);
    }
    let recovery = fuzz_store::recover(superblock.lane(0), &lane.file);
    assert_eq!((recovery.damage, recovery.ring.range(..).count()), (None, 0));
}

#[test]
fn a_read_error_is_damage() {
    let read = async |_| Err(io::Error::other("bad sector"));
    let recovery = fuzz_store::ready(Recovery::run(Lane::format(8 * BATCH_PAGES).area, read));
    assert_eq!(recovery.damage.unwrap(), "bad sector");
}

#[test]
fn lanes_lie_within_the_store_and_do_not_overlap() {
    for bytes in [BYTES_MIN, BYTES_MIN + 4097, (1 << 30) - 1, 30 << 40] {
        for shards in [0, 1, 3, 64, u16::MAX] {
            let superblock = Superblock::new(StoreId(u64::MAX), [3; 16], bytes, shards);
            let (offset, page) = superblock.initial_pages().pop().unwrap();
            assert_eq!((offset, Superblock::decode(&page)), (0, Ok(superblock)));
            let mut end = PAGE_BYTES;
            for lane in (0..superblock.lanes).map(|lane| superblock.lane(lane)) {
                assert_eq!(lane.offset, end);
                end = lane.file_offset(lane.ring_bytes - 1) + 1;
            }
            assert!(end <= bytes && bytes - end <= 64 * PAGE_BYTES);
        }
    }
}
