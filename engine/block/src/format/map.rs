//! The sparse map from a device's chunks to their places in packs, and the parts in which it is saved.
//! An allocated chunk is one entry of two `u32` in a B-tree, which takes about 20 bytes however the chunks are spread.

use std::collections::BTreeMap;

use bytes::Bytes;
use nilas_base::ByteRange;
use serde::{Deserialize, Serialize};

use super::{
    CHUNK_BYTES, Change, Folder, Lineage, ObjectId, PACK_CHUNKS_MAX, Run, corrupt, missing, seal,
    unseal,
};
use crate::Error;

const MAGIC: &[u8; 8] = b"NILASBMP";
/// A place is the pack's number in `ChunkMap::packs`, followed by so many bits for the slot.
const SLOT_BITS: u32 = 7;

/// A pack that holds at least one of the map's chunks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Pack {
    /// Its ID.
    pub id: ObjectId,
    /// The chunks that it was written with.
    pub chunks: u8,
    /// Those that the map still refers to.
    pub live: u32,
}

/// One object of a saved map.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct MapPart {
    /// The device's incarnation.
    pub incarnation: u64,
    /// The part.
    pub id: ObjectId,
    /// The packs of its chunks, each with the number of chunks that it was written with.
    pub packs: Vec<(ObjectId, u8)>,
    /// Each chunk in ascending order, the position of its pack in `packs`, and its position in that pack.
    pub entries: Vec<(u32, u32, u8)>,
}

impl MapPart {
    /// The object's content.
    pub fn encode(&self) -> Bytes {
        seal(MAGIC, self)
    }

    /// Reads a part.
    pub fn decode(folder: &Folder, id: ObjectId, bytes: &[u8]) -> Result<MapPart, Error> {
        let key = folder.map_key(id);
        let part: MapPart = unseal(MAGIC, &key, bytes)?;
        let has_slot = |pack: u32, slot: u8| {
            part.packs.get(pack as usize).is_some_and(|(_, chunks)| slot < *chunks)
        };
        let is_valid = (part.incarnation, part.id) == (folder.incarnation, id)
            && part.packs.iter().all(|(_, chunks)| usize::from(*chunks) <= PACK_CHUNKS_MAX)
            && part.entries.iter().all(|(_, pack, slot)| has_slot(*pack, *slot));
        is_valid.then_some(part).ok_or_else(|| corrupt(&key))
    }

    /// Gets a part and reads it. `get` is as for [`super::Image::load`].
    pub async fn load(
        folder: &Folder,
        id: ObjectId,
        get: &impl AsyncFn(String, Option<ByteRange>) -> Result<Option<Bytes>, Error>,
    ) -> Result<MapPart, Error> {
        let key = folder.map_key(id);
        MapPart::decode(folder, id, &get(key.clone(), None).await?.ok_or_else(|| missing(&key))?)
    }
}

/// See the module.
#[derive(Debug, Default)]
pub struct ChunkMap {
    places: BTreeMap<u32, u32>,
    /// Entries without live chunks are listed in `free`.
    packs: Vec<Pack>,
    free: Vec<u32>,
    numbers: BTreeMap<ObjectId, u32>,
}

impl ChunkMap {
    /// Loads a saved map and applies the changes since. `get` is as for [`super::Image::load`].
    pub async fn load(
        lineage: &Lineage,
        parts: &[ObjectId],
        changes: &[Change],
        get: &impl AsyncFn(String, Option<ByteRange>) -> Result<Option<Bytes>, Error>,
    ) -> Result<ChunkMap, Error> {
        let mut map = ChunkMap::default();
        for id in parts {
            let part = MapPart::load(lineage.folder(*id), *id, get).await?;
            for (chunk, pack, slot) in part.entries {
                map.insert(chunk, part.packs[pack as usize], slot);
            }
        }
        changes.iter().for_each(|change| map.apply(change));
        Ok(map)
    }

    /// Applies a change.
    pub fn apply(&mut self, change: &Change) {
        match change {
            Change::Pack(id, chunks) => {
                for (slot, chunk) in chunks.iter().enumerate() {
                    self.insert(*chunk, (*id, chunks.len() as u8), slot as u8);
                }
            }
            Change::Trim(start, end) => {
                while let Some((&chunk, &place)) = self.places.range(start..end).next() {
                    self.places.remove(&chunk);
                    self.release(place);
                }
            }
        }
    }

    fn insert(&mut self, chunk: u32, (id, chunks): (ObjectId, u8), slot: u8) {
        let number = *self.numbers.entry(id).or_insert_with(|| {
            let pack = Pack { id, chunks, live: 0 };
            let number = self.free.pop().unwrap_or_else(|| {
                self.packs.push(pack);
                self.packs.len() as u32 - 1
            });
            assert!(number < 1 << (u32::BITS - SLOT_BITS), "a device has too many packs");
            self.packs[number as usize] = pack;
            number
        });
        self.packs[number as usize].live += 1;
        if let Some(old) = self.places.insert(chunk, number << SLOT_BITS | u32::from(slot)) {
            self.release(old);
        }
    }

    fn release(&mut self, place: u32) {
        let pack = &mut self.packs[(place >> SLOT_BITS) as usize];
        pack.live -= 1;
        if pack.live == 0 {
            self.numbers.remove(&pack.id);
            self.free.push(place >> SLOT_BITS);
        }
    }

    fn resolve(&self, place: u32) -> (&Pack, u8) {
        (&self.packs[(place >> SLOT_BITS) as usize], (place % (1 << SLOT_BITS)) as u8)
    }

    /// The size of the allocated chunks.
    pub(crate) fn allocated_bytes(&self) -> u64 {
        self.places.len() as u64 * CHUNK_BYTES
    }

    /// The packs with live chunks.
    pub(crate) fn packs(&self) -> impl Iterator<Item = &Pack> {
        self.packs.iter().filter(|pack| pack.live > 0)
    }

    /// Whether a pack has live chunks.
    pub fn uses(&self, pack: ObjectId) -> bool {
        self.numbers.contains_key(&pack)
    }

    /// The pack that holds a chunk.
    pub(crate) fn pack_of(&self, chunk: u32) -> Option<ObjectId> {
        self.places.get(&chunk).map(|place| self.resolve(*place).0.id)
    }

    /// The first allocated bytes within a range of the device, as far as they are consecutive in one pack, and of at
    /// most `chunks_max` chunks.
    pub(crate) fn first_run(&self, range: ByteRange, chunks_max: u32) -> Option<Run> {
        let chunks = (range.start / CHUNK_BYTES) as u32..range.end.div_ceil(CHUNK_BYTES) as u32;
        let mut places = self.places.range(chunks);
        let (&first, &place) = places.next()?;
        let (pack, slot) = self.resolve(place);
        // The last slot of a place is never used, so adding to a place cannot reach into the next pack.
        let following = (1..chunks_max)
            .take_while(|step| places.next() == Some((&(first + step), &(place + step))));
        let end = u64::from(first) + 1 + following.count() as u64;
        let run = ByteRange::new(u64::from(first) * CHUNK_BYTES, end * CHUNK_BYTES);
        let run = run.intersection(range)?;
        Some(Run { offset: run.start, length: run.len(), pack: pack.id, slot })
    }

    /// All such runs, in ascending order.
    pub fn runs(&self, mut range: ByteRange, chunks_max: u32) -> impl Iterator<Item = Run> {
        std::iter::from_fn(move || {
            let run = self.first_run(range, chunks_max)?;
            range.start = run.offset + run.length;
            Some(run)
        })
    }

    /// A part with the first `count` allocated chunks from `start` on.
    pub fn part(&self, incarnation: u64, id: ObjectId, start: u32, count: usize) -> MapPart {
        let mut part = MapPart { incarnation, id, packs: Vec::new(), entries: Vec::new() };
        let mut positions = BTreeMap::new();
        for (chunk, place) in self.places.range(start..).take(count) {
            let (pack, slot) = self.resolve(*place);
            let position = *positions.entry(pack.id).or_insert_with(|| {
                part.packs.push((pack.id, pack.chunks));
                part.packs.len() as u32 - 1
            });
            part.entries.push((*chunk, position, slot));
        }
        part
    }
}
