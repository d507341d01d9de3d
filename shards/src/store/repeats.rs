//! Records which bytes were read again, for the cache device. The device sees only the reads that miss in memory, so
//! without these reports it would treat the hottest data as unread.

use nilas_base::ByteRange;

use super::index::Block;
use super::{BlockId, Store};

/// The most blocks that are recorded between two calls of [`Store::take_repeated_reads`], which bounds the work for a
/// large memory. The more often a block is read, the more likely it is among them.
const BLOCKS_MAX: u16 = 1024;

/// For each block, the range from the lowest to the highest byte that was read again.
#[derive(Default)]
pub(super) struct Repeats {
    reads: Vec<(BlockId, ByteRange)>,
    blocks_max: u16,
}

impl Repeats {
    #[inline]
    pub(super) fn note(&mut self, block: &mut Block, read: ByteRange) {
        if let Some(position) = block.repeat_position {
            let span = &mut self.reads[usize::from(position)].1;
            (span.start, span.end) = (span.start.min(read.start), span.end.max(read.end));
        } else if self.reads.len() < usize::from(self.blocks_max) {
            block.repeat_position = Some(self.reads.len() as u16);
            self.reads.push((block.id, read));
        }
    }
}

impl Store {
    /// Reports the ranges that were read again since the last call, including those of evicted blocks. Nothing is
    /// recorded before the first call.
    pub fn take_repeated_reads(&mut self, mut each: impl FnMut(BlockId, ByteRange)) {
        self.repeats.blocks_max = BLOCKS_MAX;
        for (id, range) in self.repeats.reads.drain(..) {
            if let Some(number) = self.index.find(id) {
                self.index.get_mut(number).repeat_position = None;
            }
            each(id, range);
        }
    }
}
