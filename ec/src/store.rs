//! The format of a node's store, version 1. All numbers are little-endian, and all checksums CRC-32C.
//! The file is a superblock page followed by equal **lanes**. A lane is two tail pages and a ring of `batch`es, written
//! by one shard at a time. The number of lanes is fixed when the file is formatted, so any number of shards can run it.

pub mod batch;
mod mark;
mod recovery;
mod ring;

pub use mark::{Mark, Marks};
pub use recovery::Recovery;
pub use ring::{Location, Ring};

use std::ops::RangeInclusive;

use bytes::{Buf, BufMut};
use crc_fast::{CrcAlgorithm, Digest};
use serde::{Deserialize, Serialize};

use crate::{BlobId, ChunkId, StoreId, StreamId};

/// The unit of all reads and writes.
pub const PAGE_BYTES: u64 = 4096;
/// The version of the format.
pub const FORMAT_VERSION: u32 = 1;
/// The smallest store of a server.
pub const BYTES_MIN: u64 = 256 << 20;

const MAGIC: [u8; 8] = *b"NILASWBS";
const LANES_MAX: u64 = 64;
const LANE_BYTES_MIN: u64 = 128 << 20;
const BATCH_BYTES: u32 = 2 << 20;
/// A ring has room for at least so many of the longest batches.
const RING_BATCHES_MIN: u64 = 8;
/// The fields of the superblock and of a tail page, which their checksums follow.
const SUPERBLOCK_FIELD_BYTES: usize = 50;
const TAIL_FIELD_BYTES: usize = 24;

/// What a lane stores a value under. Of two values of a key, the later one counts.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Key {
    /// The ID and revision of the newest layout that the node has seen.
    Layout,
    /// [`crate::log::Replica::header`].
    Replica(StreamId),
    /// A [`crate::log::Entry`] by log, term and position.
    Record(StreamId, u64, u64),
    /// A chunk.
    Chunk(ChunkId),
    /// Removes the earlier chunks of a blob. It has no value, and outlasts them in the ring without being live.
    Freed(BlobId),
}

impl Key {
    /// The keys of the chunks of a range of blobs.
    pub fn chunks(first: BlobId, last: BlobId) -> RangeInclusive<Key> {
        let chunk = |blob, stripe, fragment| Key::Chunk(ChunkId { blob, stripe, fragment });
        chunk(first, 0, 0)..=chunk(last, u32::MAX, u8::MAX)
    }
}

/// The first page: magic (8 bytes), version (4), these fields in order, and their checksum (4).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Superblock {
    /// The store's identity.
    pub store: StoreId,
    /// A digest of the layout object's origin, bucket and key.
    pub cluster: [u8; 16],
    /// The size of the store.
    pub bytes: u64,
    /// Its lanes.
    pub lanes: u16,
    /// The longest batch; a multiple of the page.
    pub batch_bytes: u32,
}

/// Why a page is not a superblock that this release can use.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum SuperblockError {
    /// It lacks the magic.
    #[error("it is not a write-back store")]
    Foreign,
    /// It has this other version.
    #[error("it has format version {0}, and this release reads version {FORMAT_VERSION}")]
    Version(u32),
    /// Its checksum or its sizes are wrong.
    #[error("its superblock is damaged")]
    Damaged,
}

impl Superblock {
    /// For a new store of at least [`BYTES_MIN`], with a lane per shard as far as they fit.
    pub fn new(store: StoreId, cluster: [u8; 16], bytes: u64, shards: u16) -> Superblock {
        let lanes = (bytes / LANE_BYTES_MIN).min(shards.into()).clamp(1, LANES_MAX) as u16;
        Superblock { store, cluster, bytes, lanes, batch_bytes: BATCH_BYTES }
    }

    /// Reads the first page.
    pub fn decode(page: &[u8]) -> Result<Superblock, SuperblockError> {
        let mut rest = page.strip_prefix(&MAGIC).ok_or(SuperblockError::Foreign)?;
        let version = rest.try_get_u32_le().map_err(|_| SuperblockError::Damaged)?;
        if version != FORMAT_VERSION {
            return Err(SuperblockError::Version(version));
        }
        checked(page, SUPERBLOCK_FIELD_BYTES, &[]).ok_or(SuperblockError::Damaged)?;
        let (store, cluster) = (StoreId(rest.get_u64_le()), rest.get_u128_le().to_le_bytes());
        let (bytes, lanes, batch_bytes) = (rest.get_u64_le(), rest.get_u16_le(), rest.get_u32_le());
        let superblock = Superblock { store, cluster, bytes, lanes, batch_bytes };
        let batch_bytes = u64::from(batch_bytes);
        let is_sound = lanes > 0
            && batch_bytes > 0
            && batch_bytes.is_multiple_of(PAGE_BYTES)
            && superblock.lane(0).ring_bytes >= RING_BATCHES_MIN * batch_bytes;
        if is_sound { Ok(superblock) } else { Err(SuperblockError::Damaged) }
    }

    /// What formatting writes, by offset. The superblock is last, and must not be durable before the others.
    pub fn initial_pages(&self) -> Vec<(u64, Vec<u8>)> {
        let mut pages = Vec::new();
        for lane in (0..self.lanes).map(|lane| self.lane(lane)) {
            pages.extend(lane.tail_offsets().map(|offset| (offset, Tail::default().encode(&lane))));
        }
        let mut fields = MAGIC.to_vec();
        fields.put_u32_le(FORMAT_VERSION);
        fields.put_u64_le(self.store.0);
        fields.put_slice(&self.cluster);
        fields.put_u64_le(self.bytes);
        fields.put_u16_le(self.lanes);
        fields.put_u32_le(self.batch_bytes);
        pages.push((0, sealed_page(fields, &[])));
        pages
    }

    /// Where a lane is.
    pub fn lane(&self, lane: u16) -> LaneArea {
        let pages = (self.bytes / PAGE_BYTES).saturating_sub(1) / u64::from(self.lanes);
        LaneArea {
            offset: PAGE_BYTES * (1 + u64::from(lane) * pages),
            ring_bytes: pages.saturating_sub(2) * PAGE_BYTES,
            batch_bytes: self.batch_bytes.into(),
            salt: self.store.0.wrapping_add(lane.into()).to_le_bytes(),
        }
    }
}

/// One lane of the file. A **position** counts the bytes of its ring since formatting, over all laps.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LaneArea {
    /// Where its tail pages start.
    pub offset: u64,
    /// The length of its ring.
    pub ring_bytes: u64,
    /// The longest batch.
    pub batch_bytes: u64,
    /// Precedes the fields in the checksums of tails and batch headers, so that none of another lane is accepted.
    salt: [u8; 8],
}

impl LaneArea {
    /// The offsets of the tail pages. They are never written at the same time.
    pub fn tail_offsets(&self) -> [u64; 2] {
        [self.offset, self.offset + PAGE_BYTES]
    }

    /// The file offset of a position.
    pub fn file_offset(&self, position: u64) -> u64 {
        self.offset + 2 * PAGE_BYTES + position % self.ring_bytes
    }

    /// Where the batch after one that ends at `end` starts. The ring wraps where the longest batch would not fit, so
    /// the place does not depend on the batch, and a torn one is always overwritten.
    pub fn next_position(&self, end: u64) -> u64 {
        match end % self.ring_bytes + self.batch_bytes > self.ring_bytes {
            true => end.next_multiple_of(self.ring_bytes),
            false => end,
        }
    }
}

/// A tail page: these fields in order, and their checksum.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Tail {
    /// The position of the oldest batch that is needed.
    pub position: u64,
    /// Its sequence number.
    pub sequence: u64,
    /// All batches below this number were durable when the page was written.
    pub durable: u64,
}

impl Tail {
    /// The page.
    pub fn encode(&self, lane: &LaneArea) -> Vec<u8> {
        let fields = [self.position, self.sequence, self.durable].map(u64::to_le_bytes);
        sealed_page(fields.concat(), &lane.salt)
    }

    fn decode(page: &[u8], lane: &LaneArea) -> Option<Tail> {
        let mut fields = checked(page, TAIL_FIELD_BYTES, &lane.salt)?;
        let [position, sequence, durable] = [(); 3].map(|()| fields.get_u64_le());
        let is_sound = position.is_multiple_of(PAGE_BYTES) && position.max(sequence) < 1 << 62;
        is_sound.then_some(Tail { position, sequence, durable })
    }
}

/// The checksum of a value.
pub fn checksum(bytes: &[u8]) -> u32 {
    crc_fast::checksum(CrcAlgorithm::Crc32Iscsi, bytes) as u32
}

fn salted_checksum(salt: &[u8], fields: &[u8]) -> u32 {
    let mut digest = Digest::new(CrcAlgorithm::Crc32Iscsi);
    digest.update(salt);
    digest.update(fields);
    digest.finalize() as u32
}

fn sealed_page(mut fields: Vec<u8>, salt: &[u8]) -> Vec<u8> {
    fields.put_u32_le(salted_checksum(salt, &fields));
    fields.resize(PAGE_BYTES as usize, 0);
    fields
}

/// The first `length` bytes, if the checksum after them is right.
fn checked<'a>(bytes: &'a [u8], length: usize, salt: &[u8]) -> Option<&'a [u8]> {
    let (fields, mut rest) = bytes.split_at_checked(length)?;
    (rest.try_get_u32_le().ok()? == salted_checksum(salt, fields)).then_some(fields)
}
