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

const SMALL: usize = 0;
const MAIN: usize = 1;
const DECLINED: usize = 2;

#[derive(Clone, Copy)]
struct History {
    used_at: u64,
    interval: u64,
    has_returned: bool,
}

#[derive(Default)]
struct S3Fifo {
    queues: [Queue; 3],
    /// Of every block that was ever held.
    histories: BTreeMap<BlockId, History>,
    /// IDs in eviction order, and whether each entry is still valid.
    ghosts: Vec<(BlockId, bool)>,
    hand: Option<BlockId>,
    now: u64,
    slack_bytes: u64,
}

impl S3Fifo {
    fn blocks(&self) -> usize {
        self.queues.iter().map(Vec::len).sum()
    }

    fn third(&self) -> u64 {
        self.queues.iter().map(weight_bytes).sum::<u64>().div_ceil(3)
    }

    fn declined_share(&self) -> u64 {
        self.queues.iter().map(weight_bytes).sum::<u64>() / 32
    }

    fn after_in_main(&self, id: BlockId) -> Option<BlockId> {
        self.queues[MAIN].iter().skip_while(|block| block.id != id).nth(1).map(|block| block.id)
    }

    /// Moves a block to the end of a queue, and takes some of its reads.
    fn shift(&mut self, id: BlockId, to: usize, reads: u32) {
        self.forget(id);
        let block = self.queues.iter_mut().find_map(|queue| take(queue, id)).expect("it is held");
        self.queues[to].push(Block { reads: block.reads.saturating_sub(reads), ..block });
    }

    fn yields(&self, id: BlockId, interval: u64) -> bool {
        let own = self.histories[&id];
        let idle = self.now - own.used_at;
        idle > interval && (idle > 3 * interval || idle > 3 * own.interval)
    }

    fn makes_room(&mut self, interval: u64, is_first_return: bool) -> bool {
        let [small, main, declined] = self.queues.each_ref().map(weight_bytes);
        let share = self.declined_share();
        let has_room = match is_first_return {
            true => interval <= (2 * self.blocks() as u64).div_ceil(3) || small > main + declined,
            false => small > self.third() + share || declined > share + self.slack_bytes,
        };
        if has_room {
            return true;
        }
        while let Some(block) = self.queues[SMALL].first().filter(|block| block.reads > 0) {
            self.shift(block.id, MAIN, 1);
        }
        let [of_small, of_main, _] = self.queues.each_ref().map(|it| it.first().map(|it| it.id));
        let mut yielding = of_small.filter(|id| self.yields(*id, interval));
        if let (None, Some(id)) = (yielding, self.hand.or(of_main)) {
            self.hand = self.after_in_main(id);
            yielding = self.yields(id, interval).then_some(id);
        }
        yielding.inspect(|id| self.shift(*id, DECLINED, 7)).is_some()
    }

    fn bury(&mut self, id: BlockId) -> BlockId {
        self.ghosts.push((id, true));
        self.ghosts.drain(..self.ghosts.len().saturating_sub(3 * self.blocks()));
        self.remove(id);
        id
    }

    fn evict_from(&mut self, queue: usize, least: u64, may_leave: MayLeave<'_>) -> Option<BlockId> {
        for _ in 0..self.queues[queue].len() {
            let Block { id, reads, .. } = self.queues[queue][0];
            match (may_leave(id), reads) {
                _ if weight_bytes(&self.queues[queue]) < least => return None,
                (false, _) => self.shift(id, queue, 0),
                (true, 1..) => self.shift(id, MAIN, 1),
                (true, 0) => return Some(self.bury(id)),
            }
        }
        None
    }

    fn evict_declined(&mut self, may_leave: MayLeave<'_>) -> Option<BlockId> {
        let mut spared = 0;
        while spared < 16 {
            let Block { id, reads, .. } = *self.queues[DECLINED].first()?;
            let is_old = 3 * (self.now - self.histories[&id].used_at) >= self.blocks() as u64;
            if reads > 0 {
                self.shift(id, MAIN, 1);
            } else if !is_old && weight_bytes(&self.queues[DECLINED]) <= self.declined_share() {
                return None;
            } else if may_leave(id) {
                return Some(self.bury(id));
            } else {
                self.shift(id, DECLINED, 0);
                spared += 1;
            }
        }
        None
    }

    fn evict_main(&mut self, may_leave: MayLeave<'_>) -> Option<BlockId> {
        for _ in 0..8 * self.queues[MAIN].len() {
            let Block { id, reads, weight_bytes } = self.queues[MAIN][0];
            if may_leave(id) && reads == 0 {
                self.slack_bytes = self.third().min(self.slack_bytes + weight_bytes);
                return Some(self.bury(id));
            }
            self.shift(id, MAIN, 1);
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
        self.now += 1;
        let mut history = History { used_at: self.now, interval: 0, has_returned: false };
        let mut queue = SMALL;
        if self.take_ghost(id) {
            let earlier = self.histories[&id];
            history.interval = self.now - earlier.used_at;
            history.has_returned = true;
            if self.makes_room(history.interval, !earlier.has_returned) {
                queue = MAIN;
            } else if earlier.has_returned {
                queue = DECLINED;
                self.slack_bytes = self.slack_bytes.saturating_sub(weight_bytes.div_ceil(64));
            }
        }
        self.histories.insert(id, history);
        self.queues[queue].push(Block { id, weight_bytes, reads: 0 });
    }

    fn touch(&mut self, id: BlockId) {
        let block = self.queues.iter_mut().flatten().find(|block| block.id == id);
        let reads = &mut block.expect("it is held").reads;
        *reads = 7.min(*reads + 1);
        let history = self.histories.get_mut(&id).expect("it is held");
        history.interval = (self.now - history.used_at).max(history.interval / 2);
        history.used_at = self.now;
    }

    fn forget(&mut self, id: BlockId) {
        if self.hand == Some(id) {
            self.hand = self.after_in_main(id);
        }
    }

    fn evict(&mut self, may_leave: MayLeave<'_>) -> Option<BlockId> {
        self.evict_from(SMALL, self.third(), may_leave)
            .or_else(|| self.evict_declined(may_leave))
            .or_else(|| self.evict_main(may_leave))
            .or_else(|| self.evict_from(DECLINED, 0, may_leave))
            .or_else(|| self.evict_from(SMALL, 0, may_leave))
            .or_else(|| self.evict_main(may_leave))
    }

    fn queues(&mut self) -> Vec<&mut Queue> {
        self.queues.iter_mut().collect()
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
