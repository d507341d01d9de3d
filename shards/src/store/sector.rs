//! The sectors that a block has, with the slot of each and whether it is still in flight. A sorted list costs eight
//! bytes for each sector that is present. Unlike a bitmap, it costs nothing for the many that a sparsely read block
//! lacks.

use std::ops::Range;

use crate::sys::memory::SlotNumber;

/// The capacity that an empty table keeps for the next block.
const SECTORS_POOLED_MAX: usize = 64;

/// A sector that is held or in flight.
#[derive(Clone, Copy)]
pub(super) struct Sector {
    /// Its number in the block.
    pub(super) index: u16,
    /// Whether a fill that has not ended has reserved it. Otherwise it is complete.
    pub(super) in_flight: bool,
    pub(super) slot: SlotNumber,
}

/// The sectors of one block, ascending.
pub(super) struct SectorTable(Vec<Sector>);

impl SectorTable {
    pub(super) fn new() -> SectorTable {
        SectorTable(Vec::new())
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(super) fn len(&self) -> usize {
        self.0.len()
    }

    /// The number of the last sector.
    pub(super) fn last(&self) -> Option<u16> {
        self.0.last().map(|sector| sector.index)
    }

    /// The number of sectors that are not in flight.
    pub(super) fn held(&self) -> usize {
        self.0.iter().filter(|sector| !sector.in_flight).count()
    }

    /// The sector `first` and those that follow it without a gap.
    pub(super) fn contiguous_from(&self, first: u16) -> impl Iterator<Item = Sector> {
        let expected = usize::from(first)..;
        let from = self.position(first);
        let run = self.0[from..].iter().copied().zip(expected);
        run.take_while(|(sector, index)| usize::from(sector.index) == *index)
            .map(|(sector, _)| sector)
    }

    /// The first run of `wanted` sectors that is missing.
    pub(super) fn first_gap(&self, wanted: Range<u16>) -> Option<Range<u16>> {
        let run = self.contiguous_from(wanted.start).take(wanted.len()).count();
        let start = wanted.start + run as u16;
        let next = self.0.get(self.position(start)).map_or(wanted.end, |sector| sector.index);
        (start < wanted.end).then(|| start..next.min(wanted.end))
    }

    /// Adds a run of missing sectors as in flight, in slots from `take_slot`.
    pub(super) fn add_run(&mut self, run: Range<u16>, mut take_slot: impl FnMut() -> SlotNumber) {
        assert_eq!(self.first_gap(run.clone()), Some(run.clone()), "a sector is filled once");
        let at = self.position(run.start);
        let added = run.map(|index| Sector { index, in_flight: true, slot: take_slot() });
        self.0.splice(at..at, added);
    }

    /// Ends a run in flight: its first `kept` sectors become held, and the rest are removed. The callback gets each
    /// slot, and whether it is kept.
    pub(super) fn settle_run(
        &mut self,
        run: Range<u16>,
        kept: usize,
        mut on_slot: impl FnMut(SlotNumber, bool),
    ) {
        let from = self.position(run.start);
        let sectors = &mut self.0[from..from + run.len()];
        for (position, sector) in sectors.iter_mut().enumerate() {
            sector.in_flight = false;
            on_slot(sector.slot, position < kept);
        }
        self.0.drain(from + kept..from + run.len());
    }

    /// Removes all held sectors. Those in flight stay.
    pub(super) fn take_held(&mut self, mut give_back: impl FnMut(SlotNumber)) {
        self.0.retain(|sector| {
            if !sector.in_flight {
                give_back(sector.slot);
            }
            sector.in_flight
        });
    }

    /// Makes an empty table ready for another block.
    pub(super) fn reset(&mut self) {
        assert!(self.is_empty(), "every sector's slot was given back");
        self.0.shrink_to(SECTORS_POOLED_MAX);
    }

    /// Where `index` is, or would be.
    fn position(&self, index: u16) -> usize {
        self.0.partition_point(|sector| sector.index < index)
    }
}
