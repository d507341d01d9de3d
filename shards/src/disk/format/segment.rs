//! Segments are the equal parts of an area, which are filled sequentially and reused as a whole.
//!
//! The first page identifies the segment and its generation, and records follow it. A sealed
//! segment ends with a summary of its records, so that recovery need not read all of it. Without a
//! summary, the segment is scanned for records of its generation.

use super::field::{FieldReader, FieldWriter};
use super::page::{PAGE_BYTES, is_sealed, is_sealed_bound, pages_of, seal, seal_bound};
use super::{DeviceId, FORMAT_VERSION, Generation, NUMBER_MAX, Unreadable};
use crate::store::BlockId;

const MAGIC: [u8; 4] = *b"NSEG";
pub(super) const CHECKSUM_PLACE: usize = 8;
const SUMMARY_MAGIC: [u8; 4] = *b"NSUM";
const ENTRY_BYTES: usize = 36;
const FOOT_BYTES: usize = 32;
/// Length of the seed of the checksums in a segment.
pub(super) const SEED_BYTES: usize = 30;
/// Offset of the checksum in the summary's footer.
const FOOT_CHECKSUM_PLACE: usize = 8;
/// Offset of the generation in the summary's footer.
const FOOT_GENERATION_PLACE: usize = 16;

/// Identifies a segment and its generation. One such use of a segment is called a `life` in the
/// code. Every checksum in the segment covers these fields. A client, whose data may remain from an
/// earlier generation, can guess all of them except the device ID.
///
/// | bytes | field |
/// |---|---|
/// | 4 | magic |
/// | 2 | version of the format |
/// | 2 | number of the area in the superblock's table |
/// | 4 | checksum of the page |
/// | 4 | number of the segment in its area |
/// | 8 | generation |
/// | 16 | the device's id |
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SegmentHeader {
    pub device: DeviceId,
    /// The area's number in the superblock's table.
    pub area: u16,
    /// The segment's number in its area.
    pub number: u32,
    pub generation: Generation,
}

/// A summary's entry for one record. It is enough to find the record, but not to verify it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SummaryEntry {
    pub block: BlockId,
    /// Where the record begins, in pages from the segment's beginning.
    pub page: u32,
    /// Offset in the block.
    pub first_byte: u32,
    pub data_bytes: u32,
    pub header_pages: u32,
}

/// The list of records at the end of a sealed segment.
///
/// It consists of 36 bytes per entry, and a 32-byte footer with their number. The footer comes
/// last, because a reader knows only where the segment ends.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Summary {
    pub life: SegmentHeader,
    /// Its records, in order.
    pub entries: Vec<SummaryEntry>,
}

impl SegmentHeader {
    /// Encodes the segment's first page.
    pub fn encode(&self) -> Vec<u8> {
        let mut page = vec![0; PAGE_BYTES];
        let mut fields = FieldWriter::new(&mut page);
        fields.bytes(&MAGIC).u16(FORMAT_VERSION).u16(self.area).u32(0);
        fields.u32(self.number).u64(self.generation.0).bytes(&self.device.0);
        seal(&mut page, CHECKSUM_PLACE);
        page
    }

    /// The seed of the checksums in this segment.
    pub(super) fn seed(&self) -> [u8; SEED_BYTES] {
        let mut seed = [0; SEED_BYTES];
        let mut fields = FieldWriter::new(&mut seed);
        fields.bytes(&self.device.0).u16(self.area).u32(self.number).u64(self.generation.0);
        seed
    }

    /// Decodes the first page of segment `number` of `area` on `device`.
    ///
    /// # Errors
    /// If the page is not a valid header of that segment.
    pub fn decode(
        page: &[u8],
        device: DeviceId,
        area: u16,
        number: u32,
    ) -> Result<SegmentHeader, Unreadable> {
        let header = SegmentHeader::told_by(page)?;
        let is_there = (header.device, header.area, header.number) == (device, area, number);
        if is_there { Ok(header) } else { Err(Unreadable::Misplaced) }
    }

    /// Decodes a segment header without checking its position, for diagnosing misplaced data.
    ///
    /// # Errors
    /// If the page is not a valid segment header.
    pub fn told_by(page: &[u8]) -> Result<SegmentHeader, Unreadable> {
        if page.len() < PAGE_BYTES || page[..MAGIC.len()] != MAGIC {
            return Err(Unreadable::Foreign);
        }
        let page = &page[..PAGE_BYTES];
        let mut fields = FieldReader::new(&page[MAGIC.len()..]);
        let (version, area, _checksum) = (fields.u16(), fields.u16(), fields.u32());
        if version != FORMAT_VERSION {
            return Err(Unreadable::Version(version));
        }
        if !is_sealed(page, CHECKSUM_PLACE) {
            return Err(Unreadable::Checksum);
        }
        let (number, generation) = (fields.u32(), Generation(fields.u64()));
        if generation.0 > NUMBER_MAX {
            return Err(Unreadable::Impossible);
        }
        Ok(SegmentHeader { device: DeviceId(fields.array()), area, number, generation })
    }
}

impl SummaryEntry {
    /// Pages of the whole record.
    pub fn pages(&self) -> u32 {
        self.header_pages + pages_of(self.data_bytes as usize) as u32
    }

    /// The first page after the record.
    pub fn pages_end(&self) -> u32 {
        self.page + self.pages()
    }
}

impl Summary {
    /// The size of a summary of `records` records, rounded up to whole pages.
    pub const fn bytes_of(records: usize) -> usize {
        pages_of(records * ENTRY_BYTES + FOOT_BYTES) * PAGE_BYTES
    }

    /// Encodes the segment's last pages.
    pub fn encode(&self) -> Vec<u8> {
        let mut bytes = vec![0; Summary::bytes_of(self.entries.len())];
        let foot_at = bytes.len() - FOOT_BYTES;
        let mut fields = FieldWriter::new(&mut bytes);
        for entry in &self.entries {
            fields.bytes(&entry.block.version).u32(entry.block.index).u32(entry.page);
            fields.u32(entry.first_byte).u32(entry.data_bytes).u32(entry.header_pages);
        }
        let mut fields = FieldWriter::new(&mut bytes[foot_at..]);
        fields.bytes(&SUMMARY_MAGIC).u16(FORMAT_VERSION).u16(0).u32(0);
        fields.u32(self.entries.len() as u32).u64(self.life.generation.0);
        seal_bound(&self.life.seed(), &mut bytes, foot_at + FOOT_CHECKSUM_PLACE);
        bytes
    }

    /// The summary size that a segment's last page declares. It is unverified until the summary is
    /// decoded.
    ///
    /// # Errors
    /// If the page does not end a summary.
    pub(crate) fn bytes_told_by(last_page: &[u8], segment_bytes: u32) -> Result<usize, Unreadable> {
        let foot = last_page.last_chunk::<FOOT_BYTES>().ok_or(Unreadable::Foreign)?;
        if foot[..SUMMARY_MAGIC.len()] != SUMMARY_MAGIC {
            return Err(Unreadable::Foreign);
        }
        let mut fields = FieldReader::new(&foot[SUMMARY_MAGIC.len()..]);
        let (version, _zeros, _checksum) = (fields.u16(), fields.u16(), fields.u32());
        if version != FORMAT_VERSION {
            return Err(Unreadable::Version(version));
        }
        let records = fields.u32() as usize;
        // Each record has a page of header and one of data at least.
        let records_max = segment_bytes as usize / (2 * PAGE_BYTES);
        if records > records_max {
            Err(Unreadable::Impossible)
        } else {
            Ok(Summary::bytes_of(records))
        }
    }

    /// The unverified generation in a summary's last page. It identifies an earlier generation's
    /// summary even if newer records have overwritten the rest of it.
    pub(crate) fn life_told_by(last_page: &[u8]) -> Option<Generation> {
        let foot = last_page.last_chunk::<FOOT_BYTES>()?;
        let is_summary = foot[..SUMMARY_MAGIC.len()] == SUMMARY_MAGIC;
        is_summary.then(|| Generation(FieldReader::new(&foot[FOOT_GENERATION_PLACE..]).u64()))
    }

    /// Decodes the summary of the segment `life`. `bytes` are the end of the segment, and at least
    /// as long as [`Summary::bytes_told_by`] returns.
    ///
    /// # Errors
    /// If there is no intact summary of that generation.
    pub fn decode(
        bytes: &[u8],
        segment_bytes: u32,
        life: SegmentHeader,
    ) -> Result<Summary, Unreadable> {
        let length = Summary::bytes_told_by(bytes, segment_bytes)?;
        let start = bytes.len().checked_sub(length).ok_or(Unreadable::Checksum)?;
        let bytes = &bytes[start..];
        let foot_at = length - FOOT_BYTES;
        let mut foot = FieldReader::new(&bytes[foot_at + FOOT_CHECKSUM_PLACE + 4..]);
        let (records, generation) = (foot.u32(), Generation(foot.u64()));
        let seed = SegmentHeader { generation, ..life }.seed();
        let is_sealed = is_sealed_bound(&seed, bytes, foot_at + FOOT_CHECKSUM_PLACE);
        if !is_sealed && !is_checksum_ignored() {
            return Err(Unreadable::Checksum);
        }
        if generation != life.generation {
            return Err(Unreadable::Misplaced);
        }
        let mut fields = FieldReader::new(bytes);
        let entries: Vec<SummaryEntry> = (0..records).map(|_| decode_entry(&mut fields)).collect();
        let summary = Summary { life, entries };
        let is_possible = summary.is_possible((segment_bytes as usize - length) / PAGE_BYTES);
        if is_possible { Ok(summary) } else { Err(Unreadable::Impossible) }
    }

    /// Whether the records are in order, disjoint, and between the first page and `pages_end`.
    fn is_possible(&self, pages_end: usize) -> bool {
        let mut free_from = 1_u64;
        for entry in &self.entries {
            let pages = u64::from(entry.header_pages) + pages_of(entry.data_bytes as usize) as u64;
            let (page, end) = (u64::from(entry.page), u64::from(entry.page) + pages);
            let has_bytes = entry.header_pages > 0 && entry.data_bytes > 0;
            let begins_well = (entry.first_byte as usize).is_multiple_of(PAGE_BYTES);
            if page < free_from || end > pages_end as u64 || !has_bytes || !begins_well {
                return false;
            }
            free_from = end;
        }
        true
    }
}

fn decode_entry(fields: &mut FieldReader<'_>) -> SummaryEntry {
    let block = BlockId { version: fields.array(), index: fields.u32() };
    let (page, first_byte) = (fields.u32(), fields.u32());
    let (data_bytes, header_pages) = (fields.u32(), fields.u32());
    SummaryEntry { block, page, first_byte, data_bytes, header_pages }
}

/// Fault injection: a summary's checksum is ignored.
fn is_checksum_ignored() -> bool {
    crate::mutation::DiskMutation::SummaryUnchecked.is_planted()
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const DEVICE: DeviceId = DeviceId([5; 16]);
    const GENERATION: Generation = Generation(31);
    const SEGMENT_BYTES: u32 = 1 << 20;

    fn header() -> SegmentHeader {
        SegmentHeader { device: DEVICE, area: 2, number: 6, generation: GENERATION }
    }

    fn summary(records: u32) -> Summary {
        let entry = |number: u32| SummaryEntry {
            block: BlockId { version: [number as u8; 16], index: number },
            page: 1 + 2 * number,
            first_byte: 4096 * number,
            data_bytes: 1 + number,
            header_pages: 1,
        };
        Summary { life: header(), entries: (0..records).map(entry).collect() }
    }

    #[test]
    fn a_first_page_is_valid_only_for_its_segment() {
        let page = header().encode();
        assert_eq!(SegmentHeader::decode(&page, DEVICE, 2, 6), Ok(header()));
        let elsewhere = Err(Unreadable::Misplaced);
        assert_eq!(SegmentHeader::decode(&page, DEVICE, 2, 7), elsewhere);
        assert_eq!(SegmentHeader::decode(&page, DEVICE, 1, 6), elsewhere);
        assert_eq!(SegmentHeader::decode(&page, DeviceId([6; 16]), 2, 6), elsewhere);
        assert_eq!(SegmentHeader::told_by(&page), Ok(header()));
        assert_eq!(SegmentHeader::decode(&[0; 4096], DEVICE, 2, 6), Err(Unreadable::Foreign));
    }

    #[test]
    fn a_summary_is_read_back_from_the_segments_end() {
        for records in [0, 1, 100, 113, 114, 120] {
            let summary = summary(records);
            let mut segment = vec![0xee; SEGMENT_BYTES as usize];
            let bytes = summary.encode();
            let start = segment.len() - bytes.len();
            segment[start..].copy_from_slice(&bytes);
            let last_page = &segment[segment.len() - PAGE_BYTES..];
            let told = Summary::bytes_told_by(last_page, SEGMENT_BYTES);
            assert_eq!(told, Ok(bytes.len()), "{records}");
            assert_eq!(Summary::life_told_by(last_page), Some(GENERATION), "{records}");
            for read in [&segment[..], &bytes] {
                let read = Summary::decode(read, SEGMENT_BYTES, header());
                assert_eq!(read.as_ref(), Ok(&summary), "{records}");
            }
        }
    }

    #[test]
    fn a_summary_of_another_generation_is_misplaced() {
        let next = SegmentHeader { generation: Generation(32), ..header() };
        let read = Summary::decode(&summary(3).encode(), SEGMENT_BYTES, next);
        assert_eq!(read, Err(Unreadable::Misplaced));
    }

    #[test]
    fn a_summary_of_another_device_or_segment_is_rejected() {
        let bytes = summary(3).encode();
        for elsewhere in [
            SegmentHeader { device: DeviceId([6; 16]), ..header() },
            SegmentHeader { area: 1, ..header() },
            SegmentHeader { number: 7, ..header() },
        ] {
            let read = Summary::decode(&bytes, SEGMENT_BYTES, elsewhere);
            assert_eq!(read, Err(Unreadable::Checksum));
        }
    }

    #[test]
    fn a_summary_of_which_pages_are_missing_is_torn() {
        let bytes = summary(120).encode();
        let read = Summary::decode(&bytes[PAGE_BYTES..], SEGMENT_BYTES, header());
        assert_eq!(read, Err(Unreadable::Checksum));
    }

    #[test]
    fn records_that_overlap_or_leave_the_segment_are_impossible() {
        let impossible = |spoil: fn(&mut SummaryEntry)| {
            let mut summary = summary(5);
            spoil(&mut summary.entries[2]);
            let read = Summary::decode(&summary.encode(), SEGMENT_BYTES, header());
            assert_eq!(read, Err(Unreadable::Impossible));
        };
        impossible(|entry| entry.page = 0);
        impossible(|entry| entry.page -= 1);
        impossible(|entry| entry.data_bytes = 4097);
        impossible(|entry| entry.data_bytes = 0);
        impossible(|entry| entry.data_bytes = u32::MAX);
        impossible(|entry| entry.header_pages = 0);
        impossible(|entry| entry.header_pages = u32::MAX);
        impossible(|entry| entry.page = u32::MAX);
        impossible(|entry| entry.first_byte = 1);
    }

    proptest! {
        #[test]
        fn every_flipped_bit_is_detected(
            records in 0_u32..130,
            at in any::<prop::sample::Index>(),
            bit in 0_u8..8,
        ) {
            let mut page = header().encode();
            page[at.index(PAGE_BYTES)] ^= 1 << bit;
            prop_assert!(SegmentHeader::decode(&page, DEVICE, 2, 6).is_err());
            let mut bytes = summary(records).encode();
            let at = at.index(bytes.len());
            bytes[at] ^= 1 << bit;
            prop_assert!(Summary::decode(&bytes, SEGMENT_BYTES, header()).is_err());
        }

        #[test]
        fn any_bytes_are_refused_without_a_panic(mut bytes: Vec<u8>, records in 0_u32..400) {
            bytes.resize(4 * PAGE_BYTES, 3);
            let foot_at = bytes.len() - FOOT_BYTES;
            let mut fields = FieldWriter::new(&mut bytes[foot_at..]);
            fields.bytes(&SUMMARY_MAGIC).u16(FORMAT_VERSION).u16(0).u32(0);
            fields.u32(records).u64(GENERATION.0);
            prop_assert!(Summary::decode(&bytes, SEGMENT_BYTES, header()).is_err());
            // As if a faulty program had written it.
            let length = Summary::bytes_of(records as usize).min(bytes.len());
            let start = bytes.len() - length;
            let place = length - FOOT_BYTES + FOOT_CHECKSUM_PLACE;
            seal_bound(&header().seed(), &mut bytes[start..], place);
            let _ = Summary::decode(&bytes, SEGMENT_BYTES, header());
        }
    }
}
