//! A lane in memory, written as a shard writes it, on a disk that can lose power during any write.

use std::collections::BTreeMap;

use bytes::Bytes;
use nilas_base::Rng;
use nilas_ec::store::batch::{self, Item};
use nilas_ec::store::{Key, LaneArea, Location, PAGE_BYTES, Recovery, Ring, Superblock, Tail};
use nilas_ec::{StoreId, StreamId};

use crate::fuzz_store;

pub(crate) const BATCH_BYTES: u32 = 64 << 10;
/// The only log.
pub(crate) const STREAM: StreamId = StreamId(1);
const SECTOR_BYTES: usize = 512;

/// The power failed during a write.
#[derive(Debug)]
pub(crate) struct PowerCut;

pub(crate) struct Lane {
    pub area: LaneArea,
    pub file: Vec<u8>,
    pub ring: Ring,
    /// The writes that complete before the power fails, and what decides which sectors of the next one land.
    pub power: Option<(u64, Rng)>,
}

impl Lane {
    pub(crate) fn format(ring_pages: u64) -> Lane {
        let bytes = (3 + ring_pages) * PAGE_BYTES;
        let superblock = Superblock {
            store: StoreId(7),
            cluster: [1; 16],
            bytes,
            lanes: 1,
            batch_bytes: BATCH_BYTES,
        };
        let file = fuzz_store::formatted(&superblock);
        assert_eq!(Superblock::decode(&file), Ok(superblock));
        let area = superblock.lane(0);
        Lane { area, file, ring: Ring::new(area, Tail::default()), power: None }
    }

    pub(crate) fn recover(&self) -> Recovery {
        fuzz_store::recover(self.area, &self.file)
    }

    pub(crate) fn read(&self, location: Location) -> Bytes {
        let offset = self.area.file_offset(location.position - 1) as usize + 1;
        Bytes::copy_from_slice(&self.file[offset..][..location.length as usize])
    }

    /// What an index points to.
    pub(crate) fn contents(&self, ring: &Ring) -> BTreeMap<Key, Bytes> {
        ring.range(..).map(|(key, location)| (key, self.read(location))).collect()
    }

    /// Moves the tail and copies values forward until a new batch has room.
    pub(crate) fn make_room(&mut self) -> Result<(), PowerCut> {
        for _ in 0..self.area.ring_bytes / PAGE_BYTES {
            if self.ring.is_tail_due() {
                self.write_tail()?;
            }
            let copy = |(key, location): (Key, Location)| Item {
                key,
                bytes: self.read(location),
                checksum: location.checksum,
            };
            let items: Vec<Item> = self.ring.oldest_to_copy().into_iter().map(copy).collect();
            if items.is_empty() {
                assert!(self.ring.has_room());
                return Ok(());
            }
            self.write_batch(items)?;
        }
        panic!("copying forward gains no room");
    }

    pub(crate) fn write_tail(&mut self) -> Result<(), PowerCut> {
        let tail = self.ring.tail();
        for offset in self.area.tail_offsets() {
            self.write(offset, &tail.encode(&self.area))?;
        }
        self.ring.note_tail(tail);
        Ok(())
    }

    pub(crate) fn write_batch(&mut self, items: Vec<Item>) -> Result<(), PowerCut> {
        let (position, sequence) = self.ring.head();
        let encoded = batch::encode(&self.area, sequence, items.clone());
        let mut bytes = encoded.pieces.concat();
        bytes.resize(encoded.bytes as usize, 0);
        self.write(self.area.file_offset(position), &bytes)?;
        self.ring.push(encoded.bytes, &encoded.slots);
        if let Some(header) = items.iter().rfind(|item| item.key == Key::Replica(STREAM)) {
            self.ring.release(STREAM, &header.bytes);
        }
        Ok(())
    }

    /// In a torn write, each sector has its old content, its new content or, rarely, garbage.
    fn write(&mut self, offset: u64, bytes: &[u8]) -> Result<(), PowerCut> {
        let target = &mut self.file[offset as usize..][..bytes.len()];
        let Some((0, rng)) = &mut self.power else {
            self.power.iter_mut().for_each(|(writes, _)| *writes -= 1);
            target.copy_from_slice(bytes);
            return Ok(());
        };
        // Garbage in both tail pages, from two power cuts, would be damage.
        let is_batch = offset >= self.area.file_offset(0);
        let odds = [2, 16, 1000][rng.below(3) as usize];
        for (old, new) in target.chunks_mut(SECTOR_BYTES).zip(bytes.chunks(SECTOR_BYTES)) {
            if !rng.chance(1, odds) {
                old.copy_from_slice(new);
            } else if is_batch && rng.chance(1, 4) {
                old.fill(0x5a);
            }
        }
        self.power = None;
        Err(PowerCut)
    }
}
