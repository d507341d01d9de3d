//! Clears a device: overwrites everything with zeros but its head, its journals and the records that may stay. That
//! includes free space, which still holds evicted records. No shard may run meanwhile.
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
    AreaKind, AreaPlace, HEAD_BYTES, Layout, PAGE_BYTES, ScanStep, ScannedSegment, SegmentPlace,
    SegmentScan, Summary,
};
use crate::io::buffer::Buffer;
use crate::store::BlockId;

/// How much is cleared between two notes in the superblock. It is a multiple of every segment size.
const STEP_BYTES: u64 = GIB;
/// The most that is read or written at once. Every read of a scan fits.
const WINDOW_BYTES: usize = 2 << 20;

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
    let mut fixed: Vec<_> = journals.flat_map(|shard| layout.journal(shard).1).collect();
    fixed.push(0..HEAD_BYTES);
    let start = layout.cleared_bytes - layout.cleared_bytes % STEP_BYTES;
    let end = device_bytes.min(start.saturating_add(STEP_BYTES));
    let mut eraser = Eraser::new(file);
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
        let (mut kept, mut newer) = (Vec::new(), Vec::new());
        // Of two segments that overlap, the smaller is the newer.
        for power in slot_bytes.ilog2()..=formatted_bytes.ilog2() {
            let segment_bytes = 1_u32 << power;
            let first = ((offset - area.offset) / u64::from(segment_bytes)) as u32;
            for number in first..first + formatted_bytes / segment_bytes {
                let place = SegmentPlace::new(AreaPlace { segment_bytes, ..area }, number);
                let page = self.read(place.offset(), PAGE_BYTES);
                if page.is_some_and(|page| place.decode_header(page, formatted_bytes).is_ok()) {
                    kept.extend(kept_parts(place, &self.scan(place), &newer, may_stay));
                    newer.push(place.offset()..place.offset() + u64::from(segment_bytes));
                }
            }
        }
        kept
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
        self.window.clear();
        self.file.read_exact_at(&mut self.window.unfilled_mut()[..bytes], offset).ok()?;
        self.window.advance(bytes);
        Some(self.window.filled())
    }
}

/// The ranges of the device that stay of a segment, parts of which the `newer` ones may have replaced.
fn kept_parts(
    place: SegmentPlace,
    found: &ScannedSegment,
    newer: &[Range<u64>],
    may_stay: &dyn Fn(BlockId) -> bool,
) -> Vec<Range<u64>> {
    let at = |page: u32| place.offset() + u64::from(page) * PAGE_BYTES as u64;
    let records = found.entries.iter().filter(|entry| may_stay(entry.block));
    let mut kept: Vec<_> = records.map(|entry| at(entry.page)..at(entry.pages_end())).collect();
    kept.retain(|record| newer.iter().all(|it| it.end <= record.start || record.end <= it.start));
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

#[cfg(test)]
mod tests {
    use nilas_base::MIB;

    use super::*;
    use crate::disk::device::Access;
    use crate::disk::format::{
        DeviceId, Generation, PageSeed, RecordHeader, SegmentHeader, SummaryEntry, Superblock,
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

    #[test]
    fn only_the_journals_and_the_whole_records_that_may_stay_are_left() {
        let kinds = [AreaKind::Data, AreaKind::Metadata, AreaKind::Mappings];
        let areas = kinds.map(|kind| (kind, 0, 2 * MIB));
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
        write_segment(&file, places[2], &[(1, 4)]);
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
        assert!(journal.iter().all(|byte| *byte == LEFTOVER));
        let ends = stores.chunks(PAGE_BYTES).filter(|page| page[0] == page[PAGE_BYTES - 1]);
        let data: Vec<u8> = ends.map(|page| page[0]).filter(|byte| *byte != 0).collect();
        assert_eq!(data, [1, 1, 7, 7, 3, 3]);
        let found = places.map(|place| Eraser::new(&file).scan(place));
        assert!(found.iter().all(|it| !it.summary_is_broken()));
        assert_eq!(found.each_ref().map(|it| it.entries.len()), [2, 1, 0]);
        assert_eq!(found.each_ref().map(ScannedSegment::is_sealed), [false, true, false]);
    }
}
