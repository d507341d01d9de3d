//! Decides when a miss fetches only its own pages, instead of whole sectors.
//!
//! Whole sectors save requests for a reader that goes on nearby, but cost many times the size of a narrow column. So a
//! read that is shorter than a sector is *isolated* if nothing suggests such a reader:
//!
//! - Nothing is cached in its sectors, or directly beside them. A second miss there fetches up to the sector's border,
//!   and that ends the isolation of the next sector. So a walk through a block pays for one wrong guess.
//! - It is not at either end of its block, where a walk arrives from a block that another shard owns.
//! - It is not in the short last sector of its object, where formats keep their indexes.
//! - Its block does not have many extents already, as the block of a random reader soon has.

use nilas_base::ByteRange;

use super::{BlockId, Store};
use crate::disk::format::PAGE_BYTES;

/// A block with this many extents is filled in whole sectors. This bounds the further requests of a random reader, and
/// the block's records on the device.
pub(crate) const ISOLATED_EXTENTS_MAX: usize = 16;
/// A walk in steps of up to a sector divided by this is recognised when it enters a block.
const ENTRY_DIVISOR: u64 = 4;

/// A short read, which is isolated unless something is cached in its surroundings.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ShortRead {
    /// What an isolated read fetches, as bytes of the block.
    pub pages: ByteRange,
    /// Its sectors, and a byte on either side that the block has.
    pub surroundings: ByteRange,
}

impl ShortRead {
    /// `None` if a miss of `want`, in a block of this length, takes whole sectors whatever is cached.
    pub fn of(want: ByteRange, block_len: u64, sector_bytes: u64) -> Option<ShortRead> {
        let pages = want.rounded_out(PAGE_BYTES as u64);
        if pages.len() >= sector_bytes {
            return None;
        }
        let sectors = want.rounded_out(sector_bytes);
        let is_inside = want.start >= sector_bytes / ENTRY_DIVISOR && pages.end < block_len;
        let surroundings =
            ByteRange::new(sectors.start.saturating_sub(1), block_len.min(sectors.end + 1));
        (is_inside && sectors.end <= block_len).then_some(ShortRead { pages, surroundings })
    }
}

impl Store {
    /// Describes a read that is isolated, as far as memory knows. Its pages are then missing.
    pub fn isolated(&self, id: BlockId, want: ByteRange, block_len: u64) -> Option<ShortRead> {
        let read = ShortRead::of(want, block_len, self.sector_bytes())?;
        let Some(number) = self.index.find(id) else { return Some(read) };
        let (extents, around) = (&self.index.get(number).extents, read.surroundings);
        let is_alone = extents.first_gap(around, around) == Some(around);
        (is_alone && extents.all().len() < ISOLATED_EXTENTS_MAX).then_some(read)
    }
}
