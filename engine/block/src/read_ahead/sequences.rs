//! Finds sequential readers among the reads of all connections to a device, without I/O.
//!
//! Reads that touch end to start are joined into a *sequence*. A read that overtakes another is joined when the gap
//! closes, so reordering needs no tolerance that random reads could fall into. A sequence's *window* is the range after
//! it that is loaded. It is never longer than the sequence, so a reader that stops wastes at most what it has read.

use nilas_base::{ByteRange, Monotonic};

use crate::format::{ChunkMap, PACK_CHUNKS_MAX, Run};

/// The sequences of a device, including those of a single read. Every read searches them.
const SEQUENCES_MAX: usize = 32;
/// The reads of a sequence before it gets a window. Two or three random reads touch too often.
const READS_MIN: u32 = 4;
/// The consecutive reads that can overtake another one and still be joined to its sequence.
const OVERTAKING_READS_MAX: u32 = 32;
/// The runs in a window. Each takes its own origin request, and a fragmented device has one for every chunk.
pub(super) const WINDOW_RUNS_MAX: usize = 32;
/// A window moves when one part in so many of it has been read, which keeps the origin's requests large.
const WINDOW_STEPS: u64 = 4;

/// The most recently extended one is last.
#[derive(Default)]
pub(crate) struct Sequences(Vec<Sequence>);

/// See the module.
#[derive(Default)]
pub(super) struct Sequence {
    start: u64,
    end: u64,
    reads: u32,
    window_end: u64,
    /// The window moves when `end` reaches this offset.
    next_step: u64,
    /// Until when it is counted among the node's readers.
    pub(super) counted_until: Option<Monotonic>,
}

impl Sequences {
    /// Notes a read, and returns its sequence if the window is due to move.
    pub(super) fn note(&mut self, read: ByteRange) -> Option<&mut Sequence> {
        if read.is_empty() {
            return None;
        }
        let before = self.take(|it| it.end == read.start);
        let is_continued = before.is_some();
        let mut sequence = before.unwrap_or(Sequence { start: read.start, ..Sequence::default() });
        sequence.end = read.end;
        sequence.reads = sequence.reads.saturating_add(1);
        // What follows may instead be an earlier pass, or another reader's part. Those are longer.
        if let Some(after) =
            self.take(|it| it.start == read.end && it.reads <= OVERTAKING_READS_MAX)
        {
            sequence.end = after.end;
            sequence.reads = sequence.reads.saturating_add(after.reads);
        }
        if self.0.len() == SEQUENCES_MAX {
            self.0.remove(0);
        }
        self.0.push(sequence);
        self.0
            .last_mut()
            .filter(|it| is_continued && it.reads >= READS_MIN && it.end >= it.next_step)
    }

    fn take(&mut self, is_wanted: impl Fn(&Sequence) -> bool) -> Option<Sequence> {
        self.0.iter().rposition(is_wanted).map(|index| self.0.remove(index))
    }
}

impl Sequence {
    pub(super) fn read_bytes(&self) -> u64 {
        self.end - self.start
    }

    /// Moves the window, and returns the runs to load, the nearest first.
    pub(super) fn advance(&mut self, map: &ChunkMap, window_bytes_max: u64) -> Vec<Run> {
        let runs = |start, end| map.runs(ByteRange::new(start, end), PACK_CHUNKS_MAX as u32);
        let limit = self.end + self.read_bytes().min(window_bytes_max);
        let end = runs(self.end, limit).nth(WINDOW_RUNS_MAX).map_or(limit, |run| run.offset);
        let requested_end = self.window_end.clamp(self.end, end);
        self.window_end = self.window_end.max(end);
        self.next_step = self.end + (end - self.end) / WINDOW_STEPS;
        if requested_end <= self.next_step {
            return runs(self.end, end).collect();
        }
        // The nearest part is requested a second time, which costs nothing if it is cached. A busy cache may have
        // declined it, and the reader would then wait for the origin at every read of a whole window.
        runs(self.end, self.next_step).chain(runs(requested_end, end)).collect()
    }
}
