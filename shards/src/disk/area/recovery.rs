//! Rebuilds the index from the segments' summaries at startup, while the shard serves. The index is only a hint: a
//! record is verified when it is read.
//!
//! Reclaim does not erase a segment, so the device can hold more records than the index has room for. Segments are
//! therefore indexed newest first, and those that no longer fit are free again.

use std::cell::{Cell, RefCell};
use std::rc::Rc;

use super::join::join_all;
use super::{Area, AreaStore};
use crate::disk::format::{PAGE_BYTES, Place, Run, ScannedSegment, SegmentHeader};

/// Concurrent segment scans. One device serves about this many reads at a time.
const SCANS_MAX: usize = 16;

/// The progress or result of recovery.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Recovered {
    /// Segments examined.
    pub looked_at: u32,
    /// Segments with records.
    pub segments: u32,
    /// Segments with records that were not sealed, and so had to be scanned in full.
    pub unsealed: u32,
    /// Segments that were unreadable, or had a damaged header or summary.
    pub damaged: u32,
    /// Records that were indexed.
    pub records: u64,
}

/// A segment that has a header.
#[derive(Clone, Copy)]
struct Found {
    /// Its number among this shard's segments.
    segment: u32,
    /// The number under which it is read: the same, unless it is inherited.
    source: u32,
    header: SegmentHeader,
}

/// The progress of indexing.
struct Recovery {
    /// Segments that are still to be scanned, the newest last.
    waiting: RefCell<Vec<Found>>,
    /// Numbers of the segments that are being scanned, the newest first.
    scanning: RefCell<Vec<u32>>,
    /// Whether the index was sized, by the first segment that was at least half full.
    is_sized: Cell<bool>,
    /// Whether a record found no room in the index.
    is_full: Cell<bool>,
}

impl AreaStore {
    /// Rebuilds the index. Blocks become readable as it proceeds, and writes are accepted once it
    /// has finished. Call it once.
    pub async fn recover(&self) -> Recovered {
        let recovery = Recovery {
            waiting: RefCell::new(self.0.read_segment_headers().await),
            scanning: RefCell::default(),
            is_sized: Cell::new(false),
            is_full: Cell::new(false),
        };
        let (recovery, workers) = (Rc::new(recovery), Rc::new(Cell::new(SCANS_MAX)));
        for _ in 0..SCANS_MAX {
            let (area, recovery, workers) = (self.0.clone(), recovery.clone(), workers.clone());
            self.0.reactor.spawn(async move {
                area.index_segments(&recovery).await;
                workers.set(workers.get() - 1);
                area.changed.raise();
            });
        }
        while workers.get() > 0 {
            self.0.changed.next().await;
        }
        self.0.segments.borrow_mut().all_found();
        let index_bytes = self.0.index_bytes_with(0);
        self.0.headers.borrow_mut().share_budget(index_bytes, self.0.index_bytes_max);
        self.0.is_recovered.set(true);
        self.0.changed.raise();
        self.0.reclaim_soon();
        self.recovered()
    }

    pub fn is_recovered(&self) -> bool {
        self.0.is_recovered.get()
    }

    /// The progress of recovery so far.
    pub fn recovered(&self) -> Recovered {
        self.0.recovered.get()
    }
}

impl Area {
    /// The headers of all segments that have one, the newest last. The other segments are free.
    async fn read_segment_headers(&self) -> Vec<Found> {
        let segments = RefCell::new(0..self.segments.borrow().count());
        let next = || segments.borrow_mut().next();
        let workers = (0..SCANS_MAX).map(|_| async {
            let mut headers = Vec::new();
            while let Some(segment) = next() {
                match self.read_segment_header(segment).await {
                    Ok((source, header)) => headers.push(Found { segment, source, header }),
                    Err(fault) => self.note_free(segment, !fault.is_nothing()),
                }
            }
            headers
        });
        let mut headers = join_all(workers).await.concat();
        headers.sort_unstable_by_key(|found| (found.header.generation, found.segment));
        headers
    }

    async fn index_segments(self: &Rc<Self>, recovery: &Recovery) {
        loop {
            let Some(found) = recovery.waiting.borrow_mut().pop() else { return };
            let Found { segment, source, header } = found;
            if recovery.is_full.get() {
                self.note_free(segment, false);
                continue;
            }
            recovery.scanning.borrow_mut().push(segment);
            let mut scanned = self.scan_after_header(source, header).await;
            self.seal_found(segment, source, &mut scanned).await;
            let is_used = source == segment || self.narrow(segment, source, &mut scanned);
            while !self.may_index(segment, &scanned, recovery) {
                self.changed.next().await;
            }
            // A segment must not be reused before its summary has been written.
            if (is_used && !recovery.is_full.get()) || self.is_being_written(segment) {
                self.index_segment(found, &scanned, recovery);
            } else {
                self.note_free(segment, false);
            }
            recovery.scanning.borrow_mut().retain(|other| *other != segment);
            self.changed.raise();
        }
    }

    /// Whether a segment can be indexed without taking room from a newer one that is still being scanned.
    fn may_index(&self, segment: u32, scanned: &ScannedSegment, recovery: &Recovery) -> bool {
        let newer = recovery.scanning.borrow().iter().take_while(|it| **it != segment).count();
        // A record has at least a page of header and a page of data.
        let records_max = self.place.segment_bytes as usize / (2 * PAGE_BYTES);
        newer == 0 || self.index_fits((newer * records_max + scanned.entries.len()) as u64 + 1)
    }

    fn index_segment(&self, found: Found, scanned: &ScannedSegment, recovery: &Recovery) {
        let Found { segment, source, header } = found;
        self.segments.borrow_mut().found(segment, Some(header.generation));
        let segments = self.segments.borrow();
        let age = |place: Place| segments.life(place.segment).map(|it| (it.generation, place.page));
        let used_bytes = scanned.pages_end as usize * PAGE_BYTES;
        if source == segment
            && 2 * used_bytes > self.place.segment_bytes as usize
            && !recovery.is_sized.replace(true)
        {
            let blocks = scanned.entries.len() as u64 * u64::from(segments.count());
            self.index.borrow_mut().expect(blocks, self.index_bytes_max);
        }
        let mut records = 0;
        for entry in scanned.entries.iter().rev() {
            // Leave room for one more record, or reclaim would evict a whole segment straight after
            // recovery.
            if !self.index_fits(2) {
                recovery.is_full.set(true);
                break;
            }
            let run = Run {
                place: Place { segment: source, page: entry.page },
                first_byte: entry.first_byte,
                data_bytes: entry.data_bytes,
                header_pages: entry.header_pages as u16,
                uses: 0,
                round: 0,
            };
            records += u64::from(match source == segment {
                true => self.index.borrow_mut().insert_found(entry.block, run, age),
                false => self.index_inherited(segment, entry.block, run),
            });
        }
        // The summary of a segment that spans several slots may have been overwritten on purpose.
        let is_split = segments.place(source) != segments.place(segment);
        self.note_progress(|found| {
            found.segments += 1;
            found.unsealed += u32::from(!scanned.is_sealed());
            found.damaged += u32::from(scanned.summary_is_broken() && !is_split);
            found.records += records;
        });
    }

    fn note_free(&self, segment: u32, is_damaged: bool) {
        self.release_slot(segment);
        self.segments.borrow_mut().found(segment, None);
        self.note_progress(|found| found.damaged += u32::from(is_damaged));
    }

    /// Counts one more segment.
    fn note_progress(&self, add: impl FnOnce(&mut Recovered)) {
        let mut found = self.recovered.get();
        found.looked_at += 1;
        add(&mut found);
        self.recovered.set(found);
        self.count(|counts| {
            counts.records = found.records;
            counts.damaged_segments = u64::from(found.damaged);
        });
    }
}
