//! The layout of a journal's area: ledgers in the first and last pages, and between them a ring of
//! pages that batches fill in order. The layout is derived from the area's length, so it is not
//! stored and cannot be corrupted.

use std::ops::Range;

use super::batch::BATCH_PAGES_MAX;
use super::page::{PAGE_BYTES, pages_of};

/// Pages of ledgers at each end of the area.
const LEDGERS: u32 = 2;
const AREA_PAGES_MIN: u64 = 48;
/// A batch takes at most the ring divided by this, because as much can be wasted where the ring
/// wraps.
const BATCH_SHARE: u32 = 8;

/// The layout of an area, in pages from its start.
///
/// | pages | what |
/// |---|---|
/// | 2 | ledgers: the even ones in the first page, the odd ones in the second |
/// | … | the ring |
/// | 2 | copies of the ledgers |
///
/// A ledger's two copies are in different segments if the area has more than one. Each ledger
/// overwrites the one before the previous, so that a power failure during the write leaves the
/// previous one intact. Batches are contiguous, but wrap to the ring's first page when the rest of
/// the ring is shorter than the longest batch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct LogShape {
    area_pages: u32,
}

impl LogShape {
    /// The layout of an area of `area_bytes` bytes.
    ///
    /// # Panics
    /// If the area has fewer than 48 pages, or 2³¹ or more.
    pub(crate) fn new(area_bytes: u64) -> LogShape {
        let pages = area_bytes / PAGE_BYTES as u64;
        assert!((AREA_PAGES_MIN..1 << 31).contains(&pages), "an area of {area_bytes} bytes");
        LogShape { area_pages: pages as u32 }
    }

    pub(crate) fn area_pages(self) -> u32 {
        self.area_pages
    }

    /// The pages of the two copies of the ledger with this sequence number.
    pub(crate) fn ledger_pages(self, sequence: u64) -> [u32; 2] {
        let which = (sequence % u64::from(LEDGERS)) as u32;
        [which, self.ring_end() + which]
    }

    pub(crate) fn ring_start(self) -> u32 {
        LEDGERS
    }

    /// The page after the ring's last.
    pub(crate) fn ring_end(self) -> u32 {
        self.area_pages - LEDGERS
    }

    pub(crate) fn ring_pages(self) -> u32 {
        self.ring_end() - self.ring_start()
    }

    /// One full pass over the ring, starting at `page`.
    pub(crate) fn lap(self, page: u32) -> [Range<u32>; 2] {
        [page..self.ring_end(), self.ring_start()..page]
    }

    pub(crate) fn batch_pages_max(self) -> u32 {
        let longest_entry = pages_of(super::batch::batch_bytes_min()) as u32;
        (self.ring_pages() / BATCH_SHARE).clamp(longest_entry, BATCH_PAGES_MAX as u32)
    }

    /// Whether a batch may begin at a page.
    pub(crate) fn may_begin(self, page: u32) -> bool {
        page >= self.ring_start()
            && u64::from(page) + u64::from(self.batch_pages_max()) <= u64::from(self.ring_end())
    }

    /// The first page of the batch that follows a batch of `pages` pages at `page`, and its
    /// distance from `page` along the ring.
    pub(crate) fn following(self, page: u32, pages: u32) -> (u32, u32) {
        let end = page + pages;
        if self.may_begin(end) { (end, pages) } else { (self.ring_start(), self.ring_end() - page) }
    }

    /// The forward distance between two pages of the ring. Equal pages are a full ring apart.
    pub(crate) fn distance(self, from: u32, to: u32) -> u32 {
        if from < to { to - from } else { self.ring_pages() - (from - to) }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn both_ends_have_a_copy_of_each_ledger() {
        let shape = LogShape::new(1 << 20);
        assert_eq!(shape.ledger_pages(6), [0, 254]);
        assert_eq!(shape.ledger_pages(7), [1, 255]);
        assert_eq!((shape.ring_start(), shape.ring_end()), (2, 254));
    }

    proptest! {
        #[test]
        fn batches_stay_in_the_ring_and_apart(
            area_pages in AREA_PAGES_MIN..3000,
            lengths in proptest::collection::vec(any::<u32>(), 1..400),
        ) {
            let shape = LogShape::new(area_pages * PAGE_BYTES as u64);
            let mut page = shape.ring_start();
            for length in lengths {
                let pages = 1 + length % shape.batch_pages_max();
                prop_assert!(shape.may_begin(page));
                prop_assert!(page >= shape.ring_start() && page + pages <= shape.ring_end());
                let (next, moved) = shape.following(page, pages);
                prop_assert!(moved >= pages && moved < pages + shape.batch_pages_max());
                prop_assert_eq!(shape.distance(page, next), moved);
                page = next;
            }
        }
    }
}
