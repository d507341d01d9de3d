//! Clients' reads of Parquet files, on their way to the task that follows scans. A hit only overwrites the oldest
//! entry of its shard's ring: it allocates nothing and wakes nobody. A miss also wakes that task.

use std::sync::Arc;

use crossbeam_queue::ArrayQueue;
use nilas_base::{ByteRange, Monotonic, ShardId};
use nilas_origin::Signer;
use tokio::sync::Notify;

use crate::object::mapping::Mapping;

/// Entries of one shard's ring. Losing some only delays prefetch.
const EVENTS_MAX: usize = 256;

/// A client's request for a range, or the start of a fill for one.
#[derive(Debug)]
#[non_exhaustive]
pub struct ScanEvent {
    /// The version that is read.
    pub mapping: Arc<Mapping>,
    /// The client's identity at the origin.
    pub signer: Signer,
    /// Bytes of the object.
    pub range: ByteRange,
    /// Whether it is a fill from outside this node.
    pub is_miss: bool,
    /// When it began.
    pub at: Monotonic,
}

/// The rings of all shards. The default has none, and drops every event.
#[derive(Default)]
pub struct ScanFeed {
    rings: Box<[ArrayQueue<ScanEvent>]>,
    missed: Notify,
}

impl ScanFeed {
    pub(crate) fn new(shards: u16) -> ScanFeed {
        let rings = (0..shards).map(|_| ArrayQueue::new(EVENTS_MAX)).collect();
        ScanFeed { rings, missed: Notify::new() }
    }

    pub(crate) fn push(&self, shard: ShardId, event: ScanEvent) {
        let Some(ring) = self.rings.get(shard.index()) else { return };
        let is_miss = event.is_miss;
        ring.force_push(event);
        if is_miss {
            self.missed.notify_one();
        }
    }

    /// Waits until there has been a miss since the last call.
    pub async fn missed(&self) {
        self.missed.notified().await;
    }

    /// Takes the events that wait, oldest first.
    pub fn drain(&self) -> Vec<ScanEvent> {
        let rings = self.rings.iter();
        let mut events: Vec<ScanEvent> =
            rings.flat_map(|ring| (0..ring.len()).map_while(|_| ring.pop())).collect();
        events.sort_by_key(|event| event.at);
        events
    }
}

/// Whether reads of this key are followed.
#[inline]
pub(crate) fn is_parquet(key: &str) -> bool {
    key.ends_with(".parquet")
}
