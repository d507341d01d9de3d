//! Pages, which are the unit of device I/O and of checksums.

use crc_fast::{CrcAlgorithm, Digest};

use super::SegmentHeader;
use super::field::FieldWriter;
use super::segment::SEED_BYTES;
use crate::store::BlockId;

/// No common device has a larger sector, so this size satisfies `O_DIRECT`.
pub const PAGE_BYTES: usize = 4096;

/// The number of pages needed for `bytes` bytes.
pub const fn pages_of(bytes: usize) -> usize {
    bytes.div_ceil(PAGE_BYTES)
}

/// The context that a record's page checksums cover: the block, and the segment and its generation.
/// Each checksum also covers the page's index in the record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PageSeed {
    pub block: BlockId,
    pub life: SegmentHeader,
}

impl PageSeed {
    /// The CRC-32C of the record's data page with index `page`.
    pub fn checksum(&self, page: u32, bytes: &[u8]) -> u32 {
        self.checksums().of(page, bytes)
    }

    /// Hashes the seed once, for the checksums of many pages.
    pub(super) fn checksums(&self) -> PageChecksums {
        let mut common = Digest::new(CrcAlgorithm::Crc32Iscsi);
        if !is_unbound() {
            // In one piece, since each update has a fixed cost.
            let mut seed = [0; SEED_BYTES + 20];
            let BlockId { version, index } = self.block;
            FieldWriter::new(&mut seed).bytes(&self.life.seed()).bytes(&version).u32(index);
            common.update(&seed);
        }
        PageChecksums { common }
    }
}

/// Checksums of the pages of one record.
#[derive(Clone, Copy)]
pub(super) struct PageChecksums {
    common: Digest,
}

impl PageChecksums {
    /// CRC-32C of the page with this number.
    pub(super) fn of(&self, page: u32, bytes: &[u8]) -> u32 {
        let mut digest = self.common;
        if !is_unbound() {
            digest.update(&page.to_le_bytes());
        }
        digest.update(bytes);
        digest.finalize() as u32
    }
}

/// The CRC-32C of `seed` and a structure, whose own four-byte checksum at offset `place` counts as
/// zeros.
fn structure_checksum(seed: &[u8], bytes: &[u8], place: usize) -> u32 {
    let (before, rest) = bytes.split_at(place);
    let mut digest = Digest::new(CrcAlgorithm::Crc32Iscsi);
    if !is_unbound() {
        digest.update(seed);
    }
    digest.update(before);
    digest.update(&[0; 4]);
    digest.update(&rest[4..]);
    digest.finalize() as u32
}

/// Stores a structure's checksum at offset `place`.
pub(super) fn seal(bytes: &mut [u8], place: usize) {
    seal_bound(&[], bytes, place);
}

/// Verifies the checksum at offset `place`.
pub(super) fn is_sealed(bytes: &[u8], place: usize) -> bool {
    is_sealed_bound(&[], bytes, place)
}

/// Like [`seal`], but the checksum also covers `seed`, which is not stored.
pub(super) fn seal_bound(seed: &[u8], bytes: &mut [u8], place: usize) {
    let checksum = structure_checksum(seed, bytes, place);
    bytes[place..place + 4].copy_from_slice(&checksum.to_le_bytes());
}

/// Verifies a checksum from [`seal_bound`].
pub(super) fn is_sealed_bound(seed: &[u8], bytes: &[u8], place: usize) -> bool {
    bytes[place..place + 4] == structure_checksum(seed, bytes, place).to_le_bytes()
}

/// Fault injection: checksums ignore their seed.
pub(super) fn is_unbound() -> bool {
    crate::mutation::DiskMutation::ChecksumUnbound.is_planted()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::disk::format::{DeviceId, Generation};

    const LIFE: SegmentHeader =
        SegmentHeader { device: DeviceId([0; 16]), area: 0, number: 0, generation: Generation(0) };

    #[test]
    fn a_page_checksum_covers_its_bytes_and_position() {
        let block = BlockId { version: [7; 16], index: 3 };
        let seed = PageSeed { block, life: LIFE };
        let page = [0x5a; PAGE_BYTES];
        let right = seed.checksum(1, &page);
        let mut flipped = page;
        flipped[4095] ^= 1;
        let other_block = BlockId { version: [7; 16], index: 4 };
        for wrong in [
            seed.checksum(1, &flipped),
            seed.checksum(2, &page),
            PageSeed { block: other_block, ..seed }.checksum(1, &page),
            PageSeed { life: SegmentHeader { device: DeviceId([1; 16]), ..LIFE }, ..seed }
                .checksum(1, &page),
            PageSeed { life: SegmentHeader { area: 1, ..LIFE }, ..seed }.checksum(1, &page),
            PageSeed { life: SegmentHeader { number: 1, ..LIFE }, ..seed }.checksum(1, &page),
            PageSeed { life: SegmentHeader { generation: Generation(1), ..LIFE }, ..seed }
                .checksum(1, &page),
        ] {
            assert_ne!(right, wrong);
        }
        assert_eq!(right, seed.checksum(1, &page));
    }

    #[test]
    fn a_zeroed_device_does_not_verify_as_a_page_of_zeros() {
        let seed = PageSeed { block: BlockId { version: [0; 16], index: 0 }, life: LIFE };
        assert_ne!(seed.checksum(0, &[0; PAGE_BYTES]), 0);
    }
}
