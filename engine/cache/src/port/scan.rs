//! The port through which the tasks that follow scans read footers, list folders and start fills. Every origin request
//! is signed as the client whose scan is followed, is paid for from the [`Credit`], and is declined if the origin has
//! no spare capacity. Requests are distributed over the shards by file.

mod credit;
mod serve;

use std::sync::Arc;

use bytes::Bytes;
use nilas_base::ByteRange;
use nilas_origin::Signer;
use tokio::sync::{mpsc, oneshot};
use xxhash_rust::xxh3::xxh3_64;

use crate::object::identity::ObjectName;
use crate::object::mapping::Mapping;
use crate::telemetry::scan_feed::ScanFeed;

pub use credit::Credit;
pub use serve::serve;

/// The capacity of one shard's queue. The caller bounds how many requests it has in flight.
const ORDERS_MAX: usize = 256;

/// Why a request was skipped.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Skipped {
    /// There is no credit or capacity for it now.
    Declined,
    /// It cannot be done, so it should not be repeated soon.
    Failed,
}

/// The end of a file.
#[derive(Debug)]
pub struct FileEnd {
    /// The version that was read.
    pub mapping: Arc<Mapping>,
    /// Its last bytes.
    pub bytes: Bytes,
    /// The amount that was charged to the credit.
    pub cost_bytes: u64,
}

type Reply<T> = oneshot::Sender<Result<T, Skipped>>;

enum Order {
    Fetch(Arc<ObjectName>, ByteRange, Reply<u64>),
    ReadEnd(Arc<ObjectName>, u64, Reply<FileEnd>),
    List(Arc<ObjectName>, String, Reply<Vec<String>>),
}

/// The follower's side; clones reach the same node.
#[derive(Clone)]
pub struct ScanPort {
    orders: Arc<[mpsc::Sender<(Order, Signer)>]>,
    feed: Arc<ScanFeed>,
    credit: Arc<Credit>,
}

/// The shards' side. One shard may serve all of it.
pub struct ScanQueue {
    orders: Vec<mpsc::Receiver<(Order, Signer)>>,
    credit: Arc<Credit>,
}

impl ScanQueue {
    /// Takes one shard's share out of the queue.
    #[must_use]
    pub fn take_share(&mut self) -> ScanQueue {
        ScanQueue { orders: Vec::from_iter(self.orders.pop()), credit: Arc::clone(&self.credit) }
    }
}

impl ScanPort {
    /// Creates a port and its queue, for a node with `data_bytes` of memory for data.
    pub fn pair(shards: u16, data_bytes: u64) -> (ScanPort, ScanQueue) {
        let (senders, orders): (Vec<_>, _) =
            (0..shards.max(1)).map(|_| mpsc::channel(ORDERS_MAX)).unzip();
        let (feed, credit) = (Arc::new(ScanFeed::new(shards)), Arc::new(Credit::new(data_bytes)));
        let queue = ScanQueue { orders, credit: Arc::clone(&credit) };
        (ScanPort { orders: senders.into(), feed, credit }, queue)
    }

    /// The feed of clients' reads.
    pub fn feed(&self) -> &Arc<ScanFeed> {
        &self.feed
    }

    /// The budget for prefetch.
    pub fn credit(&self) -> &Arc<Credit> {
        &self.credit
    }

    /// Starts fills for the parts of a range that the node lacks, without waiting for them. Returns their bytes.
    pub async fn fetch(
        &self,
        name: Arc<ObjectName>,
        range: ByteRange,
        signer: Signer,
    ) -> Result<u64, Skipped> {
        self.order(signer, |reply| Order::Fetch(name, range, reply)).await
    }

    /// Reads up to `count` bytes at the end of an object.
    pub async fn read_end(
        &self,
        name: Arc<ObjectName>,
        count: u64,
        signer: Signer,
    ) -> Result<FileEnd, Skipped> {
        self.order(signer, |reply| Order::ReadEnd(name, count, reply)).await
    }

    /// Lists one page of the Parquet files under `folder` that follow `name`. It fails for the data of an Iceberg
    /// table, which is not read in the order of its names.
    pub async fn list_after(
        &self,
        name: Arc<ObjectName>,
        folder: String,
        signer: Signer,
    ) -> Result<Vec<String>, Skipped> {
        self.order(signer, |reply| Order::List(name, folder, reply)).await
    }

    async fn order<T>(
        &self,
        signer: Signer,
        order: impl FnOnce(Reply<T>) -> Order,
    ) -> Result<T, Skipped> {
        let (reply, response) = oneshot::channel();
        let order = order(reply);
        let (Order::Fetch(name, ..) | Order::ReadEnd(name, ..) | Order::List(name, ..)) = &order;
        let queue = &self.orders[xxh3_64(name.key.as_bytes()) as usize % self.orders.len()];
        queue.send((order, signer)).await.map_err(|_| Skipped::Failed)?;
        response.await.unwrap_or(Err(Skipped::Failed))
    }
}
