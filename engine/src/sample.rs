//! Clients' reads on their way to the heat ledger. All that a GET does for heat is one push into its shard's bounded
//! queue: no allocation, no lock, no lookup. A sample that finds the queue full is dropped and counted.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use crossbeam_queue::ArrayQueue;
use nilas_base::{ByteRange, ShardId};

use crate::identity::ObjectName;

/// One read.
pub(crate) type Sample = (Arc<ObjectName>, ByteRange);

/// What a place in a queue takes.
pub(crate) const SAMPLE_BYTES: u64 = size_of::<(usize, Sample)>() as u64;

/// A queue for each shard, or none where no heat is kept; clones are the same.
#[derive(Clone, Default)]
pub struct Samples(Arc<[Queue]>);

struct Queue {
    samples: ArrayQueue<Sample>,
    dropped: AtomicU64,
}

impl Samples {
    /// Queues of `samples_max` each.
    pub fn new(shards: u16, samples_max: usize) -> Samples {
        let queue = |_| Queue { samples: ArrayQueue::new(samples_max), dropped: 0.into() };
        Samples((0..shards).map(queue).collect())
    }

    /// Notes a read; never waits.
    pub(crate) fn note(&self, shard: ShardId, name: &Arc<ObjectName>, range: ByteRange) {
        if let Some(queue) = self.0.get(usize::from(shard.0))
            && queue.samples.push((Arc::clone(name), range)).is_err()
        {
            queue.dropped.fetch_add(1, Ordering::Relaxed);
        }
    }

    /// Takes what waits now; what comes meanwhile stays, so that this ends.
    pub(crate) fn drain(&self) -> impl Iterator<Item = Sample> {
        self.0.iter().flat_map(|it| (0..it.samples.len()).map_while(|_| it.samples.pop()))
    }

    /// Whether none waits.
    pub(crate) fn is_empty(&self) -> bool {
        self.0.iter().all(|queue| queue.samples.is_empty())
    }

    /// How many were dropped so far.
    pub(crate) fn dropped(&self) -> u64 {
        self.0.iter().map(|queue| queue.dropped.load(Ordering::Relaxed)).sum()
    }
}
