//! S3-FIFO (Yang et al., "FIFO queues are all you need for cache eviction", SOSP 2023), with weighted blocks, and with
//! a test for returning blocks that keeps what fits of a repeated scan.
//!
//! A new block enters the *small* queue. If it is read again before it reaches the end, it is promoted to the *main*
//! queue, and otherwise it is evicted. The main queue reinserts a block once for each counted read. A scan thus passes
//! through only a third of the memory. That third is of the resident bytes, not of the budget: fills in flight can take
//! half of the budget for a while, and the main queue must not shrink alone to make room for them.
//!
//! An evicted block leaves a ghost. If the block returns, it enters the main queue if that has room, or if it finds a
//! block that yields to it (see `reuse`). An early first return needs neither, as in the paper. Otherwise the block is
//! treated as new once more, and from its second return on it is *declined*: it passes through a third, short queue, as
//! do the blocks that have yielded.
//!
//! A repeated scan has no new blocks, so the part that is cached stays, and takes over the small queue's room. New
//! blocks take their third back as they arrive.

use super::ghost::{Ghost, Ghosts};
use super::queue::{Nodes, Queue};
use super::{Eviction, Place};
use crate::policy::reuse::Reuse;
use crate::store::BlockId;

/// Victims come from the small queue while it holds at least a third of the weight. The paper uses a tenth. A query
/// reads all its columns before the next query reads them again, so a new partition hits on its second read only if it
/// fits in this queue.
const SMALL_DIVISOR: u64 = 3;

/// The declined queue keeps the weight divided by this, for readers that follow each other closely.
const DECLINED_DIVISOR: u64 = 32;

/// Each declined block takes its weight divided by this from the slack.
const SLACK_DECAY_DIVISOR: u64 = 64;

/// The most declined blocks that one eviction passes over, because their readers have not reached them.
const SPARED_MAX: usize = 16;

/// Ghosts for each resident block. A repeated scan is recognised if it is at most this many times the cache.
const GHOSTS_PER_BLOCK: usize = 3;

/// The read counter saturates here. It is also how often the main queue can reinsert a block that is no longer read.
/// The paper uses 3, which cannot tell a dashboard from a report that ran a few times. When a scan's read-ahead then
/// takes memory from the main queue, whichever of the two is older loses.
const FREQUENCY_MAX: u8 = 7;

#[derive(Clone, Copy, Default, PartialEq, Eq)]
enum QueueKind {
    #[default]
    Small,
    Main,
    Declined,
}

/// The policy's state for one block.
#[derive(Default)]
struct BlockState {
    reuse: Reuse,
    frequency: u8,
    queue: QueueKind,
    has_returned: bool,
}

/// The S3-FIFO policy, whose small queue keeps scans out of its main queue.
pub struct S3Fifo {
    nodes: Nodes<BlockState>,
    small: Queue,
    main: Queue,
    declined: Queue,
    ghosts: Ghosts,
    /// The block of the main queue that a returning block tries next, or `None` for the oldest.
    hand: Option<Place>,
    /// The number of insertions, which is the time for `Reuse`.
    now: u32,
    /// How far the declined queue may exceed its share before the excess counts as room. Read-ahead and bursts of fills
    /// need that memory again and again, and would take it from the main queue each time. So the slack grows by what
    /// the main queue loses, and decays slowly.
    slack_bytes: u64,
}

impl S3Fifo {
    pub fn new() -> S3Fifo {
        S3Fifo {
            nodes: Nodes::new(),
            small: Queue::new(),
            main: Queue::new(),
            declined: Queue::new(),
            ghosts: Ghosts::new(),
            hand: None,
            now: 0,
            slack_bytes: 0,
        }
    }

    fn blocks(&self) -> usize {
        self.small.blocks() + self.main.blocks() + self.declined.blocks()
    }

    fn small_share_bytes(&self) -> u64 {
        self.weight_bytes().div_ceil(SMALL_DIVISOR)
    }

    fn declined_share_bytes(&self) -> u64 {
        self.weight_bytes() / DECLINED_DIVISOR
    }

    /// Whether a block's first return takes it to the main queue without displacing a block. An early one probably
    /// belongs to a new working set. Every scan has late ones, for which the excess that read-ahead leaves in the small
    /// queue must not count as room.
    fn accepts_first_return(&self, interval: u32) -> bool {
        let blocks = self.blocks() as u64;
        u64::from(interval) <= blocks - blocks / SMALL_DIVISOR
            || 2 * self.small.weight_bytes() > self.weight_bytes()
    }

    /// Whether the other queues hold more than they need.
    fn main_has_room(&self) -> bool {
        let small_excess = self.small.weight_bytes().saturating_sub(self.small_share_bytes());
        let needed_bytes = self.declined_share_bytes();
        small_excess > needed_bytes
            || self.declined.weight_bytes() > needed_bytes + self.slack_bytes
    }

    /// Declines a block that yields to one that has returned after `interval`, and returns whether it found any.
    fn displace(&mut self, interval: u32) -> bool {
        let Some(place) = self.find_yielding(interval) else { return false };
        self.nodes.get_mut(place).state.frequency = 0;
        self.requeue(place, QueueKind::Declined);
        true
    }

    /// Tries the small queue's next victim, and then the block at the hand. Trying more would displace more of a
    /// shuffled scan.
    fn find_yielding(&mut self, interval: u32) -> Option<Place> {
        while let Some(place) = self.small.oldest().filter(|it| self.was_read(*it)) {
            self.promote(place);
        }
        if let Some(place) = self.small.oldest().filter(|it| self.yields(*it, interval)) {
            return Some(place);
        }
        let place = self.hand.or(self.main.oldest())?;
        self.hand = self.nodes.newer(place);
        self.yields(place, interval).then_some(place)
    }

    fn yields(&self, place: Place, interval: u32) -> bool {
        self.nodes.get(place).state.reuse.yields_to(interval, self.now)
    }

    /// The paper promotes after two reads. The store counts only repeated reads, so one is enough.
    fn was_read(&self, place: Place) -> bool {
        self.nodes.get(place).state.frequency > 0
    }

    /// Moves a block to the newest end of the main queue, at the cost of one counted read. The paper resets the count
    /// to zero. Then the scan that promotes a hot block would also evict it.
    fn promote(&mut self, place: Place) {
        let state = &mut self.nodes.get_mut(place).state;
        state.frequency = state.frequency.saturating_sub(1);
        self.requeue(place, QueueKind::Main);
    }

    /// Takes a declined block while they exceed their share. One whose reader has yet to reach it is spared for as long
    /// as the small queue would have kept it, and none stays longer.
    fn evict_declined(
        &mut self,
        may_leave: &dyn Fn(BlockId) -> bool,
        is_unread: &dyn Fn(BlockId) -> bool,
    ) -> Option<BlockId> {
        let mut spared = 0;
        while let Some(place) = self.declined.oldest().filter(|_| spared < SPARED_MAX) {
            let node = self.nodes.get(place);
            let idle_time = u64::from(node.state.reuse.idle_time(self.now));
            let is_recent = idle_time * SMALL_DIVISOR < self.blocks() as u64;
            if self.was_read(place) {
                self.promote(place);
            } else if is_recent && self.declined.weight_bytes() <= self.declined_share_bytes() {
                return None;
            } else if !may_leave(node.id) || (is_recent && is_unread(node.id)) {
                self.requeue(place, QueueKind::Declined);
                spared += 1;
            } else {
                return Some(self.evict_block(place));
            }
        }
        None
    }

    /// Takes the oldest block of the small or the declined queue that was not read again. Gives up as soon as the queue
    /// weighs less than `weight_bytes_min`.
    fn evict_oldest(
        &mut self,
        kind: QueueKind,
        weight_bytes_min: u64,
        may_leave: &dyn Fn(BlockId) -> bool,
    ) -> Option<BlockId> {
        for _ in 0..self.queue(kind).0.blocks() {
            let (queue, nodes) = self.queue(kind);
            let place = queue.oldest().filter(|_| queue.weight_bytes() >= weight_bytes_min)?;
            if !may_leave(nodes.get(place).id) {
                self.requeue(place, kind);
            } else if self.was_read(place) {
                self.promote(place);
            } else {
                return Some(self.evict_block(place));
            }
        }
        None
    }

    fn evict_main(&mut self, may_leave: &dyn Fn(BlockId) -> bool) -> Option<BlockId> {
        // Each round decrements every frequency, so this many visits find a victim if any block is evictable.
        for _ in 0..self.main.blocks() * (usize::from(FREQUENCY_MAX) + 1) {
            let place = self.main.oldest()?;
            let node = self.nodes.get(place);
            if may_leave(node.id) && !self.was_read(place) {
                let slack_bytes = self.slack_bytes + node.weight_bytes;
                self.slack_bytes = slack_bytes.min(self.small_share_bytes());
                return Some(self.evict_block(place));
            }
            self.promote(place);
        }
        None
    }

    fn evict_block(&mut self, place: Place) -> BlockId {
        let node = self.nodes.get(place);
        let (id, state) = (node.id, &node.state);
        let ghost = Ghost { used_at: state.reuse.used_at(), has_returned: state.has_returned };
        self.ghosts.push(id, ghost, GHOSTS_PER_BLOCK * self.blocks());
        self.remove(place);
        id
    }

    fn requeue(&mut self, place: Place, kind: QueueKind) {
        self.unlink(place);
        self.push(place, kind);
    }

    fn push(&mut self, place: Place, kind: QueueKind) {
        self.nodes.get_mut(place).state.queue = kind;
        let (queue, nodes) = self.queue(kind);
        queue.push(nodes, place);
    }

    fn unlink(&mut self, place: Place) {
        if self.hand == Some(place) {
            self.hand = self.nodes.newer(place);
        }
        let (queue, nodes) = self.queue(self.nodes.get(place).state.queue);
        queue.unlink(nodes, place);
    }

    fn queue(&mut self, kind: QueueKind) -> (&mut Queue, &mut Nodes<BlockState>) {
        let queue = match kind {
            QueueKind::Small => &mut self.small,
            QueueKind::Main => &mut self.main,
            QueueKind::Declined => &mut self.declined,
        };
        (queue, &mut self.nodes)
    }
}

impl Default for S3Fifo {
    fn default() -> S3Fifo {
        S3Fifo::new()
    }
}

impl Eviction for S3Fifo {
    fn insert(&mut self, id: BlockId, weight_bytes: u64) -> Place {
        self.now = self.now.wrapping_add(1);
        let ghost = self.ghosts.take(id);
        let interval = ghost.map_or(0, |it| self.now.wrapping_sub(it.used_at));
        let kind = match ghost.map(|it| it.has_returned) {
            None => QueueKind::Small,
            Some(false) if self.accepts_first_return(interval) => QueueKind::Main,
            Some(true) if self.main_has_room() => QueueKind::Main,
            Some(_) if self.displace(interval) => QueueKind::Main,
            Some(false) => QueueKind::Small,
            Some(true) => QueueKind::Declined,
        };
        if kind == QueueKind::Declined {
            let decay_bytes = weight_bytes.div_ceil(SLACK_DECAY_DIVISOR);
            self.slack_bytes = self.slack_bytes.saturating_sub(decay_bytes);
        }
        let place = self.nodes.add(id, weight_bytes);
        let state = &mut self.nodes.get_mut(place).state;
        state.reuse = Reuse::new(self.now, interval);
        state.has_returned = ghost.is_some();
        self.push(place, kind);
        place
    }

    fn touch(&mut self, place: Place) {
        let state = &mut self.nodes.get_mut(place).state;
        state.frequency = (state.frequency + 1).min(FREQUENCY_MAX);
        state.reuse.note_use(self.now);
    }

    fn grow(&mut self, place: Place, weight_bytes: u64) {
        let (queue, nodes) = self.queue(self.nodes.get(place).state.queue);
        queue.grow(nodes, place, weight_bytes);
    }

    fn remove(&mut self, place: Place) {
        self.unlink(place);
        self.nodes.forget(place);
    }

    fn evict(&mut self, may_leave: &dyn Fn(BlockId) -> bool) -> Option<BlockId> {
        self.evict_sparing(may_leave, &|_| false)
    }

    fn evict_sparing(
        &mut self,
        may_leave: &dyn Fn(BlockId) -> bool,
        is_unread: &dyn Fn(BlockId) -> bool,
    ) -> Option<BlockId> {
        // Promotions can take the small queue below its share. The victim must then come from another queue.
        self.evict_oldest(QueueKind::Small, self.small_share_bytes(), may_leave)
            .or_else(|| self.evict_declined(may_leave, is_unread))
            .or_else(|| self.evict_main(may_leave))
            .or_else(|| self.evict_oldest(QueueKind::Declined, 0, may_leave))
            .or_else(|| self.evict_oldest(QueueKind::Small, 0, may_leave))
            // The only evictable blocks may be those that were just promoted.
            .or_else(|| self.evict_main(may_leave))
    }

    fn weight_bytes(&self) -> u64 {
        self.small.weight_bytes() + self.main.weight_bytes() + self.declined.weight_bytes()
    }

    fn memory_bytes(&self) -> u64 {
        self.nodes.memory_bytes() + self.ghosts.memory_bytes()
    }
}
