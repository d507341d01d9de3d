//! The bytes that a block has, as a sorted list of *extents*. An extent lies within one sector and in one slot. It is
//! the whole sector, unless the object ends there or the sector has an `isolated` range.
//!
//! The list costs 16 bytes for each extent. Unlike a bitmap, it costs nothing for the many sectors that a sparsely read
//! block lacks.

use std::ops::Range;

use nilas_base::ByteRange;

use super::pack::packed_bytes;
use crate::sys::memory::SlotNumber;

/// The capacity that an empty table keeps for the next block.
const EXTENTS_POOLED_MAX: usize = 32;

/// Bytes of a block that are held or in flight.
#[derive(Clone, Copy)]
pub(super) struct Extent {
    start: u32,
    end: u32,
    pub(super) slot: SlotNumber,
    /// Where it starts in its slot. Zero unless it is packed.
    offset: u16,
    /// Whether a fill that has not ended has reserved it. Otherwise it is complete.
    pub(super) in_flight: bool,
    /// Whether its slot is a pack.
    pub(super) is_packed: bool,
}

impl Extent {
    /// Its bytes of the block.
    #[inline]
    pub(super) fn range(&self) -> ByteRange {
        ByteRange { start: self.start.into(), end: self.end.into() }
    }

    pub(super) fn length(&self) -> u32 {
        self.end - self.start
    }

    /// Where the slot has some of its bytes of the block.
    #[inline]
    pub(super) fn in_slot(&self, part: ByteRange) -> Range<u32> {
        let start = u32::from(self.offset) + (part.start as u32 - self.start);
        start..start + (part.end - part.start) as u32
    }

    /// The memory that it takes.
    pub(super) fn weight_bytes(&self, sector_bytes: u32) -> u32 {
        match self.is_packed {
            true => packed_bytes(self.length(), sector_bytes).expect("a packed extent is short"),
            false => sector_bytes,
        }
    }
}

/// The extents of one block: ascending and disjoint.
#[derive(Default)]
pub(super) struct ExtentTable {
    extents: Vec<Extent>,
}

impl ExtentTable {
    pub(super) fn all(&self) -> &[Extent] {
        &self.extents
    }

    /// The memory of all extents, including those in flight.
    pub(super) fn bytes(&self, sector_bytes: u32) -> u64 {
        weight_bytes(&self.extents, sector_bytes)
    }

    /// The memory of the extents that are not in flight.
    pub(super) fn held_bytes(&self, sector_bytes: u32) -> u64 {
        weight_bytes(self.extents.iter().filter(|extent| !extent.in_flight), sector_bytes)
    }

    /// Records that the extent at `position` now starts at `offset` of a pack.
    pub(super) fn move_to_pack(&mut self, position: usize, slot: SlotNumber, offset: u32) {
        let extent = &mut self.extents[position];
        extent.offset = offset.try_into().expect("only small sectors are shared");
        (extent.slot, extent.is_packed) = (slot, true);
        // The budget of a small block does not cover the capacity of a pooled table.
        self.extents.shrink_to((2 * self.extents.len()).max(4));
    }

    /// The extent that has the byte at `at`, if there is one, and all later ones.
    #[inline]
    pub(super) fn onwards(&self, at: u64) -> &[Extent] {
        &self.extents[self.position(at)..]
    }

    /// The first gap that has a byte of `wanted`, as far as it lies within `bounds`, which contain `wanted`.
    pub(super) fn first_gap(&self, wanted: ByteRange, bounds: ByteRange) -> Option<ByteRange> {
        let mut start = bounds.start;
        for extent in self.onwards(bounds.start) {
            let range = extent.range();
            if range.start > start.max(wanted.start) {
                return Some(ByteRange::new(start, range.start.min(bounds.end)));
            }
            start = range.end;
            if start >= wanted.end {
                return None;
            }
        }
        Some(ByteRange::new(start, bounds.end))
    }

    /// Adds a missing run as in flight: one extent for each of its sectors, in slots from `take_slot`.
    pub(super) fn add_run(
        &mut self,
        run: ByteRange,
        sector_bytes: u32,
        mut take_slot: impl FnMut() -> SlotNumber,
    ) {
        assert_eq!(self.first_gap(run, run), Some(run), "a byte is filled once");
        let at = self.position(run.start);
        let (start, end) = (run.start as u32, run.end as u32);
        let added = (start / sector_bytes..end.div_ceil(sector_bytes)).map(|sector| Extent {
            start: start.max(sector * sector_bytes),
            end: end.min((sector + 1) * sector_bytes),
            slot: take_slot(),
            offset: 0,
            in_flight: true,
            is_packed: false,
        });
        self.extents.splice(at..at, added);
    }

    /// Ends a run in flight: the extents that end by `reached` become held, and the rest are removed. The callback gets
    /// each slot, and whether it is kept. Returns the positions of the kept extents.
    pub(super) fn settle_run(
        &mut self,
        run: ByteRange,
        reached: u64,
        mut on_slot: impl FnMut(SlotNumber, bool),
    ) -> Range<usize> {
        let [first, kept_end, end] = [run.start, reached, run.end].map(|at| self.position(at));
        for position in first..end {
            self.extents[position].in_flight = false;
            on_slot(self.extents[position].slot, position < kept_end);
        }
        self.extents.drain(kept_end..end);
        first..kept_end
    }

    /// Removes all held extents. Those in flight stay.
    pub(super) fn take_held(&mut self, mut give_back: impl FnMut(Extent)) {
        self.extents.retain(|extent| {
            if !extent.in_flight {
                give_back(*extent);
            }
            extent.in_flight
        });
    }

    /// Makes an empty table ready for another block.
    pub(super) fn reset(&mut self) {
        assert!(self.extents.is_empty(), "every extent's slot was given back");
        self.extents.shrink_to(EXTENTS_POOLED_MAX);
    }

    /// The number of extents that end by `at`.
    #[inline]
    fn position(&self, at: u64) -> usize {
        self.extents.partition_point(|extent| u64::from(extent.end) <= at)
    }
}

/// The memory that some extents take.
pub(super) fn weight_bytes<'a>(
    extents: impl IntoIterator<Item = &'a Extent>,
    sector_bytes: u32,
) -> u64 {
    extents.into_iter().map(|extent| u64::from(extent.weight_bytes(sector_bytes))).sum()
}
