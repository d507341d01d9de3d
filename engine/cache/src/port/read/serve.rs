//! Runs one shard's part of the internal reads. Data and metadata have separate limits, so a manifest never waits
//! behind the pieces of a warming job.

use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::{OnceCell, Semaphore};

use super::{INNER_READS_WAITING_MAX, Order, ReadQueue, execute, owner_node};
use crate::call::Call;
use crate::object::mapping::StoreClass;
use crate::owner::disk;
use crate::shard::Shard;

/// The data reads that a shard runs concurrently, and also the limit on its other requests. Together they fit the
/// background lane.
const RUNNING_MAX: u32 = 16;
/// Those reads may be filling at most 1/N of the data store, which is half of the limit for read-ahead.
const DATA_DIVISOR: u64 = 8;
/// How long the first reads wait for the cache device, before they fall back to the origin.
const RECOVERY_WAIT_MAX: Duration = Duration::from_secs(30);

/// The startup conditions that the first reads wait for. One shard checks them for all shards.
#[derive(Debug, Default)]
pub(super) struct Startup {
    metadata: OnceCell<()>,
    data: OnceCell<()>,
}

struct Server {
    shard: Rc<Shard>,
    startup: Arc<Startup>,
    data_permits: Semaphore,
    /// A data read takes one permit per this many bytes.
    permit_bytes: u64,
    other_permits: Semaphore,
}

/// Serves the requests of a queue until its port is dropped.
pub async fn serve(shard: Rc<Shard>, queue: ReadQueue) {
    let ReadQueue { mut orders, startup } = queue;
    // An object that is opened before the journal is read gets a new version, which orphans all its blocks on the
    // device. Warming opens every file of every table.
    let ready = || async {
        wait_for_device(&shard, StoreClass::Metadata).await;
        owner_node::wait_for_owners(&shard).await;
    };
    startup.metadata.get_or_init(ready).await;
    let data_bytes = shard.owner.stores.borrow().data.usage().budget_bytes / DATA_DIVISOR;
    let server = Rc::new(Server {
        shard: Rc::clone(&shard),
        startup,
        data_permits: Semaphore::new(RUNNING_MAX as usize),
        permit_bytes: (data_bytes / u64::from(RUNNING_MAX)).max(1),
        other_permits: Semaphore::new(RUNNING_MAX as usize),
    });
    let tasks = Arc::new(Semaphore::new(INNER_READS_WAITING_MAX));
    while let Some(order) = orders.recv().await {
        let task = Arc::clone(&tasks).acquire_owned().await.expect("it is never closed");
        let server = Rc::clone(&server);
        shard.spawn_caller(async move {
            server.run(order).await;
            drop(task);
        });
    }
}

impl Server {
    async fn run(&self, order: Order) {
        let permit = match &order {
            Order::Read(what, 1.., _) => {
                let recovered = || wait_for_device(&self.shard, StoreClass::Data);
                self.startup.data.get_or_init(recovered).await;
                // A read fills one block at a time.
                let block_bytes = self.shard.geometry.block_bytes;
                let bytes = what.slice().map_or(block_bytes, |slice| slice.len().min(block_bytes));
                let permits = bytes.div_ceil(self.permit_bytes).clamp(1, RUNNING_MAX.into());
                let permit = self.data_permits.acquire_many(permits as u32).await;
                disk::wait_for_backlog(&self.shard).await;
                permit
            }
            Order::LoadInOtherZones(..) => self.data_permits.acquire().await,
            _ => self.other_permits.acquire().await,
        };
        let _permit = permit.expect("it is never closed");
        execute(&self.shard, order).await;
    }
}

async fn wait_for_device(shard: &Shard, class: StoreClass) {
    let recovered = shard.call_all(|| Call::Recovered(class));
    if shard.owner.disk.is_some()
        && shard.reactor.timeout(RECOVERY_WAIT_MAX, recovered).await.is_err()
    {
        tracing::warn!(
            ?class,
            "the cache device is still being recovered; warming may refetch data that is already \
             on it"
        );
    }
}
