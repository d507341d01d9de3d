//! A reference implementation of each policy, with linear searches, no linked lists and no redundant state. They are
//! slow, but easy to verify.

use std::collections::BTreeMap;

use crate::policy::eviction::EvictionKind;
use crate::policy::sketch::Key;
use crate::store::BlockId;

pub(super) type MayLeave<'a> = &'a dyn Fn(BlockId) -> bool;

/// A policy that addresses blocks by ID.
pub(super) trait Oracle {
    fn insert(&mut self, id: BlockId, weight_bytes: u64);
    fn touch(&mut self, id: BlockId);
    fn evict(&mut self, may_leave: MayLeave<'_>) -> Option<BlockId>;
    /// All its queues. Each block is in exactly one.
    fn queues(&mut self) -> Vec<&mut Queue>;
    /// Called before a block is removed.
    fn forget(&mut self, _: BlockId) {}

    fn grow(&mut self, id: BlockId, weight_bytes: u64) {
        let queues = self.queues();
        let block = queues.into_iter().flatten().find(|block| block.id == id);
        block.expect("it is held").weight_bytes += weight_bytes;
    }

    fn remove(&mut self, id: BlockId) {
        self.forget(id);
        self.queues().into_iter().for_each(|queue| queue.retain(|block| block.id != id));
    }
}

pub(super) fn oracle(kind: EvictionKind) -> Box<dyn Oracle> {
    match kind {
        EvictionKind::Fifo => Box::new(OneQueue { queue: Queue::new(), is_lru: false }),
        EvictionKind::Lru => Box::new(OneQueue { queue: Queue::new(), is_lru: true }),
        EvictionKind::Sieve => Box::<Sieve>::default(),
        EvictionKind::S3Fifo => Box::<S3Fifo>::default(),
        EvictionKind::WTinyLfu => Box::new(TinyLfu::new()),
    }
}

pub(super) struct Block {
    id: BlockId,
    weight_bytes: u64,
    reads: u32,
}

/// Blocks, the oldest first.
type Queue = Vec<Block>;

fn weight_bytes(queue: &Queue) -> u64 {
    queue.iter().map(|block| block.weight_bytes).sum()
}

fn take(queue: &mut Queue, id: BlockId) -> Option<Block> {
    let at = queue.iter().position(|block| block.id == id)?;
    Some(queue.remove(at))
}

/// Rotates the queue until its first evictable block is at the front.
fn front(queue: &mut Queue, may_leave: MayLeave<'_>) -> Option<BlockId> {
    let at = queue.iter().position(|block| may_leave(block.id))?;
    queue.rotate_left(at);
    Some(queue[0].id)
}

struct OneQueue {
    queue: Queue,
    is_lru: bool,
}

impl Oracle for OneQueue {
    fn insert(&mut self, id: BlockId, weight_bytes: u64) {
        self.queue.push(Block { id, weight_bytes, reads: 0 });
    }

    fn touch(&mut self, id: BlockId) {
        if self.is_lru {
            let block = take(&mut self.queue, id).expect("it is held");
            self.queue.push(block);
        }
    }

    fn evict(&mut self, may_leave: MayLeave<'_>) -> Option<BlockId> {
        front(&mut self.queue, may_leave)?;
        Some(self.queue.remove(0).id)
    }

    fn queues(&mut self) -> Vec<&mut Queue> {
        vec![&mut self.queue]
    }
}

#[derive(Default)]
struct Sieve {
    queue: Queue,
    hand: Option<BlockId>,
}

impl Sieve {
    fn next_of(&self, id: BlockId) -> Option<BlockId> {
        let at = self.queue.iter().position(|block| block.id == id)?;
        self.queue.get(at + 1).map(|block| block.id)
    }
}

impl Oracle for Sieve {
    fn insert(&mut self, id: BlockId, weight_bytes: u64) {
        self.queue.push(Block { id, weight_bytes, reads: 0 });
    }

    fn touch(&mut self, id: BlockId) {
        self.queue.iter_mut().filter(|block| block.id == id).for_each(|block| block.reads = 1);
    }

    fn forget(&mut self, id: BlockId) {
        if self.hand == Some(id) {
            self.hand = self.next_of(id);
        }
    }

    fn evict(&mut self, may_leave: MayLeave<'_>) -> Option<BlockId> {
        if !self.queue.iter().any(|block| may_leave(block.id)) {
            return None;
        }
        loop {
            let id = self.hand.unwrap_or(self.queue[0].id);
            self.hand = self.next_of(id);
            let block = self.queue.iter_mut().find(|block| block.id == id)?;
            match (may_leave(id), block.reads) {
                (true, 0) => return take(&mut self.queue, id).map(|block| block.id),
                (true, _) => block.reads = 0,
                (false, _) => {}
            }
        }
    }

    fn queues(&mut self) -> Vec<&mut Queue> {
        vec![&mut self.queue]
    }
}

#[derive(Default)]
struct S3Fifo {
    small: Queue,
    main: Queue,
    /// IDs in eviction order, and whether each entry is still valid.
    ghosts: Vec<(BlockId, bool)>,
}

impl S3Fifo {
    fn evict_small(&mut self, keeps_a_third: bool, may_leave: MayLeave<'_>) -> Option<BlockId> {
        for _ in 0..self.small.len() {
            if keeps_a_third && 2 * weight_bytes(&self.small) < weight_bytes(&self.main) {
                return None;
            }
            let block = self.small.remove(0);
            if !may_leave(block.id) {
                self.small.push(block);
            } else if block.reads >= 1 {
                self.main.push(Block { reads: block.reads - 1, ..block });
            } else {
                self.take_ghost(block.id);
                self.ghosts.push((block.id, true));
                let surplus =
                    self.ghosts.len().saturating_sub(self.small.len() + self.main.len() + 1);
                self.ghosts.drain(..surplus);
                return Some(block.id);
            }
        }
        None
    }

    fn evict_main(&mut self, may_leave: MayLeave<'_>) -> Option<BlockId> {
        for _ in 0..4 * self.main.len() {
            let block = self.main.remove(0);
            if may_leave(block.id) && block.reads == 0 {
                return Some(block.id);
            }
            self.main.push(Block { reads: block.reads.saturating_sub(1), ..block });
        }
        None
    }

    fn take_ghost(&mut self, id: BlockId) -> bool {
        let ghost = self.ghosts.iter_mut().find(|(ghost, is_live)| *ghost == id && *is_live);
        ghost.map(|(_, is_live)| *is_live = false).is_some()
    }
}

impl Oracle for S3Fifo {
    fn insert(&mut self, id: BlockId, weight_bytes: u64) {
        let block = Block { id, weight_bytes, reads: 0 };
        if self.take_ghost(id) { self.main.push(block) } else { self.small.push(block) }
    }

    fn touch(&mut self, id: BlockId) {
        let blocks = self.small.iter_mut().chain(&mut self.main);
        blocks
            .filter(|block| block.id == id)
            .for_each(|block| block.reads = 3.min(block.reads + 1));
    }

    fn evict(&mut self, may_leave: MayLeave<'_>) -> Option<BlockId> {
        self.evict_small(true, may_leave)
            .or_else(|| self.evict_main(may_leave))
            .or_else(|| self.evict_small(false, may_leave))
            .or_else(|| self.evict_main(may_leave))
    }

    fn queues(&mut self) -> Vec<&mut Queue> {
        vec![&mut self.small, &mut self.main]
    }
}

struct TinyLfu {
    window: Queue,
    candidates: Queue,
    probation: Queue,
    protected: Queue,
    /// The sketch's counters, by row and column.
    counts: BTreeMap<(usize, usize), u32>,
    columns: usize,
    counted: usize,
    has_evicted: bool,
}

impl TinyLfu {
    fn new() -> TinyLfu {
        TinyLfu {
            window: Queue::new(),
            candidates: Queue::new(),
            probation: Queue::new(),
            protected: Queue::new(),
            counts: BTreeMap::new(),
            columns: 128,
            counted: 0,
            has_evicted: false,
        }
    }

    fn weight_bytes(&self) -> u64 {
        weight_bytes(&self.window) + self.main_bytes()
    }

    fn main_bytes(&self) -> u64 {
        [&self.candidates, &self.probation, &self.protected].into_iter().map(weight_bytes).sum()
    }

    fn counters(&self, id: BlockId) -> [(usize, usize); 4] {
        let key = Key::of(id, 0);
        std::array::from_fn(|row| (row, key.column(row, self.columns)))
    }

    fn frequency(&self, id: BlockId) -> u32 {
        let counters = self.counters(id);
        let counts = counters.iter().map(|at| self.counts.get(at).copied().unwrap_or(0));
        counts.min().unwrap_or(0)
    }

    fn count(&mut self, id: BlockId) {
        let least = self.frequency(id);
        for at in self.counters(id) {
            let count = self.counts.entry(at).or_default();
            *count = (*count).max((least + 1).min(15));
        }
        self.counted += 1;
        if self.counted >= self.columns / 8 * 10 {
            self.counts.values_mut().for_each(|count| *count /= 2);
            self.counted /= 2;
        }
    }

    fn widen(&mut self, blocks: usize) {
        while self.columns < 8 * blocks {
            for ((row, column), count) in self.counts.clone() {
                self.counts.insert((row, column + self.columns), count);
            }
            self.columns *= 2;
        }
    }

    fn settle_window(&mut self) {
        while self.window.len() > 1 && weight_bytes(&self.window) * 100 > self.weight_bytes() {
            let block = self.window.remove(0);
            self.candidates.push(block);
        }
    }
}

impl Oracle for TinyLfu {
    fn insert(&mut self, id: BlockId, weight_bytes: u64) {
        if self.has_evicted {
            self.probation.append(&mut self.candidates);
            self.has_evicted = false;
        }
        self.window.push(Block { id, weight_bytes, reads: 0 });
        let blocks: usize = self.queues().iter().map(|queue| queue.len()).sum();
        self.widen(blocks);
        self.count(id);
        self.settle_window();
    }

    fn touch(&mut self, id: BlockId) {
        self.count(id);
        if let Some(block) = take(&mut self.window, id) {
            self.window.push(block);
            return;
        }
        let mut queues = [&mut self.candidates, &mut self.probation, &mut self.protected];
        let block = queues.iter_mut().find_map(|queue| take(queue, id)).expect("it is held");
        self.protected.push(block);
        while weight_bytes(&self.protected) * 5 > self.main_bytes() * 4 {
            let block = self.protected.remove(0);
            self.probation.push(block);
        }
    }

    fn grow(&mut self, id: BlockId, weight_bytes: u64) {
        let queues = self.queues();
        let block = queues.into_iter().flatten().find(|block| block.id == id);
        block.expect("it is held").weight_bytes += weight_bytes;
        self.settle_window();
    }

    fn evict(&mut self, may_leave: MayLeave<'_>) -> Option<BlockId> {
        self.has_evicted = true;
        while self.candidates.first().is_some_and(|block| !may_leave(block.id)) {
            let block = self.candidates.remove(0);
            self.probation.push(block);
        }
        let candidate = self.candidates.first().map(|block| block.id);
        let victim =
            front(&mut self.probation, may_leave).or_else(|| front(&mut self.protected, may_leave));
        let leaves = match (candidate, victim) {
            (Some(candidate), Some(victim)) => {
                if self.frequency(candidate) > self.frequency(victim) {
                    let block = self.candidates.remove(0);
                    self.probation.push(block);
                    victim
                } else {
                    candidate
                }
            }
            (one, other) => one.or(other).or_else(|| front(&mut self.window, may_leave))?,
        };
        self.remove(leaves);
        Some(leaves)
    }

    fn queues(&mut self) -> Vec<&mut Queue> {
        vec![&mut self.window, &mut self.candidates, &mut self.probation, &mut self.protected]
    }
}
