//! The pages of one segment file, and their headers. The first header also gives the byte order and the page size.
//! A page belongs to the segment if its header has the right address; a recycled file has older ones.

use super::Stop;
use crate::archive::SEGMENT_HEADER_BYTES;
use crate::name::{Lsn, Segment, SegmentSize};

pub(super) const LONG_HEADER_BYTES: usize = SEGMENT_HEADER_BYTES;
const SHORT_HEADER_BYTES: usize = 24;
/// The flags of a page.
pub(super) const CONTINUES_RECORD: u16 = 1;
const HAS_LONG_HEADER: u16 = 2;
pub(super) const OVERWRITES_RECORD: u16 = 8;
const ALL_FLAGS: u16 = 15;

#[derive(Clone, Copy)]
pub(super) enum ByteOrder {
    Little,
    Big,
}

impl ByteOrder {
    /// The bytes of a field, least significant first.
    fn field<const N: usize>(self, bytes: &[u8], at: usize) -> [u8; N] {
        let mut field: [u8; N] = bytes[at..at + N].try_into().expect("the range has this length");
        if matches!(self, ByteOrder::Big) {
            field.reverse();
        }
        field
    }

    fn u16(self, bytes: &[u8], at: usize) -> u16 {
        u16::from_le_bytes(self.field(bytes, at))
    }

    pub(super) fn u32(self, bytes: &[u8], at: usize) -> u32 {
        u32::from_le_bytes(self.field(bytes, at))
    }

    pub(super) fn u64(self, bytes: &[u8], at: usize) -> u64 {
        u64::from_le_bytes(self.field(bytes, at))
    }
}

pub(super) struct Header {
    pub(super) length: usize,
    pub(super) flags: u16,
    /// What is left of a record that began on an earlier page.
    pub(super) continued_bytes: usize,
}

#[derive(Clone, Copy)]
pub(super) struct Pages<'a> {
    pub(super) content: &'a [u8],
    pub(super) order: ByteOrder,
    pub(super) page_bytes: usize,
    pub(super) segment_bytes: usize,
    start: Lsn,
    timeline: u32,
}

impl<'a> Pages<'a> {
    /// Fails if the file does not begin like a segment of this size.
    pub(super) fn new(
        segment: Segment,
        size: SegmentSize,
        content: &'a [u8],
    ) -> Result<Pages<'a>, Stop> {
        let header = content.get(..LONG_HEADER_BYTES).ok_or(Stop::Cut)?;
        let has_size = |order: &ByteOrder| u64::from(order.u32(header, 32)) == size.bytes();
        let order = [ByteOrder::Little, ByteOrder::Big].into_iter().find(has_size);
        let order = order.ok_or(Stop::Invalid)?;
        let (page_bytes, segment_bytes) = (order.u32(header, 36) as usize, size.bytes() as usize);
        if !page_bytes.is_power_of_two() || !(1 << 10..=64 << 10).contains(&page_bytes) {
            return Err(Stop::Invalid);
        }
        Ok(Pages {
            content: &content[..content.len().min(segment_bytes)],
            order,
            page_bytes,
            segment_bytes,
            start: size.start(segment),
            timeline: segment.timeline,
        })
    }

    pub(super) fn offsets(&self) -> impl Iterator<Item = usize> + use<> {
        (0..self.segment_bytes).step_by(self.page_bytes)
    }

    pub(super) fn position(&self, offset: usize) -> Lsn {
        self.start.after(offset as u64)
    }

    /// The header of the page at an offset.
    pub(super) fn header(&self, page: usize) -> Result<Header, Stop> {
        let length = if page == 0 { LONG_HEADER_BYTES } else { SHORT_HEADER_BYTES };
        let (header, order) = (self.content.get(page..page + length).ok_or(Stop::Cut)?, self.order);
        if order.u64(header, 8) != self.position(page).0 {
            return Err(Stop::Unwritten);
        }
        let flags = order.u16(header, 2);
        // The magic number changes with each version of Postgres.
        let is_valid = header[..2] == self.content[..2]
            && flags & !ALL_FLAGS == 0
            && (flags & HAS_LONG_HEADER != 0) == (page == 0)
            && (1..=self.timeline).contains(&order.u32(header, 4));
        if !is_valid {
            return Err(Stop::Invalid);
        }
        Ok(Header { length, flags, continued_bytes: order.u32(header, 16) as usize })
    }

    pub(super) fn has_valid_page_after(&self, page: usize) -> bool {
        self.offsets().any(|later| later > page && self.header(later).is_ok())
    }
}
