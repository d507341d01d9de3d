//! The read-ahead window of an open-ended response: how far the node may fetch. It does no I/O; `open_ended` applies
//! it.
//!
//! The window starts at one block, and grows with the bytes that the client has consumed, up to 52 blocks. Beyond the
//! first block, the node is therefore ahead of the client by no more than the client has consumed, and a client that
//! disconnects has caused at most twice its bytes to be fetched. Two predictions change that rule:
//!
//! - A *head start* lets a likely download begin at full speed.
//! - A *boundary* is where the client will probably disconnect. Nothing beyond it is fetched until the client has
//!   reached it and stayed connected for a while.

use nilas_base::ByteRange;

use crate::mutation::ReadAheadMutation;
use crate::owner::fill::parts::{BLOCKS_AHEAD_MAX, part_bytes_max};

/// How many blocks are fetched ahead for a client that waits for the origin. At 30 ms of latency and 90 MB/s for each
/// connection, twelve parts of 8 MiB give about 800 MB/s.
pub(super) const FAST_BLOCKS_AHEAD_MAX: u32 = 48;
/// Beyond a column chunk's end, the window restarts at a block divided by this.
const PROBE_DIVISOR: u64 = 16;
/// The window also covers what is sent but not yet taken. Otherwise a download would have fewer requests in flight.
const BLOCKS_IN_SOCKETS: u64 = 4;

/// The read-ahead window of one response. All positions are offsets in the object.
#[derive(Clone, Copy, Debug)]
pub(super) struct Window {
    pub(super) block_bytes: u64,
    /// The response's bytes.
    bytes: ByteRange,
    /// The window grows with the bytes that the client has consumed beyond this offset.
    grows_from: u64,
    size_min: u64,
    head_start_end: u64,
    boundary: Option<Boundary>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Boundary {
    /// The end of the column chunks that the client probably wants.
    Chunks(u64),
    /// The end of the cached bytes, which an earlier client like this one did not need to exceed.
    Cached(u64),
}

impl Window {
    pub(super) fn new(bytes: ByteRange, block_bytes: u64) -> Window {
        Window {
            block_bytes,
            bytes,
            grows_from: bytes.start,
            size_min: block_bytes,
            head_start_end: bytes.start + block_bytes,
            boundary: None,
        }
    }

    pub(super) fn set_boundary(&mut self, boundary: Boundary) {
        self.boundary = Some(boundary);
    }

    /// Where the client is expected to stop.
    pub(super) fn expected_end(&self) -> u64 {
        match self.boundary {
            Some(Boundary::Chunks(end) | Boundary::Cached(end)) => end,
            None => self.bytes.end,
        }
    }

    /// The blocks of head start that would be of use, beyond the one that every response gets.
    pub(super) fn head_start_wanted(&self) -> u64 {
        let rest = self.expected_end().saturating_sub(self.head_start_end);
        rest.div_ceil(self.block_bytes).min(BLOCKS_AHEAD_MAX.into())
    }

    pub(super) fn add_head_start(&mut self, blocks: u64) {
        self.head_start_end += blocks * self.block_bytes;
    }

    /// The client has shown that it wants more than was expected.
    pub(super) fn pass_boundary(&mut self) {
        if let Some(Boundary::Chunks(end)) = self.boundary.take() {
            (self.grows_from, self.head_start_end) = (end, end);
            self.size_min = self.probe_bytes();
        }
    }

    /// The smallest window.
    pub(super) fn probe_bytes(&self) -> u64 {
        self.block_bytes / PROBE_DIVISOR
    }

    /// The most bytes that count as unread in a client's socket.
    pub(super) fn unread_bytes_max(&self) -> u64 {
        (u64::from(BLOCKS_AHEAD_MAX) + BLOCKS_IN_SOCKETS) * self.block_bytes / 2
    }

    fn size_max(&self) -> u64 {
        (u64::from(FAST_BLOCKS_AHEAD_MAX) + BLOCKS_IN_SOCKETS) * self.block_bytes
    }

    /// The end of what may be fetched once the client has taken the bytes before `taken_end`.
    pub(super) fn limit(&self, taken_end: u64) -> u64 {
        if ReadAheadMutation::IgnoresClient.is_planted() {
            return self.bytes.end;
        }
        let size = taken_end.saturating_sub(self.grows_from).clamp(self.size_min, self.size_max());
        let earned_end = stepped_end(taken_end, size, part_bytes_max(self.block_bytes));
        earned_end.max(self.head_start_end).min(self.expected_end())
    }
}

/// The end of a window of `size` bytes from `start`. It moves in steps of about that size, since each step is an origin
/// request.
pub(super) fn stepped_end(start: u64, size: u64, step_max: u64) -> u64 {
    let step = step_max.min(1 << size.ilog2());
    (start + size) / step * step
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const BLOCK: u64 = 2 << 20;

    fn window(start: u64) -> Window {
        Window::new(ByteRange::new(start, 1 << 40), BLOCK)
    }

    proptest! {
        #[test]
        fn the_limit_is_ahead_of_the_client_by_no_more_than_it_has_taken(
            start in 0..100 * BLOCK,
            taken in 0..100 * BLOCK,
        ) {
            let ahead = window(start).limit(start + taken).checked_sub(start + taken);
            prop_assert!(ahead.is_some_and(|ahead| ahead > 0 && ahead <= taken.clamp(BLOCK, 52 * BLOCK)));
        }

        #[test]
        fn beyond_a_chunk_the_window_grows_from_a_probe(end in 5..100 * BLOCK, beyond in 0..100 * BLOCK) {
            let mut window = window(4);
            window.set_boundary(Boundary::Chunks(end));
            window.add_head_start(window.head_start_wanted());
            prop_assert_eq!(window.limit(4), end.min(4 + 17 * BLOCK));
            prop_assert_eq!(window.limit(end + beyond), end);
            window.pass_boundary();
            let ahead = window.limit(end + beyond).checked_sub(end + beyond);
            prop_assert!(ahead.is_some_and(|ahead| ahead > 0 && ahead <= beyond.max(BLOCK / 16)));
        }
    }

    #[test]
    fn a_download_keeps_its_window_at_the_end_of_the_cached_bytes() {
        let mut window = window(0);
        window.set_boundary(Boundary::Cached(20 * BLOCK));
        assert_eq!(window.limit(20 * BLOCK), 20 * BLOCK);
        window.pass_boundary();
        assert_eq!(window.limit(20 * BLOCK), 40 * BLOCK);
    }
}
