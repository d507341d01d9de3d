//! The read-ahead window of one column. It opens when two of the column's chunks have been read whole, and widens as
//! prefetched chunks are read. A chunk keeps its place in the window until it is read, so prefetch stops by itself
//! where the engine prunes.
//!
//! With several readers, each one's cursor fetches ahead within its file, and the window covers the first chunks of
//! the files that come next.

use std::time::Duration;

use nilas_base::{ByteRange, MIB, Monotonic};
use nilas_cache::port::scan::Credit;

use super::cursor::Cursors;
use super::{Name, RETENTION, SCAN_PAUSE_MAX};

const WINDOW_CHUNKS_MIN: usize = 2;
const WINDOW_CHUNKS_MAX: usize = 16;
/// The most chunks that a window gains because its readers outrun it.
const EXTRA_CHUNKS_MAX: usize = 240;
/// The cursors of a column share this many full windows.
const CURSOR_WINDOWS: usize = 8;
/// A scan is long once it has read this many full windows.
const LONG_SCAN_WINDOWS: usize = 8;
/// A window larger than `WINDOW_CHUNKS_MIN` is limited to this many bytes.
const WINDOW_BYTES_MAX: u64 = 16 * MIB;
/// How long after a cold read the window is refilled, as credit is earned and further files are opened.
pub(super) const REFILL_TIME: Duration = Duration::from_secs(5);
/// A request is reported before its misses. So a prefetch counts as used only if none has followed within this time.
const CONFIRMATION_TIME: Duration = Duration::from_millis(20);

/// A chunk, and when something happened to it.
#[derive(Clone)]
pub(super) struct Position {
    pub(super) name: Name,
    pub(super) range: ByteRange,
    pub(super) at: Monotonic,
}

impl Position {
    pub(super) fn is(&self, name: &Name, range: ByteRange) -> bool {
        self.range.start == range.start && self.name == *name
    }
}

struct Prefetched {
    position: Position,
    cost_bytes: u64,
    /// Such a chunk takes no place in the window.
    is_for_cursor: bool,
}

/// The free part of a window.
pub(super) struct Wanted {
    /// The chunk after which to fetch.
    pub(super) after: Position,
    pub(super) count: usize,
    /// The chunks that the window already has.
    pub(super) unread: usize,
}

#[derive(Default)]
pub(super) struct Column {
    last_read_at: Option<Monotonic>,
    /// Whether the last chunk was read soon after another.
    is_scanned: bool,
    /// The last chunk that was read and had to come from the origin.
    cold: Option<Position>,
    unread: Vec<Prefetched>,
    /// Prefetched chunks that have just been requested, but may have been evicted before the request.
    unconfirmed: Vec<Prefetched>,
    /// Prefetched chunks that this scan has read.
    hits: usize,
    /// Widens the window for many readers of small files, in which no cursor gets started.
    extra_chunks: usize,
    pub(super) cursors: Cursors,
}

impl Column {
    /// A chunk has been read whole. See [`Cursors::advance`] for `next_start`.
    pub(super) fn note_read(&mut self, read: Position, next_start: Option<u64>) {
        self.is_scanned = self.last_read_at.is_some_and(|at| read.at.since(at) <= SCAN_PAUSE_MAX);
        self.last_read_at = self.last_read_at.max(Some(read.at));
        if !self.is_scanned {
            (self.hits, self.extra_chunks, self.cursors) = (0, 0, Cursors::default());
        }
        self.cursors.advance(&read, next_start);
        if let Some(index) = self.find(&read.name, read.range) {
            let mut prefetched = self.unread.swap_remove(index);
            prefetched.position.at = read.at;
            self.unconfirmed.push(prefetched);
            self.hits += 1;
            self.cursors.note_cold(&read);
            self.cold = Some(read);
        }
    }

    /// A chunk has been read whole, with a miss.
    pub(super) fn note_cold_read(&mut self, read: Position) {
        let chunks_max = chunks_max(read.range) + self.extra_chunks;
        // The window has its full size, and yet it is emptied faster than it is filled.
        if self.hits >= chunks_max && self.unread_in_window() < chunks_max {
            self.extra_chunks = EXTRA_CHUNKS_MAX.min(self.extra_chunks + 1);
        }
        self.cursors.note_cold(&read);
        self.cold = Some(read);
    }

    /// Records a client's miss in a chunk. If those bytes had been prefetched, the prefetch was wasted.
    pub(super) fn note_miss(&mut self, chunk: &Position, missed: ByteRange) {
        let mut all = self.unread.iter_mut().chain(&mut self.unconfirmed);
        if let Some(prefetched) = all.find(|it| it.position.is(&chunk.name, chunk.range))
            && prefetched.position.range.intersection(missed).is_some()
        {
            prefetched.cost_bytes = 0;
            self.hits = 0;
        }
    }

    /// Refunds the prefetches that were used. Returns whether there were any.
    pub(super) fn confirm(&mut self, now: Monotonic, credit: &Credit) -> bool {
        let before = self.unconfirmed.len();
        let is_due = |it: &mut Prefetched| now.since(it.position.at) >= CONFIRMATION_TIME;
        for Prefetched { position, cost_bytes, .. } in self.unconfirmed.extract_if(.., is_due) {
            credit.refund(cost_bytes);
            credit.earn(cost_bytes.min(position.range.len()));
        }
        self.unconfirmed.len() < before
    }

    pub(super) fn note_prefetch(
        &mut self,
        position: Position,
        cost_bytes: u64,
        is_for_cursor: bool,
    ) {
        self.unread.push(Prefetched { position, cost_bytes, is_for_cursor });
    }

    pub(super) fn is_prefetched(&self, name: &Name, range: ByteRange) -> bool {
        self.find(name, range).is_some()
    }

    /// Returns the free part of the window, or `None` if nothing should be fetched.
    pub(super) fn wanted(&self, now: Monotonic) -> Option<Wanted> {
        let cold = self.cold.as_ref()?;
        let window =
            (WINDOW_CHUNKS_MIN + self.hits).min(chunks_max(cold.range) + self.extra_chunks);
        let unread = self.unread_in_window();
        let count = window.saturating_sub(unread);
        (self.is_scanned && count > 0 && now.since(cold.at) <= REFILL_TIME).then(|| Wanted {
            after: cold.clone(),
            count,
            unread,
        })
    }

    /// How many chunks after `chunk` may be prefetched for each of `readers` readers.
    pub(super) fn cursor_depth(&self, chunk: ByteRange, readers: usize) -> usize {
        let share = CURSOR_WINDOWS * chunks_max(chunk) / readers.max(CURSOR_WINDOWS);
        (WINDOW_CHUNKS_MIN + self.hits / readers).min(share.max(WINDOW_CHUNKS_MIN))
    }

    pub(super) fn unread_bytes(&self) -> u64 {
        self.unread.iter().map(|it| it.position.range.len()).sum()
    }

    fn unread_in_window(&self) -> usize {
        self.unread.iter().filter(|it| !it.is_for_cursor).count()
    }

    /// Whether a chunk may be fetched although nobody is known to scan the column.
    pub(super) fn allows_guess(&self) -> bool {
        self.unread.is_empty()
    }

    /// Whether the scan has used so many prefetches that a wasted window would hardly count.
    pub(super) fn is_long_scan(&self) -> bool {
        self.hits >= LONG_SCAN_WINDOWS * WINDOW_CHUNKS_MAX
    }

    pub(super) fn expire(&mut self, now: Monotonic) {
        self.cursors.expire(now);
        let before = self.unread.len();
        self.unread.retain(|it| now.since(it.position.at) <= RETENTION);
        if self.unread.len() < before {
            self.hits = 0;
        }
    }

    fn find(&self, name: &Name, range: ByteRange) -> Option<usize> {
        self.unread.iter().position(|it| it.position.is(name, range))
    }
}

/// The size of a full window of chunks like this one.
fn chunks_max(chunk: ByteRange) -> usize {
    ((WINDOW_BYTES_MAX / chunk.len().max(1)) as usize).clamp(WINDOW_CHUNKS_MIN, WINDOW_CHUNKS_MAX)
}
