//! The pieces of a sampled block of which only an isolated range has been read. All miniatures share this record. Such a
//! piece costs only its pages, until an access goes beyond them and makes it whole.

use nilas_base::ByteRange;

use super::{Access, CacheShape};
use crate::disk::format::PAGE_BYTES;
use crate::store::{ISOLATED_EXTENTS_MAX, ShortRead, is_packable, packed_bytes};

/// The pages that a piece has.
#[derive(Clone, Copy)]
struct Excerpt {
    start: u32,
    end: u32,
}

impl Excerpt {
    fn range(self) -> ByteRange {
        ByteRange::new(self.start.into(), self.end.into())
    }
}

/// The excerpts of one block, at most one for each piece.
#[derive(Default)]
pub(super) struct Excerpts(Vec<Excerpt>);

impl Excerpts {
    /// Records an access if it is isolated from the pieces that were `touched` before, much as the store decides.
    pub(super) fn add(&mut self, shape: &CacheShape, access: &Access, touched: u64) {
        let read = ShortRead::of(access.range(), access.block_length.into(), shape.piece_bytes);
        let Some(ShortRead { pages, surroundings }) = read else { return };
        let whole = self.0.iter().fold(touched, |rest, it| rest & !shape.pieces(it.range()));
        if whole & shape.pieces(surroundings) != 0
            || touched.count_ones() as usize >= ISOLATED_EXTENTS_MAX
        {
            return;
        }
        let border = (pages.start + 1).next_multiple_of(shape.piece_bytes).min(pages.end);
        let parts = [(pages.start, border), (border, pages.end)];
        let parts = parts.into_iter().filter(|(start, end)| start < end);
        self.0.extend(parts.map(|(start, end)| Excerpt { start: start as u32, end: end as u32 }));
    }

    /// Makes one piece whole in which `range` goes beyond the excerpt. Returns the piece's bit and the excerpt's length.
    #[inline]
    pub(super) fn widen(&mut self, shape: &CacheShape, range: ByteRange) -> Option<(u64, u64)> {
        let position = self.0.iter().position(|excerpt| {
            let part = excerpt.range().rounded_out(shape.piece_bytes).intersection(range);
            part.is_some_and(|part| !excerpt.range().contains(part))
        })?;
        let excerpt = self.0.swap_remove(position).range();
        Some((shape.pieces(excerpt), excerpt.len()))
    }

    /// The bytes that a miss of some pieces fetches.
    pub(super) fn bytes(&self, shape: &CacheShape, pieces: u64, block_length: u64) -> u64 {
        let lacking = self.lengths(shape, pieces).map(|length| shape.piece_bytes - length);
        shape.bytes(pieces, block_length) - lacking.sum::<u64>()
    }

    /// The room that a fill of some pieces takes.
    pub(super) fn weight_bytes(&self, shape: &CacheShape, pieces: u64, block_length: u64) -> u64 {
        if shape.is_device {
            // A record has a header of one page.
            let page_bytes = PAGE_BYTES as u64;
            return self.bytes(shape, pieces, block_length).next_multiple_of(page_bytes)
                + page_bytes;
        }
        let whole_bytes = u64::from(pieces.count_ones()) * shape.piece_bytes;
        let last_length = shape.piece_bytes - (whole_bytes - shape.bytes(pieces, block_length));
        let last = ByteRange::new(block_length.saturating_sub(last_length), block_length);
        let lengths = self.lengths(shape, pieces).chain(is_packable(last).then_some(last_length));
        let saved = lengths.map(|length| shape.piece_bytes - extent_weight_bytes(shape, length));
        whole_bytes - saved.sum::<u64>()
    }

    fn lengths(&self, shape: &CacheShape, pieces: u64) -> impl Iterator<Item = u64> {
        let ranges = self.0.iter().map(|excerpt| excerpt.range());
        ranges.filter(move |range| shape.pieces(*range) & pieces != 0).map(ByteRange::len)
    }
}

/// The room that so many bytes of one piece take.
pub(super) fn extent_weight_bytes(shape: &CacheShape, length: u64) -> u64 {
    match shape.is_device {
        true => length,
        false => packed_bytes(length as u32, shape.piece_bytes as u32)
            .map_or(shape.piece_bytes, u64::from),
    }
}
