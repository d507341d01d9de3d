//! The positions of the tasks that scan one column at the same time, each in its own file or split. Requests do not
//! name their task, so a read continues the cursor that stands in the previous row group of its file.

use nilas_base::Monotonic;

use super::SCAN_PAUSE_MAX;
use super::column::{Position, REFILL_TIME};

/// The limit on cursors of one column. A new cursor replaces the least recently used one.
const CURSORS_MAX: usize = 512;
/// How many new cursors in a row may be assumed to be sequential.
const ASSUMPTIONS_MAX: usize = 64;

pub(super) struct Cursor {
    /// The last chunk that was read.
    pub(super) position: Position,
    /// Where the column's next chunk starts.
    next_start: u64,
    /// Whether the reader is expected to read that chunk.
    is_sequential: bool,
    /// Whether the last chunk came from the origin, and the following ones may still have to be requested.
    pub(super) needs_plan: bool,
}

#[derive(Default)]
pub(super) struct Cursors {
    /// In the order of their last reads.
    pub(super) all: Vec<Cursor>,
    /// Each sequential read allows the assumption that one new cursor is sequential too.
    assumptions: usize,
}

impl Cursor {
    pub(super) fn is_scanning(&self, now: Monotonic) -> bool {
        self.is_sequential && now.since(self.position.at) <= REFILL_TIME
    }
}

impl Cursors {
    /// A chunk has been read whole. `next_start` is `None` if its column has no unread chunk right after it.
    pub(super) fn advance(&mut self, read: &Position, next_start: Option<u64>) {
        let precedes =
            |it: &Cursor| it.next_start == read.range.start && it.position.name == read.name;
        let previous = self.all.iter().position(precedes).map(|index| self.all.remove(index));
        let is_sequential = previous.is_some() || self.assumptions > 0;
        self.assumptions = match previous {
            Some(_) => ASSUMPTIONS_MAX.min(self.assumptions + 1),
            None => self.assumptions.saturating_sub(1),
        };
        let Some(next_start) = next_start else { return };
        if self.all.len() == CURSORS_MAX {
            self.all.remove(0);
        }
        let position = read.clone();
        self.all.push(Cursor { position, next_start, is_sequential, needs_plan: false });
    }

    /// A chunk that was read has come from the origin, by a miss or a prefetch.
    pub(super) fn note_cold(&mut self, read: &Position) {
        if let Some(cursor) = self.all.iter_mut().rfind(|it| it.position.is(&read.name, read.range))
        {
            cursor.needs_plan = true;
        }
    }

    /// The number of tasks that scan the column; at least one.
    pub(super) fn readers(&self, now: Monotonic) -> usize {
        self.all.iter().filter(|it| it.is_scanning(now)).count().max(1)
    }

    pub(super) fn expire(&mut self, now: Monotonic) {
        self.all.retain(|it| now.since(it.position.at) <= SCAN_PAUSE_MAX);
    }
}
