//! Finds the records of one segment: from its summary if it is sealed, and otherwise by following
//! the record headers.
//!
//! The scan is a state machine without I/O. Each step requests a range, and the caller supplies the
//! bytes or a read error. Data pages are not verified here.

use super::page::{PAGE_BYTES, pages_of};
use super::record::HEADER_PAGES_MAX;
use super::{AreaPlace, RecordHeader, SegmentHeader, Summary, SummaryEntry, Unreadable};

#[cfg(test)]
mod tests;

const PIECE_BYTES: usize = 512 << 10;
/// The size of the read after a record that extends past the previous read. The next record may be
/// as long, and only its header is needed.
const HOP_BYTES: usize = 64 << 10;
/// By default, the segment's size divided by this is read from its end. That holds the whole
/// summary if records average 36 KiB. Reading more of every segment would take longer than a second
/// read for a few.
const TAIL_DIVISOR: usize = 1024;

// A header that spans two reads is read again from its start, and must then fit.
const _: () = assert!(HEADER_PAGES_MAX * PAGE_BYTES <= HOP_BYTES);

/// Why a part of a segment could not be used.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ScanFault {
    /// The read failed.
    #[error("the device read failed")]
    Unread,
    /// The bytes are invalid.
    #[error(transparent)]
    Wrong(#[from] Unreadable),
}

impl ScanFault {
    /// Whether the space is merely unused in this generation: it is blank, or holds older data.
    pub(crate) fn is_nothing(self) -> bool {
        let nothings = [Unreadable::Foreign, Unreadable::Misplaced];
        matches!(self, ScanFault::Wrong(why) if nothings.contains(&why))
    }
}

/// Pages of a segment that may have held a record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PageFault {
    /// Counted from the start of the segment.
    pub page: u32,
    pub pages: u32,
    pub fault: ScanFault,
}

/// What a segment holds, as far as can be seen without reading its data.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ScannedSegment {
    /// Without a valid header, nothing in the segment is used.
    pub header: Result<SegmentHeader, ScanFault>,
    /// An error means that the segment was scanned in full. See
    /// [`ScannedSegment::summary_is_broken`].
    pub summary: Result<(), ScanFault>,
    /// Its records, in order.
    pub entries: Vec<SummaryEntry>,
    /// Damaged headers and unreadable pages. Only a full scan reports them.
    pub faults: Vec<PageFault>,
    /// The first page after the last record.
    pub pages_end: u32,
}

impl ScannedSegment {
    fn without_header(fault: ScanFault) -> ScannedSegment {
        let (header, summary) = (Err(fault), Err(fault));
        ScannedSegment { header, summary, entries: Vec::new(), faults: Vec::new(), pages_end: 1 }
    }

    /// Whether the records came from a valid summary.
    pub fn is_sealed(&self) -> bool {
        self.summary.is_ok()
    }

    /// Whether the summary is damaged, torn or unreadable. The records were then found by a full
    /// scan.
    pub fn summary_is_broken(&self) -> bool {
        self.header.is_ok() && self.summary.is_err_and(|fault| !fault.is_nothing())
    }
}

/// What the caller of a scan must do next.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ScanStep {
    /// Read this range, and pass the result to the next step.
    Read {
        /// Page-aligned, from the start of the segment.
        offset: u64,
        /// Whole pages, and at most 512 KiB.
        bytes: usize,
    },
    /// The scan is complete.
    Done(ScannedSegment),
}

/// A scan in progress. A blank segment takes one read. A sealed segment takes two, or a few more if
/// it has thousands of records.
#[derive(Debug)]
pub struct SegmentScan {
    place: AreaPlace,
    number: u32,
    stage: Stage,
    /// The size of the first read from the segment's end.
    tail_bytes: usize,
    /// The first page and the page count of the pending read.
    requested: (u32, u32),
    found: ScannedSegment,
}

/// What the pending read is for.
#[derive(Debug)]
enum Stage {
    New,
    Header,
    Tail,
    /// A summary that is longer than the tail. `read` holds the part read so far.
    Summary {
        read: Vec<u8>,
        bytes: usize,
    },
    /// Record headers, from this page on.
    Records {
        page: u32,
    },
    Done,
}

impl SegmentScan {
    /// Starts a scan of segment `number` of an area.
    pub fn new(place: AreaPlace, number: u32) -> SegmentScan {
        let found = ScannedSegment::without_header(ScanFault::Unread);
        let tail_bytes = place.segment_bytes as usize / TAIL_DIVISOR;
        SegmentScan { place, number, stage: Stage::New, tail_bytes, requested: (0, 0), found }
    }

    /// Sizes the first read from the segment's end for a summary of `summary_bytes`, as seen in
    /// another segment of the area.
    #[must_use]
    pub(crate) fn expecting(self, summary_bytes: usize) -> SegmentScan {
        let tail_bytes = self.tail_bytes.max(summary_bytes.min(PIECE_BYTES));
        SegmentScan { tail_bytes, ..self }
    }

    /// Takes the result of the previous step's read, or `None` for the first step. A short read
    /// counts as an error.
    ///
    /// # Panics
    /// If the scan is already complete.
    pub fn step(&mut self, read: Option<Result<&[u8], ()>>) -> ScanStep {
        let bytes = match read {
            Some(Ok(bytes)) if bytes.len() == self.requested.1 as usize * PAGE_BYTES => Ok(bytes),
            _ => Err(ScanFault::Unread),
        };
        self.stage = match std::mem::replace(&mut self.stage, Stage::Done) {
            Stage::New => self.request(0, PAGE_BYTES, Stage::Header),
            Stage::Header => self.take_header(bytes),
            Stage::Tail => self.take_tail(bytes),
            Stage::Summary { read, bytes: length } => self.take_summary(bytes, read, length),
            Stage::Records { page } => self.take_records(bytes, page),
            Stage::Done => panic!("a scan that is done"),
        };
        if let Stage::Done = self.stage {
            let rest = ScannedSegment::without_header(ScanFault::Unread);
            return ScanStep::Done(std::mem::replace(&mut self.found, rest));
        }
        let (page, pages) = self.requested;
        ScanStep::Read {
            offset: u64::from(page) * PAGE_BYTES as u64,
            bytes: pages as usize * PAGE_BYTES,
        }
    }

    fn segment_pages(&self) -> u32 {
        self.place.segment_bytes / PAGE_BYTES as u32
    }

    /// Requests `bytes` bytes from `page` on, up to the end of the segment.
    fn request(&mut self, page: u32, bytes: usize, stage: Stage) -> Stage {
        let pages = pages_of(bytes) as u32;
        self.requested = (page, pages.min(self.segment_pages() - page));
        stage
    }

    fn take_header(&mut self, page: Result<&[u8], ScanFault>) -> Stage {
        let AreaPlace { device, number: area, .. } = self.place;
        let decode = |page| Ok(SegmentHeader::decode(page, device, area, self.number)?);
        match page.and_then(decode) {
            Err(fault) => {
                self.found = ScannedSegment::without_header(fault);
                Stage::Done
            }
            Ok(header) => {
                self.found.header = Ok(header);
                let tail = pages_of(self.tail_bytes) as u32;
                let page = self.segment_pages().saturating_sub(tail);
                self.request(page, self.tail_bytes, Stage::Tail)
            }
        }
    }

    fn take_tail(&mut self, tail: Result<&[u8], ScanFault>) -> Stage {
        match tail.and_then(|tail| Ok((tail, self.summary_bytes(tail)?))) {
            Err(fault) => self.without_summary(fault),
            Ok((tail, bytes)) if bytes <= tail.len() => self.end_with_summary(tail),
            Ok((_, bytes)) => self.request_summary(Vec::with_capacity(bytes), bytes),
        }
    }

    /// The length of the summary that ends with `tail`, unless it is from an earlier generation.
    fn summary_bytes(&self, tail: &[u8]) -> Result<usize, Unreadable> {
        let bytes = Summary::bytes_told_by(tail, self.place.segment_bytes);
        let present = self.found.header.ok().map(|header| header.generation);
        match bytes {
            // An earlier generation may have been a larger segment, with more records than this one
            // can hold.
            Ok(_) | Err(Unreadable::Impossible) if Summary::life_told_by(tail) < present => {
                Err(Unreadable::Misplaced)
            }
            bytes => bytes,
        }
    }

    fn request_summary(&mut self, read: Vec<u8>, bytes: usize) -> Stage {
        let missing = bytes - read.len();
        let page = self.segment_pages() - pages_of(missing) as u32;
        self.request(page, missing.min(PIECE_BYTES), Stage::Summary { read, bytes })
    }

    fn take_summary(
        &mut self,
        piece: Result<&[u8], ScanFault>,
        mut read: Vec<u8>,
        bytes: usize,
    ) -> Stage {
        match piece {
            Err(fault) => return self.without_summary(fault),
            Ok(piece) => read.extend_from_slice(piece),
        }
        if read.len() < bytes {
            return self.request_summary(read, bytes);
        }
        self.end_with_summary(&read)
    }

    fn end_with_summary(&mut self, tail: &[u8]) -> Stage {
        let header = self.found.header;
        let summary =
            header.and_then(|header| Ok(Summary::decode(tail, self.place.segment_bytes, header)?));
        match summary {
            Err(fault) => self.without_summary(fault),
            Ok(summary) => {
                self.found.summary = Ok(());
                self.found.pages_end = summary.entries.last().map_or(1, SummaryEntry::pages_end);
                self.found.entries = summary.entries;
                Stage::Done
            }
        }
    }

    fn without_summary(&mut self, fault: ScanFault) -> Stage {
        self.found.summary = Err(fault);
        self.request(1, PIECE_BYTES, Stage::Records { page: 1 })
    }

    /// Processes the pages that were read from `first` on.
    fn take_records(&mut self, piece: Result<&[u8], ScanFault>, first: u32) -> Stage {
        let end = first + self.requested.1;
        let next = match piece {
            Ok(piece) => self.records_of(piece, first),
            Err(fault) => {
                self.found.faults.push(PageFault { page: first, pages: end - first, fault });
                end
            }
        };
        if next >= self.segment_pages() {
            return Stage::Done;
        }
        let bytes = if next > end { HOP_BYTES } else { PIECE_BYTES };
        self.request(next, bytes, Stage::Records { page: next })
    }

    /// Finds the records that begin in a piece. Returns the page at which to continue.
    fn records_of(&mut self, piece: &[u8], first: u32) -> u32 {
        let end = first + pages_of(piece.len()) as u32;
        let mut page = first;
        while page < end {
            let rest = &piece[(page - first) as usize * PAGE_BYTES..];
            let declared_bytes = RecordHeader::pages_told_by(rest).map(|pages| pages * PAGE_BYTES);
            if end < self.segment_pages()
                && declared_bytes.is_ok_and(|declared| declared > rest.len())
            {
                return page;
            }
            page = match self.record_at(page, rest) {
                Ok(entry) => {
                    self.found.entries.push(entry);
                    self.found.pages_end = entry.pages_end();
                    entry.pages_end()
                }
                Err(fault) => {
                    if !fault.is_nothing() {
                        self.found.faults.push(PageFault { page, pages: 1, fault });
                    }
                    page + 1
                }
            };
        }
        page
    }

    fn record_at(&self, page: u32, bytes: &[u8]) -> Result<SummaryEntry, ScanFault> {
        let header = RecordHeader::decode(bytes, self.found.header?, page)?;
        let RecordHeader { block, first_byte, data_bytes, .. } = header;
        let header_pages = header.pages() as u32;
        let entry = SummaryEntry { block, page, first_byte, data_bytes, header_pages };
        let fits = entry.pages_end() <= self.segment_pages();
        if fits { Ok(entry) } else { Err(Unreadable::Impossible.into()) }
    }
}
