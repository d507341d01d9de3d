//! The sectors that a block has, with the slot of each and whether it is still in flight. A sorted list costs eight
//! bytes for each sector that is present. Unlike a bitmap, it costs nothing for the many that a sparsely read block
//! lacks.

use std::ops::Range;

use super::pack::packed_bytes;
use crate::sys::memory::SlotNumber;

/// The capacity that an empty table keeps for the next block.
const SECTORS_POOLED_MAX: usize = 64;
/// The capacity that a packed block keeps: the least that a growing `Vec` has.
const SECTORS_PACKED_MAX: usize = 4;

/// A sector that is held or in flight.
#[derive(Clone, Copy)]
pub(super) struct Sector {
    /// Its number in the block.
    pub(super) index: u16,
    /// Whether a fill that has not ended has reserved it. Otherwise it is complete.
    pub(super) in_flight: bool,
    /// Whether its slot is a pack. Only a block's first sector can be packed.
    pub(super) is_packed: bool,
    pub(super) slot: SlotNumber,
}

/// The sectors of one block, ascending.
pub(super) struct SectorTable {
    sectors: Vec<Sector>,
    /// The bytes of its pack that the first sector has. Empty unless that is packed.
    packed: Range<u32>,
}

impl SectorTable {
    pub(super) fn new() -> SectorTable {
        SectorTable { sectors: Vec::new(), packed: 0..0 }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.sectors.is_empty()
    }

    /// The memory of all sectors, including those in flight.
    pub(super) fn bytes(&self, sector_bytes: u32) -> u64 {
        self.bytes_of(self.sectors.iter(), sector_bytes)
    }

    /// The number of the last sector.
    pub(super) fn last(&self) -> Option<u16> {
        self.sectors.last().map(|sector| sector.index)
    }

    /// The memory of the sectors that are not in flight.
    pub(super) fn held_bytes(&self, sector_bytes: u32) -> u64 {
        self.bytes_of(self.sectors.iter().filter(|sector| !sector.in_flight), sector_bytes)
    }

    fn bytes_of<'a>(&self, sectors: impl Iterator<Item = &'a Sector>, sector_bytes: u32) -> u64 {
        let unpacked = sectors.filter(|sector| !sector.is_packed).count() as u64;
        unpacked * u64::from(sector_bytes) + u64::from(self.packed_bytes(sector_bytes))
    }

    /// The memory that the block takes in a pack, or zero.
    pub(super) fn packed_bytes(&self, sector_bytes: u32) -> u32 {
        match self.packed.end - self.packed.start {
            0 => 0,
            length => packed_bytes(length, sector_bytes).expect("only short blocks are packed"),
        }
    }

    pub(super) fn place_in_pack(&self) -> Range<u32> {
        self.packed.clone()
    }

    /// The bytes of its slot that belong to a sector, of the `filled_bytes` that the slot has.
    #[inline]
    pub(super) fn place_of(&self, sector: Sector, filled_bytes: u32) -> Range<u32> {
        if sector.is_packed { self.packed.start..self.packed.end } else { 0..filled_bytes }
    }

    /// The slot of the first sector, if that is held, not packed, and the only one.
    pub(super) fn sole_slot(&self) -> Option<SlotNumber> {
        match self.sectors[..] {
            [Sector { index: 0, in_flight: false, is_packed: false, slot }] => Some(slot),
            _ => None,
        }
    }

    /// Records that the first sector is now at `place` in a pack.
    pub(super) fn move_to_pack(&mut self, slot: SlotNumber, place: Range<u32>) {
        self.sectors[0] = Sector { index: 0, in_flight: false, is_packed: true, slot };
        self.sectors.shrink_to(SECTORS_PACKED_MAX);
        self.packed = place;
    }

    /// The sector `first` and those that follow it without a gap.
    pub(super) fn contiguous_from(&self, first: u16) -> impl Iterator<Item = Sector> {
        let expected = usize::from(first)..;
        let from = self.position(first);
        let run = self.sectors[from..].iter().copied().zip(expected);
        run.take_while(|(sector, index)| usize::from(sector.index) == *index)
            .map(|(sector, _)| sector)
    }

    /// The first run of `wanted` sectors that is missing.
    pub(super) fn first_gap(&self, wanted: Range<u16>) -> Option<Range<u16>> {
        let run = self.contiguous_from(wanted.start).take(wanted.len()).count();
        let start = wanted.start + run as u16;
        let next = self.sectors.get(self.position(start)).map_or(wanted.end, |sector| sector.index);
        (start < wanted.end).then(|| start..next.min(wanted.end))
    }

    /// Adds a run of missing sectors as in flight, in slots from `take_slot`.
    pub(super) fn add_run(&mut self, run: Range<u16>, mut take_slot: impl FnMut() -> SlotNumber) {
        assert_eq!(self.first_gap(run.clone()), Some(run.clone()), "a sector is filled once");
        let at = self.position(run.start);
        let added =
            run.map(|index| Sector { index, in_flight: true, is_packed: false, slot: take_slot() });
        self.sectors.splice(at..at, added);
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
        let sectors = &mut self.sectors[from..from + run.len()];
        for (position, sector) in sectors.iter_mut().enumerate() {
            sector.in_flight = false;
            on_slot(sector.slot, position < kept);
        }
        self.sectors.drain(from + kept..from + run.len());
    }

    /// Removes all held sectors. Those in flight stay.
    pub(super) fn take_held(&mut self, mut give_back: impl FnMut(Sector)) {
        self.packed = 0..0;
        self.sectors.retain(|sector| {
            if !sector.in_flight {
                give_back(*sector);
            }
            sector.in_flight
        });
    }

    /// Makes an empty table ready for another block.
    pub(super) fn reset(&mut self) {
        assert!(self.is_empty(), "every sector's slot was given back");
        self.sectors.shrink_to(SECTORS_POOLED_MAX);
    }

    /// Where `index` is, or would be.
    fn position(&self, index: u16) -> usize {
        self.sectors.partition_point(|sector| sector.index < index)
    }
}
