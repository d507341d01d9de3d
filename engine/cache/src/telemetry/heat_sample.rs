//! Carries samples of clients' reads to the heat ledger. A GET only pushes one sample into its shard's bounded queue:
//! no allocation, lock or lookup. If the queue is full, the sample is dropped and counted. Misses and fetches have a
//! second queue, which yields the hit ratio and balance of partitions and columns.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use crossbeam_queue::ArrayQueue;
use nilas_base::{ByteRange, ShardId};
use nilas_service::settings::SAMPLE_BYTES;

use crate::object::identity::ObjectName;

/// One read.
pub type HeatSample = (Arc<ObjectName>, ByteRange);

/// Samples of [`OriginUse`] that a shard may queue. Each stands for a request to the origin.
const ORIGIN_SAMPLES_MAX: usize = 1024;

/// How bytes involved the origin.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OriginUse {
    /// A client had to wait for them.
    Missed,
    /// The origin sent them.
    Fetched,
}

const _: () = assert!(size_of::<(usize, HeatSample)>() as u64 <= SAMPLE_BYTES);

/// A queue for each shard, or none if heat is not tracked; clones share the queues.
#[derive(Clone, Default)]
pub struct HeatSamples(Arc<[Queue]>);

struct Queue {
    samples: ArrayQueue<HeatSample>,
    origin_samples: ArrayQueue<(HeatSample, OriginUse)>,
    dropped: AtomicU64,
}

impl HeatSamples {
    /// Queues of `samples_max` each.
    pub fn new(shards: u16, samples_max: usize) -> HeatSamples {
        let queue = |_| Queue {
            samples: ArrayQueue::new(samples_max),
            origin_samples: ArrayQueue::new(ORIGIN_SAMPLES_MAX),
            dropped: 0.into(),
        };
        HeatSamples((0..shards).map(queue).collect())
    }

    /// Notes a read; never waits.
    pub(crate) fn note(&self, shard: ShardId, name: &Arc<ObjectName>, range: ByteRange) {
        if let Some(queue) = self.0.get(usize::from(shard.0))
            && queue.samples.push((Arc::clone(name), range)).is_err()
        {
            queue.dropped.fetch_add(1, Ordering::Relaxed);
        }
    }

    /// Notes a miss or a fetch; never waits.
    pub(crate) fn note_origin(
        &self,
        shard: ShardId,
        name: &Arc<ObjectName>,
        range: ByteRange,
        kind: OriginUse,
    ) {
        if let Some(queue) = self.0.get(usize::from(shard.0))
            && queue.origin_samples.push(((Arc::clone(name), range), kind)).is_err()
        {
            queue.dropped.fetch_add(1, Ordering::Relaxed);
        }
    }

    /// As [`HeatSamples::drain`], for misses and fetches.
    pub fn drain_origin(&self) -> impl Iterator<Item = (HeatSample, OriginUse)> {
        let queues = self.0.iter().map(|it| &it.origin_samples);
        queues.flat_map(|it| (0..it.len()).map_while(|_| it.pop()))
    }

    /// Drains the samples that are queued now. Later samples stay queued, so that the iterator ends.
    pub fn drain(&self) -> impl Iterator<Item = HeatSample> {
        self.0.iter().flat_map(|it| (0..it.samples.len()).map_while(|_| it.samples.pop()))
    }

    pub fn is_empty(&self) -> bool {
        self.0.iter().all(|queue| queue.samples.is_empty() && queue.origin_samples.is_empty())
    }

    /// The number of samples dropped so far.
    pub fn dropped(&self) -> u64 {
        self.0.iter().map(|queue| queue.dropped.load(Ordering::Relaxed)).sum()
    }
}
