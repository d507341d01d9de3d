//! Clears a device: overwrites everything with zeros but its head, what its journals have written, and the records
//! that may stay. That includes free space, which still holds evicted records. No shard may run meanwhile.
//!
//! Nothing is moved. A segment that loses a record also loses its summary, so recovery scans it and seals it again.

use std::cmp::Reverse;
use std::fs::File;
use std::io;
use std::ops::Range;
use std::os::unix::fs::FileExt;

use nilas_base::GIB;

use super::error::failed;
use super::{Content, DeviceProblem, OpenDevice, direct};
use crate::disk::format::{
    AreaKind, AreaPlace, BATCH_PAGES_MAX, Batch, HEAD_BYTES, Layout, LogShape, PAGE_BYTES,
    RecordHeader, ScanStep, ScannedSegment, SegmentPlace, SegmentScan, Summary, SummaryEntry,
};
use crate::io::buffer::Buffer;
use crate::store::BlockId;

/// How much is cleared between two notes in the superblock. It is a multiple of every segment size.
const STEP_BYTES: u64 = GIB;
/// The most that is read or written at once. Every read of a scan fits.
const WINDOW_BYTES: usize = 2 << 20;
const WINDOW_PAGES: u32 = (WINDOW_BYTES / PAGE_BYTES) as u32;

/// Clears the next part of a device, and notes that in `layout` and on the device. Call it until the layout
/// [is cleared](Layout::is_cleared).
///
/// # Errors
/// If the device cannot be written. It must not be used.
pub fn clear_further(
    device: &OpenDevice,
    layout: &mut Layout,
    may_stay: &dyn Fn(BlockId) -> bool,
) -> Result<(), DeviceProblem> {
    let file = device.file.as_std().map_err(failed("overwritten"))?;
    let (device_bytes, segment_bytes) =
        (layout.superblock.device_bytes, u64::from(layout.superblock.segment_bytes));
    // The journals of a device that was just formatted are empty, and may lie on former records.
    let journals = (0..layout.shards()).filter(|_| device.content == Content::Kept);
    let journals: Vec<_> = journals.map(|shard| layout.journal(shard)).collect();
    let mut fixed: Vec<_> = journals.iter().flat_map(|(_, extents)| extents.clone()).collect();
    fixed.push(0..HEAD_BYTES);
    let start = layout.cleared_bytes - layout.cleared_bytes % STEP_BYTES;
    let end = device_bytes.min(start.saturating_add(STEP_BYTES));
    let mut eraser = Eraser::new(file);
    for (place, extents) in journals.iter().filter(|_| start == 0) {
        eraser.clear_ring(*place, extents).map_err(failed("overwritten"))?;
    }
    for offset in (start..end).step_by(segment_bytes as usize) {
        let mut kept = eraser.kept_at(layout, offset, may_stay);
        kept.extend_from_slice(&fixed);
        let range = offset..end.min(offset + segment_bytes);
        eraser.zero_around(range, kept).map_err(failed("overwritten"))?;
    }
    file.sync_data().map_err(failed("overwritten"))?;
    note_cleared(device, layout, if end < device_bytes { end } else { Layout::ALL_CLEARED })
}

/// Notes that the device may get records that a later start has to clear.
///
/// # Errors
/// If the device cannot be written. It must not be used.
pub fn note_uncleared(device: &OpenDevice, layout: &mut Layout) -> Result<(), DeviceProblem> {
    if layout.cleared_bytes == 0 { Ok(()) } else { note_cleared(device, layout, 0) }
}

fn note_cleared(device: &OpenDevice, layout: &mut Layout, bytes: u64) -> Result<(), DeviceProblem> {
    layout.cleared_bytes = bytes;
    let file = device.file.as_std().map_err(failed("written"))?;
    direct::write_copies(file, layout).map_err(failed("written"))
}

struct Eraser<'a> {
    file: &'a File,
    window: Buffer,
    zeros: Buffer,
}

impl<'a> Eraser<'a> {
    fn new(file: &'a File) -> Eraser<'a> {
        let mut zeros = Buffer::aligned(WINDOW_BYTES, PAGE_BYTES);
        zeros.advance(WINDOW_BYTES);
        Eraser { file, window: Buffer::aligned(WINDOW_BYTES, PAGE_BYTES), zeros }
    }

    /// What stays of the segment that was formatted at `offset`. On a pooled device, smaller segments may have
    /// replaced parts of it.
    fn kept_at(
        &mut self,
        layout: &Layout,
        offset: u64,
        may_stay: &dyn Fn(BlockId) -> bool,
    ) -> Vec<Range<u64>> {
        let formatted_bytes = layout.superblock.segment_bytes;
        let found = [AreaKind::Data, AreaKind::Metadata].into_iter().find_map(|kind| {
            let has_it =
                |area: &AreaPlace| (area.offset..area.offset + area.length).contains(&offset);
            Some((layout.places(kind).find(has_it)?, layout.slot_bytes(kind)))
        });
        let Some((area, slot_bytes)) = found else { return Vec::new() };
        let mut kept = Vec::new();
        for power in slot_bytes.ilog2()..=formatted_bytes.ilog2() {
            let segment_bytes = 1_u32 << power;
            let first = ((offset - area.offset) / u64::from(segment_bytes)) as u32;
            for number in first..first + formatted_bytes / segment_bytes {
                let place = SegmentPlace::new(AreaPlace { segment_bytes, ..area }, number);
                let page = self.read(place.offset(), PAGE_BYTES);
                if page.is_some_and(|page| place.decode_header(page, formatted_bytes).is_ok()) {
                    kept.extend(self.kept_parts(place, may_stay));
                }
            }
        }
        kept
    }

    /// The ranges of the device that stay of a segment.
    fn kept_parts(
        &mut self,
        place: SegmentPlace,
        may_stay: &dyn Fn(BlockId) -> bool,
    ) -> Vec<Range<u64>> {
        let (found, at) = (self.scan(place), |page: u32| offset_of(place, page));
        let stays = |it: &&SummaryEntry| may_stay(it.block) && self.is_whole(place, &found, it);
        let records = found.entries.iter().filter(stays);
        let mut kept: Vec<_> = records.map(|entry| at(entry.page)..at(entry.pages_end())).collect();
        if kept.is_empty() {
            return kept;
        }
        if found.is_sealed() && kept.len() == found.entries.len() {
            let end = place.offset() + u64::from(place.area.segment_bytes);
            kept.push(end - Summary::bytes_of(found.entries.len()) as u64..end);
        }
        kept.push(at(0)..at(1));
        kept
    }

    /// A record has pages of others if its write was torn, or if a smaller segment has replaced a part of it.
    fn is_whole(
        &mut self,
        place: SegmentPlace,
        found: &ScannedSegment,
        entry: &SummaryEntry,
    ) -> bool {
        let bytes =
            self.read(offset_of(place, entry.page), entry.header_pages as usize * PAGE_BYTES);
        let decode = |(bytes, life)| RecordHeader::decode(bytes, life, entry.page).ok();
        let Some(record) = bytes.zip(found.header.ok()).and_then(decode) else { return false };
        let data = entry.page + entry.header_pages..entry.pages_end();
        data.clone().step_by(WINDOW_PAGES as usize).all(|page| {
            let pages = WINDOW_PAGES.min(data.end - page) as usize;
            let bytes = self.read(offset_of(place, page), pages * PAGE_BYTES);
            bytes.is_some_and(|it| record.pages_are_right(page - data.start, it.chunks(PAGE_BYTES)))
        })
    }

    /// Overwrites the pages of a journal's ring that are in no batch. A journal may lie on the records of an earlier format.
    fn clear_ring(&mut self, place: AreaPlace, extents: &[Range<u64>]) -> io::Result<()> {
        let shape = LogShape::new(place.length);
        let mut page = shape.ring_start();
        while page < shape.ring_end() {
            let (first, end) = (page, shape.ring_end().min(page + WINDOW_PAGES));
            let mut bytes = Vec::with_capacity(WINDOW_BYTES);
            for range in ranges_of(extents, first..end) {
                // Pages that cannot be read may hold tombstones, so they must not be overwritten.
                bytes.extend_from_slice(
                    self.try_read(range.start, (range.end - range.start) as usize)?,
                );
            }
            // A batch that starts later might end outside the window.
            let starts_end =
                if end < shape.ring_end() { end - BATCH_PAGES_MAX as u32 } else { end };
            let mut unused = page;
            while page < starts_end {
                let rest = &bytes[(page - first) as usize * PAGE_BYTES..];
                // The first page of a damaged batch shows that the journal has been in use.
                if Batch::is_begun(rest, place.device) {
                    self.zero_pages(extents, unused..page)?;
                    let batch = Batch::decode(rest, place.device, place.number, page);
                    unused = page + batch.map_or(1, |it| it.pages);
                }
                page = unused.max(page + 1);
            }
            self.zero_pages(extents, unused..page)?;
        }
        Ok(())
    }

    fn zero_pages(&mut self, extents: &[Range<u64>], pages: Range<u32>) -> io::Result<()> {
        ranges_of(extents, pages).into_iter().try_for_each(|it| self.zero(it.start, it.end))
    }

    fn scan(&mut self, place: SegmentPlace) -> ScannedSegment {
        let mut scan = SegmentScan::new(place.area, place.number);
        let mut step = scan.step(None);
        loop {
            step = match step {
                ScanStep::Read { offset, bytes } => {
                    scan.step(Some(self.read(place.offset() + offset, bytes).ok_or(())))
                }
                ScanStep::Done(found) => return found,
            };
        }
    }

    /// Works from the end, so that after an interruption a header still shows whose bytes follow it.
    fn zero_around(&mut self, range: Range<u64>, mut kept: Vec<Range<u64>>) -> io::Result<()> {
        kept.sort_unstable_by_key(|it| Reverse(it.end));
        let mut end = range.end;
        for part in kept {
            self.zero(part.end.max(range.start), end)?;
            end = end.min(part.start);
        }
        self.zero(range.start, end)
    }

    /// Skips what is blank already, which spares the drive and leaves a file's holes.
    fn zero(&mut self, start: u64, mut end: u64) -> io::Result<()> {
        while start < end {
            let bytes = (end - start).min(WINDOW_BYTES as u64) as usize;
            end -= bytes as u64;
            let is_read = self.read(end, bytes).is_some();
            let zeros = &self.zeros.filled()[..bytes];
            if !is_read || self.window.filled() != zeros {
                self.file.write_all_at(zeros, end)?;
            }
        }
        Ok(())
    }

    /// A failure is no error: what cannot be read is overwritten.
    fn read(&mut self, offset: u64, bytes: usize) -> Option<&[u8]> {
        self.try_read(offset, bytes).ok()
    }

    fn try_read(&mut self, offset: u64, bytes: usize) -> io::Result<&[u8]> {
        self.window.clear();
        self.file.read_exact_at(&mut self.window.unfilled_mut()[..bytes], offset)?;
        self.window.advance(bytes);
        Ok(self.window.filled())
    }
}

fn offset_of(place: SegmentPlace, page: u32) -> u64 {
    place.offset() + u64::from(page) * PAGE_BYTES as u64
}

/// The ranges of the device that hold these pages of a journal.
fn ranges_of(extents: &[Range<u64>], pages: Range<u32>) -> Vec<Range<u64>> {
    let [mut skip, mut missing] =
        [pages.start, pages.end - pages.start].map(|it| u64::from(it) * PAGE_BYTES as u64);
    let mut ranges = Vec::new();
    for extent in extents {
        let start = extent.end.min(extent.start + skip);
        let end = extent.end.min(start + missing);
        skip -= start - extent.start;
        missing -= end - start;
        ranges.extend((start < end).then_some(start..end));
    }
    ranges
}

#[cfg(test)]
mod tests {
    use nilas_base::MIB;

    use super::*;
    use crate::disk::device::Access;
    use crate::disk::format::{
        BatchHeader, DeviceId, Entries, Generation, PageSeed, SegmentHeader, Superblock,
    };

    const LEFTOVER: u8 = 0xaa;

    /// Writes a sealed segment. Each record has its first page, and a byte that fills its version and its two pages of data.
    fn write_segment(file: &File, place: SegmentPlace, records: &[(u32, u8)]) {
        let AreaPlace { device, number: area, segment_bytes, .. } = place.area;
        let life = SegmentHeader { device, area, number: place.number, generation: Generation(1) };
        file.write_all_at(&life.encode_pooled(segment_bytes, 1), place.offset()).unwrap();
        let mut entries = Vec::new();
        for &(page, byte) in records {
            let (block, data) = (BlockId { version: [byte; 16], index: 0 }, [byte; 2 * PAGE_BYTES]);
            let record = RecordHeader::new(PageSeed { block, life }, b"name", 0, &data);
            let offset = place.offset() + u64::from(page) * PAGE_BYTES as u64;
            file.write_all_at(&record.encode(page, &data), offset).unwrap();
            let data_bytes = record.data_bytes;
            entries.push(SummaryEntry { block, page, first_byte: 0, data_bytes, header_pages: 1 });
        }
        let summary = Summary { life, entries }.encode();
        let offset = place.offset() + u64::from(segment_bytes) - summary.len() as u64;
        file.write_all_at(&summary, offset).unwrap();
    }

    /// Writes a batch of three pages into a journal, and returns it.
    fn write_batch(file: &File, journal: AreaPlace, page: u32) -> Vec<u8> {
        let mut entries = Entries::default();
        assert!(entries.push(&[9; 2 * PAGE_BYTES], 3));
        let (device, area, generation) = (journal.device, journal.number, Generation(1));
        let header =
            BatchHeader { device, area, owner: [2; 16], page, number: 1, generation, previous: 0 };
        let (bytes, _) = header.encode(&entries);
        file.write_all_at(&bytes, journal.offset + u64::from(page) * PAGE_BYTES as u64).unwrap();
        bytes
    }

    #[test]
    fn only_the_batches_and_the_whole_records_that_may_stay_are_left() {
        let kinds = [AreaKind::Data, AreaKind::Metadata, AreaKind::Mappings];
        let areas =
            kinds.map(|kind| (kind, 0, if kind == AreaKind::Mappings { 4 * MIB } else { 2 * MIB }));
        let superblock = Superblock::lay_out(DeviceId([1; 16]), 1 << 20, 1 << 14, &areas);
        let mut layout = Layout::from(superblock.clone()).divided(1);
        let large = superblock.place(AreaKind::Data, 0).unwrap();
        let small = AreaPlace { segment_bytes: layout.slot_bytes(AreaKind::Data), ..large };
        assert_eq!(small.segment_bytes as usize, 32 * PAGE_BYTES);
        let places = [(large, 0), (small, 1), (large, 1)].map(|it| SegmentPlace::new(it.0, it.1));

        let file = tempfile::tempfile().unwrap();
        let mut bytes = vec![LEFTOVER; superblock.device_bytes as usize];
        file.write_all_at(&bytes, 0).unwrap();
        // Odd versions may stay, but the small segment has replaced the end of 5.
        write_segment(&file, places[0], &[(1, 2), (4, 1), (30, 5), (70, 3)]);
        write_segment(&file, places[1], &[(1, 7)]);
        write_segment(&file, places[2], &[(1, 4), (4, 9)]);
        // The last page of 9 was never written, nor was that of the second batch.
        file.write_all_at(&[LEFTOVER; PAGE_BYTES], offset_of(places[2], 6)).unwrap();
        let journal = layout.journal(0).0;
        let mut expected = vec![0; journal.length as usize];
        for page in [2, 5, 480, 483, 512, 1019] {
            let kept_bytes = if page == 5 { PAGE_BYTES } else { 3 * PAGE_BYTES };
            let batch = write_batch(&file, journal, page as u32);
            expected[page * PAGE_BYTES..][..kept_bytes].copy_from_slice(&batch[..kept_bytes]);
        }
        file.write_all_at(&[LEFTOVER; PAGE_BYTES], journal.offset + 7 * PAGE_BYTES as u64).unwrap();
        let device = OpenDevice {
            path: "/nowhere".into(),
            file: file.try_clone().unwrap().into(),
            superblock,
            content: Content::Kept,
            grown_bytes: 0,
            is_mended: false,
            access: Access::Direct,
            is_discarded: false,
            is_preallocated: true,
        };
        clear_further(&device, &mut layout, &|block| block.version[0] % 2 == 1).unwrap();

        file.read_exact_at(&mut bytes, 0).unwrap();
        assert!(layout.is_cleared() && Layout::decode(&bytes).unwrap() == layout);
        let (stores, journal) = bytes[HEAD_BYTES as usize..].split_at(4 << 20);
        let ring = 2 * PAGE_BYTES..journal.len() - 2 * PAGE_BYTES;
        assert!(journal[ring.clone()] == expected[ring]);
        let ends = stores.chunks(PAGE_BYTES).filter(|page| page[0] == page[PAGE_BYTES - 1]);
        let data: Vec<u8> = ends.map(|page| page[0]).filter(|byte| *byte != 0).collect();
        assert_eq!(data, [1, 1, 7, 7, 3, 3]);
        let found = places.map(|place| Eraser::new(&file).scan(place));
        assert!(found.iter().all(|it| !it.summary_is_broken()));
        assert_eq!(found.each_ref().map(|it| it.entries.len()), [2, 1, 0]);
        assert_eq!(found.each_ref().map(ScannedSegment::is_sealed), [false, true, false]);
    }
}
