//! Shows the node what a store has of a block: to plan fills, and to write to the device. Nothing here counts as a use of
//! the block.

use nilas_base::ByteRange;

use super::extent::Extent;
use super::{BlockId, Lease, ReadKind, Store};
use crate::disk::format::PAGE_BYTES;

/// Device writes lease sectors only while less than an eighth of the lease limit is in use, which is 3 % of the arena.
/// A device that hangs therefore starves no reader.
const WRITE_LEASES_DIVISOR: u32 = 8;

impl Store {
    /// The first run with a byte of `want` that is neither held nor in flight. It extends to the borders of the wanted
    /// sectors, or to the extents that they have, and ends by `block_len`, the block's length in this object.
    pub fn missing(&self, id: BlockId, want: ByteRange, block_len: u64) -> Option<ByteRange> {
        let present = ByteRange::new(0, block_len);
        let want = want.intersection(present)?;
        let sectors = want.rounded_out(self.sector_bytes()).intersection(present)?;
        match self.index.find(id) {
            Some(number) => self.index.get(number).extents.first_gap(want, sectors),
            None => Some(sectors),
        }
    }

    /// The first run within `want` that is held. Bytes in flight do not count.
    pub fn held(&self, id: BlockId, want: ByteRange) -> Option<ByteRange> {
        let held = self.extents(id, want.start).iter().filter(|extent| !extent.in_flight);
        let mut parts = held.map_while(|extent| extent.range().intersection(want));
        let mut run = parts.next()?;
        while let Some(next) = parts.next().filter(|next| next.start == run.end) {
            run.end = next.end;
        }
        Some(run)
    }

    /// Borrows the contiguous cached prefix of `wanted`, as one slice per extent. This takes no lease.
    pub fn pieces(&self, id: BlockId, wanted: ByteRange) -> Vec<&[u8]> {
        let mut pieces = Vec::new();
        let mut at = wanted.start;
        for extent in self.extents(id, at) {
            let end = wanted.end.min(self.readable_end(extent));
            if at < extent.range().start || end <= at {
                break;
            }
            let place = extent.in_slot(ByteRange::new(at, end));
            pieces.push(&self.arena.filled(extent.slot)[place.start as usize..place.end as usize]);
            at = end;
        }
        pieces
    }

    fn extents(&self, id: BlockId, at: u64) -> &[Extent] {
        self.index.find(id).map_or(&[], |number| self.index.get(number).extents.onwards(at))
    }

    /// Enables [`Store::lease_for_write`] for writes of at most `in_flight_bytes_max` together, and keeps as much
    /// memory free as they may lease. Otherwise evicting a block that is being written would free nothing, and a hot
    /// block would be evicted next.
    pub fn enable_write_leases(&mut self, in_flight_bytes_max: u64) {
        let sector_bytes = u64::from(self.geometry.sector_bytes);
        assert!(sector_bytes >= PAGE_BYTES as u64, "a device writes whole pages");
        let slots = (in_flight_bytes_max / sector_bytes).min(self.write_leases_max().into());
        self.spare_slots = slots as u32;
    }

    fn write_leases_max(&self) -> u32 {
        self.arena.slots_leased_max(ReadKind::Small) / WRITE_LEASES_DIVISOR
    }

    /// Leases the whole sectors at the start of `wanted` for a write to the device, up to the lease limit for writes.
    pub fn lease_for_write(&mut self, id: BlockId, wanted: ByteRange) -> Vec<Lease> {
        let sector_bytes = self.geometry.sector_bytes;
        let may_lease = self.spare_slots > 0 && wanted.start.is_multiple_of(sector_bytes.into());
        let Some(number) = self.index.find(id).filter(|_| may_lease) else { return Vec::new() };
        self.arena.take_returns();
        let left = self.write_leases_max().saturating_sub(self.arena.counts().leased);
        let count = (wanted.len() / u64::from(sector_bytes)).min(left.into());
        let extents = self.index.get(number).extents.onwards(wanted.start);
        let starts = (wanted.start..).step_by(sector_bytes as usize);
        let leases =
            extents.iter().zip(starts).take(count as usize).map_while(|(extent, start)| {
                let is_whole = extent.range().start == start
                    && !extent.is_packed
                    && self.arena.filled_bytes(extent.slot) == sector_bytes;
                is_whole.then(|| self.arena.lease(extent.slot, 0..sector_bytes, ReadKind::Large))?
            });
        leases.collect()
    }
}
