//! Seals the segments that a crash left open. Otherwise every later startup would scan each of them
//! in full, until it is reclaimed.

use std::rc::Rc;

use super::{Area, IoClass};
use crate::disk::format::{
    PAGE_BYTES, RecordHeader, ScanFault, ScannedSegment, SegmentHeader, Summary, SummaryEntry,
    pages_of,
};

impl Area {
    /// Starts to write the summary of segment `source`, if it lacks one and ends in this shard's `segment`.
    pub(super) async fn seal_found(
        self: &Rc<Self>,
        segment: u32,
        source: u32,
        scanned: &mut ScannedSegment,
    ) {
        let (Ok(life), Err(fault)) = (scanned.header, scanned.summary) else { return };
        let (pages, is_last) = self.segments.borrow().part_of(source, segment);
        // A summary would permanently hide the records that a transient read error hid from this
        // scan.
        let mut faults = scanned.faults.iter().map(|it| it.fault).chain([fault]);
        if !is_last || faults.any(|fault| fault == ScanFault::Unread) {
            return;
        }
        // In a sealed segment, a torn record would count as damage.
        while let Some(last) = scanned.entries.last() {
            match self.is_whole(source, life, last).await {
                Some(true) => break,
                Some(false) => scanned.entries.pop(),
                None => return,
            };
        }
        let summary_pages = pages_of(Summary::bytes_of(scanned.entries.len())) as u32;
        if scanned.pages_end.max(pages.start) + summary_pages <= pages.end {
            self.write_summary(segment, &Summary { life, entries: scanned.entries.clone() });
        }
    }

    /// Whether all pages of a record match their checksums; `None` if they cannot be read.
    async fn is_whole(
        &self,
        source: u32,
        life: SegmentHeader,
        entry: &SummaryEntry,
    ) -> Option<bool> {
        let read =
            self.read_pages(source, (entry.page, entry.pages()), IoClass::Fill).await.ok()?;
        let (header, data) = read.filled().split_at(entry.header_pages as usize * PAGE_BYTES);
        let header = RecordHeader::decode(header, life, entry.page);
        Some(header.is_ok_and(|header| header.pages_are_right(0, data.chunks(PAGE_BYTES))))
    }
}
