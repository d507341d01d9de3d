//! Performs the reads for a [`SegmentScan`]. An unsealed segment is scanned in full with
//! read-ahead. Only one scan per area reads ahead at a time, which bounds the memory.

use std::io;
use std::rc::Rc;

use super::join::join_all;
use super::{Area, IoClass};
use crate::disk::format::{
    AreaPlace, PAGE_BYTES, ScanFault, ScanStep, ScannedSegment, SegmentHeader, SegmentScan,
    Summary, pages_of,
};
use crate::io::buffer::Buffer;

/// The largest read of a scan. A read of this size means that the scan is reading the whole
/// segment.
const PIECE_PAGES: u32 = 128;
/// Concurrent reads during a full scan. This many hide the latency between reads.
const PIECES_AHEAD: u32 = 4;

/// Pages of a segment that were read together.
struct Window {
    first: u32,
    bytes: Vec<u8>,
}

impl Window {
    /// The requested pages, if the window has all of them.
    fn pages(&self, first: u32, pages: u32) -> Option<&[u8]> {
        let start = first.checked_sub(self.first)? as usize * PAGE_BYTES;
        self.bytes.get(start..start + pages as usize * PAGE_BYTES)
    }
}

/// The exclusive permission to read ahead in an area.
struct ReadThrough<'a>(&'a Area);

impl<'a> ReadThrough<'a> {
    fn take(area: &'a Area) -> Option<ReadThrough<'a>> {
        (!area.is_reading_through.replace(true)).then(|| ReadThrough(area))
    }
}

impl Drop for ReadThrough<'_> {
    fn drop(&mut self) {
        self.0.is_reading_through.set(false);
    }
}

impl Area {
    /// Finds the records of a segment.
    pub(super) async fn scan(self: &Rc<Self>, segment: u32, class: IoClass) -> ScannedSegment {
        self.scan_with(segment, class, Window { first: 0, bytes: Vec::new() }).await
    }

    /// Reads the first page of a segment. Returns the number under which the segment is read, and its header.
    pub(super) async fn read_segment_header(
        &self,
        segment: u32,
    ) -> Result<(u32, SegmentHeader), ScanFault> {
        if let Some(share) = &self.share {
            return self.identify(share, segment).await;
        }
        let AreaPlace { device, number: area, .. } = self.place;
        let page = self.read_pages(segment, (0, 1), IoClass::Fill).await;
        let page = page.map_err(|_| ScanFault::Unread)?;
        Ok((segment, SegmentHeader::decode(page.filled(), device, area, segment)?))
    }

    /// Finds the records of a segment without reading its first page again.
    pub(super) async fn scan_after_header(
        self: &Rc<Self>,
        segment: u32,
        header: SegmentHeader,
    ) -> ScannedSegment {
        self.scan_with(segment, IoClass::Fill, Window { first: 0, bytes: header.encode() }).await
    }

    async fn scan_with(
        self: &Rc<Self>,
        segment: u32,
        class: IoClass,
        mut window: Window,
    ) -> ScannedSegment {
        let _pin = self.pin(segment);
        let place = self.segments.borrow().place(segment);
        let mut scan =
            SegmentScan::new(place.area, place.number).expecting(self.summary_bytes.get());
        let mut step = scan.step(None);
        let mut permit = None;
        loop {
            let (offset, bytes) = match step {
                ScanStep::Done(found) => {
                    self.note_summary(&found);
                    return found;
                }
                ScanStep::Read { offset, bytes } => (offset, bytes),
            };
            let first = (offset / PAGE_BYTES as u64) as u32;
            let pages = pages_of(bytes) as u32;
            if pages == PIECE_PAGES && permit.is_none() {
                permit = ReadThrough::take(self);
            }
            if permit.is_some() && pages == PIECE_PAGES && window.pages(first, pages).is_none() {
                window = self.read_window(segment, first, class).await;
            }
            if let Some(bytes) = window.pages(first, pages) {
                step = scan.step(Some(Ok(bytes)));
                continue;
            }
            let read: io::Result<_> = self.read_pages(segment, (first, pages), class).await;
            step = scan.step(Some(match &read {
                Ok(buffer) => Ok(buffer.filled()),
                Err(_) => Err(()),
            }));
        }
    }

    /// Reads ahead from page `first`. The window ends at the first failed read.
    async fn read_window(&self, segment: u32, first: u32, class: IoClass) -> Window {
        let end = self.segments.borrow().place(segment).area.segment_bytes / PAGE_BYTES as u32;
        let end = end.min(first + PIECES_AHEAD * PIECE_PAGES);
        let pieces = (first..end).step_by(PIECE_PAGES as usize);
        let reads =
            pieces.map(|at| self.read_pages(segment, (at, PIECE_PAGES.min(end - at)), class));
        let read: Vec<io::Result<Buffer>> = join_all(reads).await;
        let whole: Vec<&[u8]> =
            read.iter().map_while(|it| it.as_ref().ok()).map(Buffer::filled).collect();
        Window { first, bytes: whole.concat() }
    }

    fn note_summary(&self, found: &ScannedSegment) {
        if found.is_sealed() {
            let bytes = Summary::bytes_of(found.entries.len());
            self.summary_bytes.set(self.summary_bytes.get().max(bytes));
        }
    }
}
