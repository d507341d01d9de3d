//! Carries records from the shards to one consumer: a preallocated queue for each shard, which the consumer polls.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use crossbeam_queue::ArrayQueue;

use super::record::Record;

/// One consumer's queues; clones share them. The default has none.
#[derive(Clone, Default)]
pub struct Queues(Arc<Shared>);

#[derive(Default)]
struct Shared {
    shards: Vec<Queue>,
    delivered: AtomicU64,
    failed: AtomicU64,
}

struct Queue {
    records: ArrayQueue<Record>,
    dropped: AtomicU64,
}

impl Queues {
    pub(crate) fn new(shards: usize, records_max: usize) -> Queues {
        let queue = |_| Queue { records: ArrayQueue::new(records_max + 1), dropped: 0.into() };
        Queues(Arc::new(Shared { shards: (0..shards).map(queue).collect(), ..Shared::default() }))
    }

    /// Queues a copy, or drops and counts it; never waits.
    pub(crate) fn push(&self, shard: usize, record: &Record) {
        let Queue { records, dropped } = &self.0.shards[shard];
        // One slot stays free: a push spins on a slot that a preempted consumer is still reading.
        if records.len() + 1 >= records.capacity() || records.push(*record).is_err() {
            dropped.fetch_add(1, Relaxed);
        }
    }

    /// Takes what is queued now, shard by shard.
    pub(crate) fn drain(&self) -> impl Iterator<Item = Record> {
        self.0.shards.iter().flat_map(|it| (0..it.records.len()).map_while(|_| it.records.pop()))
    }

    /// Counts drained records.
    pub(crate) fn settle(&self, count: usize, is_delivered: bool) {
        let counter = if is_delivered { &self.0.delivered } else { &self.0.failed };
        counter.fetch_add(count as u64, Relaxed);
    }

    /// Cumulative counts of records, by outcome.
    pub fn outcomes(&self) -> [(&'static str, u64); 3] {
        [
            ("delivered", self.0.delivered.load(Relaxed)),
            ("dropped", self.0.shards.iter().map(|it| it.dropped.load(Relaxed)).sum()),
            ("failed", self.0.failed.load(Relaxed)),
        ]
    }
}
