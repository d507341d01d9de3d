//! Limits a response's read-ahead once the cache has evicted bytes that were fetched for it but not yet sent.
//!
//! That happens if slow readers together have more in flight than fits in memory. Each would fetch the rest of its
//! block again for every piece that it sends, and so evict the others' bytes. Like TCP after a loss, such a response
//! restarts with a small window, which grows for as long as nothing is lost.

use nilas_base::ByteRange;

use super::window::stepped_end;

/// The smallest window is a block divided by this. That much is sent at once, so it cannot be evicted.
const WINDOW_MIN_DIVISOR: u64 = 16;

/// Watches one response. All positions are offsets in the object.
#[derive(Default)]
pub(super) struct EvictionWatch {
    /// The end of the last read for which the response had to wait.
    awaited_end: u64,
    /// The response's position when it last found its fetched bytes evicted.
    lost_at: Option<u64>,
}

impl EvictionWatch {
    /// Notes a read that waited for the origin or a peer, and whether it began the fill itself.
    pub(super) fn note_wait(&mut self, range: ByteRange, has_begun_fill: bool) {
        if has_begun_fill && range.start < self.awaited_end {
            self.lost_at = Some(range.start);
        }
        self.awaited_end = range.end;
    }

    /// The end of what may be fetched when the next byte to send is at `next`.
    #[inline]
    pub(super) fn limit(&self, next: u64, block_bytes: u64) -> u64 {
        let Some(lost_at) = self.lost_at else { return u64::MAX };
        let size = ((next - lost_at) / 2).max(block_bytes / WINDOW_MIN_DIVISOR);
        stepped_end(next, size, block_bytes)
    }
}
