//! The queues between all pairs of shards, and the bitmaps that tell a shard which queues to check. This is the state
//! that the threads share; nothing here waits or locks.

use std::sync::atomic::{AtomicU64, Ordering, fence};
use std::sync::{Arc, OnceLock};

use crossbeam_utils::CachePadded;
use nilas_base::ShardId;

use super::queue::Queue;
use super::{Exchange, Lane};
use crate::io::doorbell::Doorbell;
use crate::runtime::reactor::Reactor;

const MARKS_PER_WORD: usize = u64::BITS as usize;
/// The ring capacity for one shard's calls, which is divided among all destinations.
const RING_ENTRIES_PER_SHARD: usize = 2048;

/// All mailboxes.
pub(super) struct Mesh<C> {
    /// Indexed by `from * shards + to`.
    pairs: Vec<Pair<C>>,
    shards: Vec<CachePadded<Shard>>,
}

struct Pair<C> {
    requests: Queue<Message<C>>,
    responses: Queue<Message<C>>,
}

/// A request or response in transit, and the slot for the reply.
pub(super) struct Message<C> {
    pub(super) lane: Lane,
    pub(super) slot: u32,
    pub(super) content: Box<C>,
}

struct Shard {
    /// One bit for each shard that has sent a message since the last check.
    marks: Vec<AtomicU64>,
    doorbell: OnceLock<Doorbell>,
}

/// A shard's end of the mailboxes, before it is attached to the reactor on the shard's thread.
pub struct ExchangeSeat<C: Send + 'static> {
    mesh: Arc<Mesh<C>>,
    me: ShardId,
    calls_max: usize,
}

impl<C: Send + 'static> ExchangeSeat<C> {
    /// The shard that the seat is for.
    pub fn me(&self) -> ShardId {
        self.me
    }

    /// Limits the calls in flight on each lane to `calls_max`, so that a simulation reaches the limits.
    #[must_use]
    pub fn with_calls_max(self, calls_max: usize) -> ExchangeSeat<C> {
        ExchangeSeat { calls_max, ..self }
    }

    /// Attaches the seat to this thread's reactor.
    pub fn sit(self, reactor: &Reactor) -> Exchange<C> {
        Exchange::sit(self.mesh, self.me, self.calls_max, reactor)
    }
}

pub(super) fn create_seats<C: Send + 'static>(shards: usize) -> Vec<ExchangeSeat<C>> {
    let count = u16::try_from(shards).expect("shards are numbered with 16 bits");
    let pair = |number| {
        let capacity = RING_ENTRIES_PER_SHARD.div_ceil(shards).min(Lane::total_calls_max());
        // A shard sends nothing to itself. The minimal queue only keeps the indexing of pairs regular.
        let capacity = if number / shards == number % shards { 1 } else { capacity };
        Pair { requests: Queue::new(capacity), responses: Queue::new(capacity) }
    };
    let shard = |_| {
        let marks = (0..shards.div_ceil(MARKS_PER_WORD)).map(|_| AtomicU64::new(0)).collect();
        CachePadded::new(Shard { marks, doorbell: OnceLock::new() })
    };
    let pairs = (0..shards * shards).map(pair).collect();
    let mesh = Arc::new(Mesh { pairs, shards: (0..shards).map(shard).collect() });
    let seat =
        |me| ExchangeSeat { mesh: Arc::clone(&mesh), me: ShardId(me), calls_max: usize::MAX };
    (0..count).map(seat).collect()
}

impl<C> Mesh<C> {
    pub(super) fn shards(&self) -> usize {
        self.shards.len()
    }

    /// Registers the doorbell of `me`, and marks its queues, which may already hold messages.
    pub(super) fn attach(&self, me: ShardId, doorbell: Doorbell) {
        let taken = self.shards[me.index()].doorbell.set(doorbell);
        assert!(taken.is_ok(), "a seat is taken once");
        fence(Ordering::SeqCst);
        self.mark_all(me);
    }

    pub(super) fn send_request(&self, from: ShardId, to: ShardId, message: Message<C>) {
        self.pair(from, to).requests.push(message);
        self.mark(from, to);
    }

    /// Sends the response of `from` to a request of `to`.
    pub(super) fn send_response(&self, from: ShardId, to: ShardId, message: Message<C>) {
        self.pair(to, from).responses.push(message);
        self.mark(from, to);
    }

    pub(super) fn take_request(&self, from: ShardId, to: ShardId) -> Option<Message<C>> {
        self.pair(from, to).requests.pop()
    }

    /// Takes a response of `from` to a request of `to`.
    pub(super) fn take_response(&self, from: ShardId, to: ShardId) -> Option<Message<C>> {
        self.pair(to, from).responses.pop()
    }

    /// Calls `visit` for each shard that has sent a message to `me`. The marks are cleared first.
    pub(super) fn for_each_marked(&self, me: ShardId, mut visit: impl FnMut(ShardId)) {
        for (word, marks) in self.shards[me.index()].marks.iter().enumerate() {
            if marks.load(Ordering::Relaxed) == 0 {
                continue;
            }
            // Acquire pairs with the sender's release, so messages that were pushed before the mark are visible.
            let mut marked = marks.swap(0, Ordering::AcqRel);
            while marked != 0 {
                let bit = marked.trailing_zeros() as usize;
                visit(ShardId((word * MARKS_PER_WORD + bit) as u16));
                marked &= marked - 1;
            }
        }
    }

    /// Makes `me` check all its queues.
    pub(super) fn mark_all(&self, me: ShardId) {
        for from in 0..self.shards() {
            if from != me.index() {
                let marks = &self.shards[me.index()].marks[from / MARKS_PER_WORD];
                marks.fetch_or(1 << (from % MARKS_PER_WORD), Ordering::AcqRel);
            }
        }
    }

    /// Sets the mark, then rings the doorbell. Call it after the push, so that a woken shard finds both mark and
    /// message.
    fn mark(&self, from: ShardId, to: ShardId) {
        let shard = &self.shards[to.index()];
        let bit = 1 << (from.index() % MARKS_PER_WORD);
        shard.marks[from.index() / MARKS_PER_WORD].fetch_or(bit, Ordering::AcqRel);
        // The receiver may not be attached yet. The fence orders the mark before the second load, so either the
        // receiver's first check sees the mark, or this load sees the doorbell.
        let doorbell = shard.doorbell.get().or_else(|| {
            fence(Ordering::SeqCst);
            shard.doorbell.get()
        });
        if let Some(doorbell) = doorbell {
            doorbell.ring();
        }
    }

    fn pair(&self, from: ShardId, to: ShardId) -> &Pair<C> {
        &self.pairs[from.index() * self.shards() + to.index()]
    }
}
