//! Packs: whole chunks, followed by an index of them. Each page is followed by its own checksum, so a small read
//! needs one small range and no checksums in memory. A checksum also covers which page of which pack it is.

use bytes::Bytes;
use nilas_base::ByteRange;
use nilas_ec::store::checksum;
use serde::{Deserialize, Serialize};

use super::{CHUNK_BYTES, Folder, ObjectId, PAGE_BYTES, corrupt, seal, unseal};
use crate::Error;

const MAGIC: &[u8; 8] = b"NILASBPK";
const PAGE: usize = PAGE_BYTES as usize;
const STORED_PAGE_BYTES: u64 = PAGE_BYTES + 4;
const CHUNK_PAGES: u64 = CHUNK_BYTES / PAGE_BYTES;
const STORED_CHUNK_BYTES: u64 = CHUNK_PAGES * STORED_PAGE_BYTES;
/// More than the longest index.
const INDEX_BYTES_MAX: u64 = 1024;

/// The end of a pack.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PackIndex {
    /// The device's incarnation.
    pub incarnation: u64,
    /// The pack.
    pub id: ObjectId,
    /// Its chunks, in order.
    pub chunks: Vec<u32>,
}

impl PackIndex {
    /// A range that starts at the index of a pack with so many chunks, and ends beyond the pack.
    pub fn range(chunks: u8) -> ByteRange {
        let start = u64::from(chunks) * STORED_CHUNK_BYTES;
        ByteRange::new(start, start + INDEX_BYTES_MAX)
    }

    /// Reads the index of a pack.
    pub fn decode(folder: &Folder, id: ObjectId, bytes: &[u8]) -> Result<PackIndex, Error> {
        let key = folder.pack_key(id);
        let index: PackIndex = unseal(MAGIC, &key, bytes)?;
        let is_expected = (index.incarnation, index.id) == (folder.incarnation, id);
        is_expected.then_some(index).ok_or_else(|| corrupt(&key))
    }
}

/// Writes a pack.
pub(crate) struct PackBuilder {
    index: PackIndex,
    bytes: Vec<u8>,
}

impl PackBuilder {
    /// With memory for so many chunks.
    pub(crate) fn new(incarnation: u64, id: ObjectId, chunks: usize) -> PackBuilder {
        let capacity = chunks * STORED_CHUNK_BYTES as usize + INDEX_BYTES_MAX as usize;
        let index = PackIndex { incarnation, id, chunks: Vec::with_capacity(chunks) };
        PackBuilder { index, bytes: Vec::with_capacity(capacity) }
    }

    /// Adds a chunk. Each bit of `lost_pages` marks a page whose content is unknown: it gets a wrong checksum.
    pub(crate) fn push(&mut self, chunk: u32, content: &[u8], lost_pages: u16) {
        assert_eq!(content.len() as u64, CHUNK_BYTES);
        for (number, page) in (0..).zip(content.chunks_exact(PAGE)) {
            let place = u64::from(chunk) * CHUNK_PAGES + number;
            let sum = page_checksum(self.index.incarnation, self.index.id, place, page);
            let sum = if lost_pages >> number & 1 == 0 { sum } else { !sum };
            self.bytes.extend_from_slice(page);
            self.bytes.extend_from_slice(&sum.to_le_bytes());
        }
        self.index.chunks.push(chunk);
    }

    /// The object's content, and its chunks.
    pub(crate) fn finish(mut self) -> (Bytes, Vec<u32>) {
        self.bytes.extend_from_slice(&seal(MAGIC, &self.index));
        (self.bytes.into(), self.index.chunks)
    }
}

fn page_checksum(incarnation: u64, pack: ObjectId, device_page: u64, page: &[u8]) -> u32 {
    let place = [incarnation, pack.0, device_page].map(u64::to_le_bytes);
    checksum(page) ^ checksum(place.as_flattened())
}

/// Bytes of a device that are consecutive in one pack.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Run {
    /// Where they start on the device.
    pub offset: u64,
    /// How many they are.
    pub length: u64,
    /// The pack.
    pub pack: ObjectId,
    /// The position in the pack of the chunk that has the first of them.
    pub slot: u8,
}

impl Run {
    /// The bytes of the pack that hold its pages.
    pub fn stored_range(&self) -> ByteRange {
        let first = u64::from(self.slot) * CHUNK_PAGES + self.offset % CHUNK_BYTES / PAGE_BYTES;
        let pages = (self.offset + self.length).div_ceil(PAGE_BYTES) - self.offset / PAGE_BYTES;
        ByteRange::new(first * STORED_PAGE_BYTES, (first + pages) * STORED_PAGE_BYTES)
    }

    /// Copies its bytes from the content of [`Run::stored_range`] to `target`, which has its length. Returns the pages
    /// that are missing or corrupt, counted from its first, and leaves their part of `target` as it was.
    pub fn unpack(&self, incarnation: u64, stored: &[u8], target: &mut [u8]) -> Vec<u64> {
        let (first, end) = (self.offset / PAGE_BYTES, self.offset + self.length);
        let (mut pages, mut damaged) =
            (stored.chunks_exact(STORED_PAGE_BYTES as usize), Vec::new());
        for place in first..end.div_ceil(PAGE_BYTES) {
            let intact = pages.next().map(|it| it.split_at(PAGE)).filter(|(page, sum)| {
                page_checksum(incarnation, self.pack, place, page).to_le_bytes() == **sum
            });
            let Some((page, _)) = intact else {
                damaged.push(place - first);
                continue;
            };
            let start = self.offset.max(place * PAGE_BYTES);
            let length = (end.min((place + 1) * PAGE_BYTES) - start) as usize;
            target[(start - self.offset) as usize..][..length]
                .copy_from_slice(&page[(start % PAGE_BYTES) as usize..][..length]);
        }
        damaged
    }
}
