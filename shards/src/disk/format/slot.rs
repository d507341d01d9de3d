//! Finds the segment that occupies a slot of a pooled device.
//! It either begins there, or was written before the slots were halved and spans several of them.

use super::field::{FieldReader, FieldWriter};
use super::page::seal;
use super::segment::CHECKSUM_PLACE;
use super::{AreaPlace, PAGE_BYTES, SegmentHeader, Unreadable};

/// The offset, in a segment's first page, of its size (4 bytes) and the shard count (2). Both are
/// zero unless the device was pooled.
const STAMP_PLACE: usize = 40;

/// The position of an actual or possible segment of some size.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SegmentPlace {
    /// Its area, as divided into segments of that size.
    pub area: AreaPlace,
    /// The segment's number in `area`.
    pub number: u32,
}

impl SegmentPlace {
    pub fn new(area: AreaPlace, number: u32) -> SegmentPlace {
        SegmentPlace { area, number }
    }

    /// The offset on the device.
    pub fn offset(&self) -> u64 {
        self.area.offset + u64::from(self.number) * u64::from(self.area.segment_bytes)
    }

    /// This slot, and then the ever larger places that contain it, up to the size that the device was formatted with. The
    /// first one with a header occupies the slot.
    pub fn enclosing(self, formatted_bytes: u32) -> impl Iterator<Item = SegmentPlace> {
        std::iter::successors(Some(self), move |place| {
            let area = AreaPlace { segment_bytes: 2 * place.area.segment_bytes, ..place.area };
            (area.segment_bytes <= formatted_bytes)
                .then(|| SegmentPlace::new(area, place.number / 2))
        })
    }

    /// The pages of this segment that lie in one of its slots.
    pub fn pages_in(&self, slot: SegmentPlace) -> std::ops::Range<u32> {
        let first = ((slot.offset() - self.offset()) / PAGE_BYTES as u64) as u32;
        first..first + slot.area.segment_bytes / PAGE_BYTES as u32
    }

    /// Decodes the segment's first page. Also returns the shard count that it was written with, or
    /// 0 if the device was not pooled then.
    ///
    /// # Errors
    /// If no segment of this size begins here.
    pub fn decode_header(
        &self,
        page: &[u8],
        formatted_bytes: u32,
    ) -> Result<(SegmentHeader, u16), Unreadable> {
        let header = SegmentHeader::decode(page, self.area.device, self.area.number, self.number)?;
        let mut fields = FieldReader::new(&page[STAMP_PLACE..]);
        let bytes = Some(fields.u32()).filter(|bytes| *bytes > 0).unwrap_or(formatted_bytes);
        if bytes != self.area.segment_bytes {
            return Err(Unreadable::Misplaced);
        }
        Ok((header, fields.u16()))
    }
}

impl SegmentHeader {
    /// The first page of a segment on a pooled device.
    pub(crate) fn encode_pooled(&self, segment_bytes: u32, shards: u16) -> Vec<u8> {
        let mut page = self.encode();
        FieldWriter::new(&mut page[STAMP_PLACE..]).u32(segment_bytes).u16(shards);
        seal(&mut page, CHECKSUM_PLACE);
        page
    }
}
