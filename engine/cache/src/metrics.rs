//! The node's metrics. Each shard counts in its own cells with plain loads and stores, and readers sum the cells on
//! their own threads. A shard never waits or logs here, and allocates only in `metrics/folders`, after an origin
//! response. See `metrics/shard` for the counters, and `metrics/histogram` for the buckets.
//! The admin port renders the Prometheus page.

mod cell;
mod device;
mod folders;
mod histogram;
mod label;
mod peer;
mod request_account;
mod savings;
mod shard;
mod tables;

use std::sync::{Arc, OnceLock};

use nilas_shards::IoPaths;

pub use cell::Cell;
pub(crate) use device::DeviceCells;
pub use device::DeviceStatus;
pub use folders::{Findings, FolderCounts, FolderRow};
pub use histogram::HistogramSnapshot;
pub use label::{
    DiskCount, Failure, FillEnd, JournalCount, Operation, OriginEvent, PeerCount, PeerOutcome,
    PeerRefusal, PurgeKind, Resource, StatusClass, Tier, WriteAllocation,
};
use nilas_service::balance::TableBalance;
use request_account::RequestAccount;
pub use shard::{ShardCells, ShardCounters};
use tables::TableCounters;

/// The reading side of every shard's counters. Clones read the same cells.
#[derive(Clone)]
pub struct Metrics {
    shards: Arc<[Arc<ShardCells>]>,
    device: Arc<DeviceCells>,
    devices: Arc<OnceLock<Vec<DeviceStatus>>>,
    pub(crate) tables: Arc<TableCounters>,
    io_paths: Arc<[Arc<IoPaths>]>,
}

impl Metrics {
    /// Creates the counters for `shard_count` shards: the reading side, and one writing side per shard, in order.
    pub fn new(shard_count: usize) -> (Metrics, Vec<ShardCounters>) {
        let cells: Arc<[Arc<ShardCells>]> = (0..shard_count).map(|_| Arc::default()).collect();
        let tables = Arc::new(TableCounters::new(shard_count));
        let account = Arc::new(RequestAccount::new(Arc::clone(&cells)));
        let writer = |(shard, cells)| {
            ShardCounters::writing(shard, cells, Arc::clone(&tables), Arc::clone(&account))
        };
        let writers: Vec<ShardCounters> = cells.iter().cloned().enumerate().map(writer).collect();
        let io_paths = writers.iter().map(|writer| Arc::clone(writer.io_paths())).collect();
        let (device, devices) = Default::default();
        (Metrics { shards: cells, device, devices, tables, io_paths }, writers)
    }

    /// The optional I/O paths of each shard.
    pub fn io_paths(&self) -> &[Arc<IoPaths>] {
        &self.io_paths
    }

    /// How many tables are counted, including those of which no byte was read.
    pub fn counted_tables(&self) -> usize {
        self.tables.count()
    }

    /// The bytes served from and fetched for each counted table, ordered by location.
    pub fn table_balances(&self) -> Vec<TableBalance> {
        self.tables.balances()
    }

    /// Sets the configured devices. Call it once, before they are monitored.
    pub fn set_devices(&self, devices: Vec<DeviceStatus>) {
        self.device.set_failing(devices.iter().any(DeviceStatus::is_failing));
        let _ = self.devices.set(devices);
    }

    /// The configured devices, in order.
    pub fn devices(&self) -> &[DeviceStatus] {
        self.devices.get().map_or(&[], Vec::as_slice)
    }

    /// The health of the cache devices as a whole.
    pub fn cache_device(&self) -> &DeviceCells {
        &self.device
    }

    /// Each shard's cells, by shard number.
    pub fn shards(&self) -> &[Arc<ShardCells>] {
        &self.shards
    }
}

impl Metrics {
    /// A number summed over all shards.
    pub fn total(&self, number: impl Fn(&ShardCells) -> u64) -> u64 {
        self.shards().iter().map(|shard| number(shard)).sum()
    }

    /// The count of an origin event, over all shards.
    pub fn origin_events(&self, event: OriginEvent) -> u64 {
        self.total(|shard| shard.origin_events[event.index()].get())
    }

    /// Whether the origin's circuit breaker is open. The shards share one breaker, and the shard that sees it open or
    /// close counts the event.
    pub fn is_breaker_open(&self) -> bool {
        let closed = self.origin_events(OriginEvent::BreakerClosed);
        self.origin_events(OriginEvent::BreakerOpened) > closed
    }

    /// Whether there is a cache device.
    pub fn has_disk(&self) -> bool {
        self.shards().iter().any(|shard| ceiling(shard, Resource::DiskDataBytes).is_some())
    }

    /// Whether the cache device is still being recovered. Data that has not been found yet is fetched from the origin.
    pub fn is_recovering(&self) -> bool {
        self.has_disk() && self.shards().iter().any(|shard| shard.disk_recovered.get() == 0)
    }

    /// Completed requests, over all shards.
    pub fn requests(&self, operation: Operation, status: StatusClass) -> u64 {
        self.total(|shard| shard.requests[operation.index()][status.index()].get())
    }

    /// Requests of every operation and status.
    pub fn all_requests(&self) -> u64 {
        self.total(|shard| shard.requests.iter().flatten().map(Cell::get).sum())
    }

    /// Body bytes sent to clients from these tiers.
    pub fn sent_bytes(&self, tiers: &[Tier]) -> u64 {
        self.total(|shard| tiers.iter().map(|tier| shard.sent_bytes[tier.index()].get()).sum())
    }

    /// The latencies of every operation and tier that has any, over all shards.
    pub fn latencies(&self) -> Vec<(Operation, Tier, HistogramSnapshot)> {
        let mut latencies = Vec::new();
        for operation in Operation::ALL {
            for tier in Tier::ALL {
                let mut snapshot = HistogramSnapshot::default();
                for shard in self.shards() {
                    shard.latencies[operation.index()][tier.index()].add_to(&mut snapshot);
                }
                if snapshot.count() > 0 {
                    latencies.push((*operation, *tier, snapshot));
                }
            }
        }
        latencies
    }
}

/// A shard's hard limit on a resource; `None` if it has none, which is stored as zero.
pub fn ceiling(shard: &ShardCells, resource: Resource) -> Option<u64> {
    Some(shard.ceilings[resource.index()].get()).filter(|ceiling| *ceiling > 0)
}
