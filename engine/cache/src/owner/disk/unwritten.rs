//! Runs that were cached in memory but not written to the device, because admission declined them or the backlog was
//! full. A clean shutdown writes those that memory still holds, so that they are hits after the restart too.

use std::collections::VecDeque;

use nilas_base::ByteRange;
use nilas_shards::area::LogPosition;
use nilas_shards::store::BlockId;

/// What the allocator adds to an identity, about.
const ALLOCATION_BYTES: usize = 16;

/// A run of a block, with all that is needed to write it.
#[derive(Debug)]
pub(crate) struct UnwrittenRun {
    pub block: BlockId,
    pub identity: Box<[u8]>,
    pub range: ByteRange,
    /// The end of the log of the block's hashed area when the run arrived.
    pub position: LogPosition,
}

/// The unwritten runs of one store, within a memory budget.
#[derive(Debug)]
pub(crate) struct Unwritten {
    recent: Queue,
    /// Runs that were still in memory when they left `recent`, so that a scan does not displace hot runs.
    survivors: Queue,
    queue_bytes_max: usize,
}

/// Runs, the oldest first.
#[derive(Debug, Default)]
struct Queue {
    runs: VecDeque<UnwrittenRun>,
    bytes: usize,
}

impl Unwritten {
    pub(crate) fn new(bytes_max: u64) -> Unwritten {
        let queue_bytes_max = usize::try_from(bytes_max / 2).unwrap_or(usize::MAX);
        Unwritten { recent: Queue::default(), survivors: Queue::default(), queue_bytes_max }
    }

    pub(crate) fn memory_bytes(&self) -> u64 {
        (self.recent.bytes + self.survivors.bytes) as u64
    }

    /// Adds a run, and forgets the oldest where the budget requires it.
    pub(crate) fn push(&mut self, run: UnwrittenRun, is_in_memory: impl Fn(&UnwrittenRun) -> bool) {
        self.recent.push(run);
        while let Some(old) = self.recent.pop_above(self.queue_bytes_max) {
            if is_in_memory(&old) {
                self.survivors.push(old);
                while self.survivors.pop_above(self.queue_bytes_max).is_some() {}
            }
        }
    }

    pub(crate) fn pop_newest(&mut self) -> Option<UnwrittenRun> {
        self.recent.pop_newest().or_else(|| self.survivors.pop_newest())
    }
}

impl UnwrittenRun {
    fn weight_bytes(&self) -> usize {
        // A queue grows by doubling.
        2 * size_of::<UnwrittenRun>() + self.identity.len() + ALLOCATION_BYTES
    }
}

impl Queue {
    fn push(&mut self, run: UnwrittenRun) {
        self.bytes += run.weight_bytes();
        self.runs.push_back(run);
    }

    /// Removes the oldest run if the queue is larger than `bytes_max`.
    fn pop_above(&mut self, bytes_max: usize) -> Option<UnwrittenRun> {
        if self.bytes <= bytes_max {
            return None;
        }
        self.runs.pop_front().inspect(|run| self.bytes -= run.weight_bytes())
    }

    fn pop_newest(&mut self) -> Option<UnwrittenRun> {
        self.runs.pop_back().inspect(|run| self.bytes -= run.weight_bytes())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_scan_stays_within_the_budget_and_leaves_the_newest_and_the_hot_runs() {
        let mut unwritten = Unwritten::new(8 << 10);
        for index in 0..1000 {
            let run = UnwrittenRun {
                block: BlockId { version: [0; 16], index },
                identity: [0; 100].into(),
                range: ByteRange::new(0, 1),
                position: LogPosition::default(),
            };
            unwritten.push(run, |old| old.block.index < 2);
            assert!(unwritten.memory_bytes() <= 8 << 10);
        }
        let left: Vec<u32> =
            std::iter::from_fn(|| unwritten.pop_newest()).map(|it| it.block.index).collect();
        assert!(left.starts_with(&[999, 998, 997]) && left.ends_with(&[1, 0]), "{left:?}");
        assert_eq!(unwritten.memory_bytes(), 0);
    }
}
