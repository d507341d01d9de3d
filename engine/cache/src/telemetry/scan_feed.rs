//! Carries clients' reads of Parquet files to the tasks that follow scans. Each task has one partition of the tables
//! and folders, with a ring for each shard. A hit only overwrites the oldest entry of a ring: it allocates nothing and
//! wakes no task. A miss also wakes the task.

use std::sync::Arc;

use crossbeam_queue::ArrayQueue;
use nilas_base::{ByteRange, Monotonic, ShardId};
use nilas_origin::Signer;
use tokio::sync::Notify;
use xxhash_rust::xxh3::xxh3_64;

use crate::object::mapping::Mapping;
use crate::object::naming::table_roots;
use crate::prefetch::history::ReaderHistory;

/// Entries of one shard's ring. Losing some only delays prefetch.
const EVENTS_MAX: usize = 256;
/// There is one partition per this many shards, up to a limit.
const SHARDS_PER_PARTITION: u16 = 8;
const PARTITIONS_MAX: u16 = 8;

/// A client's request for a range, or the start of a fill for one.
#[derive(Debug)]
pub struct ScanEvent {
    /// The version that is read.
    pub mapping: Arc<Mapping>,
    /// The client's identity at the origin.
    pub signer: Signer,
    /// Bytes of the object.
    pub range: ByteRange,
    /// Whether it is a fill from outside this node.
    pub is_miss: bool,
    /// Whether the request came from a peer, which rounds its client's range out to whole sectors.
    pub is_rounded: bool,
    /// When it began.
    pub at: Monotonic,
}

/// The rings of all shards. The default has none, and drops every event.
#[derive(Default)]
pub struct ScanFeed {
    partitions: Box<[Partition]>,
    /// It is here because the feed is all that the shards share for prefetch.
    pub(crate) history: ReaderHistory,
}

struct Partition {
    rings: Box<[ArrayQueue<ScanEvent>]>,
    missed: Notify,
}

impl ScanFeed {
    pub(crate) fn new(shards: u16) -> ScanFeed {
        let partition = |_| Partition {
            rings: (0..shards).map(|_| ArrayQueue::new(EVENTS_MAX)).collect(),
            missed: Notify::new(),
        };
        let count = shards.div_ceil(SHARDS_PER_PARTITION).min(PARTITIONS_MAX);
        ScanFeed { partitions: (0..count).map(partition).collect(), ..ScanFeed::default() }
    }

    pub(crate) fn push(&self, shard: ShardId, event: ScanEvent) {
        let partition = match &*self.partitions {
            [] => return,
            [only] => only,
            all => {
                let hash = xxh3_64(common_prefix(&event.mapping.name.key).as_bytes());
                &all[hash as usize % all.len()]
            }
        };
        let Some(ring) = partition.rings.get(shard.index()) else { return };
        let is_miss = event.is_miss;
        ring.force_push(event);
        if is_miss {
            partition.missed.notify_one();
        }
    }

    /// The number of partitions. The files of a table or folder are in one of them.
    pub fn partitions(&self) -> usize {
        self.partitions.len()
    }

    /// Waits until there has been a miss in a partition since the last call.
    pub async fn missed(&self, partition: usize) {
        self.partitions[partition].missed.notified().await;
    }

    /// Takes a partition's events, oldest first.
    pub fn drain(&self, partition: usize) -> Vec<ScanEvent> {
        let rings = self.partitions[partition].rings.iter();
        let mut events: Vec<ScanEvent> =
            rings.flat_map(|ring| (0..ring.len()).map_while(|_| ring.pop())).collect();
        events.sort_by_key(|event| event.at);
        events
    }
}

/// What a key shares with the other files of its table, or of its folder and that folder's partitions.
pub(crate) fn common_prefix(key: &str) -> &str {
    let unpartitioned = key.split_once('=').map_or(key, |(before, _)| before);
    let folder = || unpartitioned.rsplit_once('/').map_or("", |(folder, _)| folder);
    table_roots(key).next().unwrap_or_else(folder)
}

/// Whether reads of this key are followed.
#[inline]
pub(crate) fn is_parquet(key: &str) -> bool {
    key.ends_with(".parquet")
}
