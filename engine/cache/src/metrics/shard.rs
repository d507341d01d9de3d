//! One shard's counters. `ShardCounters` is the only writer and stays with its shard: it can be moved to the shard's
//! thread but not shared or cloned. `ShardCells` is the reading side.

use std::cell::{RefCell, RefMut};
use std::sync::{Arc, Mutex};

use nilas_origin::OriginRequest;
use nilas_shards::IoPaths;

use super::cell::Cell;
use super::device::ShardDeviceCells;
use super::folders::FolderCounts;
use super::histogram::Histogram;
use super::label::{
    DiskCount, Failure, FillEnd, JournalCount, Operation, OriginEvent, PurgeKind, Resource,
    StatusClass, Tier, WriteAllocation,
};
use super::peer::PeerCells;
use super::request_account::RequestAccount;
use super::tables::{TableCounters, TableFetch};
use crate::object::identity::NameRef;

/// The reading side of one shard's counters. It is aligned so that no two shards share a cache line.
#[derive(Default)]
#[repr(align(128))]
pub struct ShardCells {
    /// Hits, by tier.
    pub hits: [Cell; Tier::COUNT],
    /// Misses, by tier.
    pub misses: [Cell; Tier::COUNT],
    /// Body bytes sent to clients, by where they came from.
    pub sent_bytes: [Cell; Tier::COUNT],
    /// Body bytes received from clients.
    pub received_bytes: Cell,
    /// Fills begun.
    pub fills_begun: Cell,
    /// Finished fills, by outcome.
    pub fills_ended: [Cell; FillEnd::COUNT],
    /// Bytes that fills brought into the cache.
    pub filled_bytes: Cell,
    /// Uploads that were selected for caching, by outcome.
    pub write_allocations: [Cell; WriteAllocation::COUNT],
    /// Mappings installed.
    pub mappings_installed: Cell,
    /// Mappings dropped by writes, deletes and purges.
    pub mappings_invalidated: Cell,
    /// Purges, by scope. Each is counted on one shard.
    pub purges: [Cell; PurgeKind::COUNT],
    /// Blocks or mappings evicted, by tier.
    pub evictions: [Cell; Tier::COUNT],
    /// Connections accepted.
    pub connections_opened: Cell,
    /// Connections closed.
    pub connections_closed: Cell,
    /// Requests that earn for the [`RequestAccount`].
    pub(super) requests_begun: Cell,
    /// Origin requests that are charged to it.
    pub(super) charged_requests: Cell,
    /// Completed requests, by operation and status class.
    pub requests: [[Cell; StatusClass::COUNT]; Operation::COUNT],
    /// Latencies, by operation and tier: from the last byte of the request head to the last byte of the response.
    pub latencies: [[Histogram; Tier::COUNT]; Operation::COUNT],
    /// Failures, by kind.
    pub failures: [Cell; Failure::COUNT],
    /// Origin events, by kind.
    pub origin_events: [Cell; OriginEvent::COUNT],
    /// The counters of all cache devices together.
    pub disk: [Cell; DiskCount::COUNT],
    /// The last `errno` of a cache device, or zero.
    pub disk_error: Cell,
    /// The counters and last error of each open device.
    pub devices: [ShardDeviceCells; nilas_shards::device::DEVICES_MAX],
    /// The counters of the journal of mappings.
    pub journal: [Cell; JournalCount::COUNT],
    /// Whether recovery of the cache device has finished.
    pub disk_recovered: Cell,
    /// Leases handed to sends.
    pub leases: Cell,
    /// Calls made to shards, this one included.
    pub exchange_calls: Cell,
    /// Increases every second while the shard's thread runs.
    pub heartbeats: Cell,
    /// Whether a full lane of its calls has had no reply for longer than any timeout explains.
    pub calls_blocked: Cell,
    /// Exchanges with other nodes.
    pub peer: PeerCells,
    /// In use, by resource.
    pub used: [Cell; Resource::COUNT],
    /// The hard limit, by resource; zero if the shard sets none.
    pub ceilings: [Cell; Resource::COUNT],
    /// A copy of the shard's counts. The shard never waits for this lock.
    folders: Mutex<Arc<FolderCounts>>,
}

impl ShardCells {
    /// What revalidations have found, as of about a second ago.
    pub fn folders(&self) -> Arc<FolderCounts> {
        Arc::clone(&self.folders.lock().expect("no holder panics"))
    }
}

/// The writing side of one shard's numbers. `Send` but neither `Sync` nor `Clone`, so that there
/// is one writer; share it inside the shard by reference or `Rc`.
pub struct ShardCounters {
    cells: Arc<ShardCells>,
    shard: usize,
    tables: Arc<TableCounters>,
    account: Arc<RequestAccount>,
    io_paths: Arc<IoPaths>,
    folders: RefCell<FolderCounts>,
    has_unpublished_folders: std::cell::Cell<bool>,
}

impl ShardCounters {
    pub(super) fn writing(
        shard: usize,
        cells: Arc<ShardCells>,
        tables: Arc<TableCounters>,
        account: Arc<RequestAccount>,
    ) -> ShardCounters {
        ShardCounters {
            cells,
            shard,
            tables,
            account,
            io_paths: Arc::default(),
            folders: RefCell::default(),
            has_unpublished_folders: false.into(),
        }
    }

    /// The counts of revalidations. Readers see them after [`ShardCounters::publish_folders`].
    pub(crate) fn folders(&self) -> RefMut<'_, FolderCounts> {
        self.has_unpublished_folders.set(true);
        self.folders.borrow_mut()
    }

    /// If a reader holds the lock, the next call publishes the counts.
    pub(crate) fn publish_folders(&self) {
        if self.has_unpublished_folders.get()
            && let Ok(mut published) = self.cells.folders.try_lock()
        {
            *published = Arc::new(self.folders.borrow().clone());
            self.has_unpublished_folders.set(false);
        }
    }

    /// Where the shard's ring records its optional I/O paths.
    pub fn io_paths(&self) -> &Arc<IoPaths> {
        &self.io_paths
    }

    /// Counts clients' reads of an object for its table, if it has one.
    #[inline]
    pub(crate) fn table_read(&self, name: NameRef<'_>, requests: u64, tier: Tier, bytes: u64) {
        self.tables.served(self.shard, name, requests, bytes);
        if matches!(tier, Tier::Origin) {
            self.tables.missed(name, bytes);
        }
    }

    /// Returns a handle that counts the response to an origin request, if the request reads a table's file.
    pub(crate) fn table_fetch(&self, request: &OriginRequest) -> Option<TableFetch> {
        self.tables.fetch(request)
    }

    /// The reading side of these counters.
    pub fn cells(&self) -> &Arc<ShardCells> {
        &self.cells
    }

    /// Counts a hit in `tier`, and the `bytes` of body that it sends to the client.
    #[inline]
    pub fn hit(&self, tier: Tier, bytes: u64) {
        self.cells.hits[tier.index()].add(1);
        self.cells.sent_bytes[tier.index()].add(bytes);
    }

    #[inline]
    pub fn miss(&self, tier: Tier) {
        self.cells.misses[tier.index()].add(1);
    }

    /// Counts body bytes sent to a client without a hit: relayed, streamed during a fill, or the node's own error
    /// documents.
    #[inline]
    pub fn sent(&self, tier: Tier, bytes: u64) {
        self.cells.sent_bytes[tier.index()].add(bytes);
    }

    /// Body bytes received from a client.
    #[inline]
    pub fn received(&self, bytes: u64) {
        self.cells.received_bytes.add(bytes);
    }

    /// Counts a request of a client, or of a peer for its client.
    #[inline]
    pub(crate) fn request_begun(&self) {
        self.cells.requests_begun.add(1);
    }

    /// Charges an origin request to the [`RequestAccount`].
    pub(crate) fn charge_request(&self) {
        self.cells.charged_requests.add(1);
    }

    /// Whether the node may send a request that no client has asked for.
    pub(crate) fn has_saved_request(&self) -> bool {
        self.account.has_request()
    }

    /// Counts a completed request. The latency runs from the last byte of its head to the last byte of its response.
    #[inline]
    pub fn request(&self, operation: Operation, status: u16, tier: Tier, latency_ns: u64) {
        self.cells.requests[operation.index()][StatusClass::of(status).index()].add(1);
        self.cells.latencies[operation.index()][tier.index()].record(latency_ns);
    }

    /// Counts a failure. Call it where the failure is handled.
    #[inline]
    pub fn failure(&self, failure: Failure) {
        self.cells.failures[failure.index()].add(1);
    }

    #[inline]
    pub fn origin_event(&self, event: OriginEvent) {
        self.cells.origin_events[event.index()].add(1);
    }

    #[inline]
    pub fn fill_begun(&self) {
        self.cells.fills_begun.add(1);
    }

    /// Counts a finished fill, and the `bytes` that it cached.
    #[inline]
    pub fn fill_ended(&self, end: FillEnd, bytes: u64) {
        self.cells.fills_ended[end.index()].add(1);
        self.cells.filled_bytes.add(bytes);
    }

    #[inline]
    pub(crate) fn write_allocation(&self, how: WriteAllocation) {
        self.cells.write_allocations[how.index()].add(1);
    }

    #[inline]
    pub fn mapping_installed(&self) {
        self.cells.mappings_installed.add(1);
    }

    /// Counts mappings that a write, delete or purge dropped.
    #[inline]
    pub fn mappings_invalidated(&self, count: u64) {
        self.cells.mappings_invalidated.add(count);
    }

    /// Counts a purge of all shards.
    #[inline]
    pub fn purged(&self, kind: PurgeKind) {
        self.cells.purges[kind.index()].add(1);
    }

    /// Counts evicted blocks, or mappings for [`Tier::Mapping`].
    #[inline]
    pub fn evicted(&self, tier: Tier, count: u64) {
        self.cells.evictions[tier.index()].add(count);
    }

    #[inline]
    pub fn connection_opened(&self) {
        self.cells.connections_opened.add(1);
    }

    /// Counts a client connection that either side closed.
    #[inline]
    pub fn connection_closed(&self) {
        self.cells.connections_closed.add(1);
    }

    /// Sets a cumulative count for all cache devices together.
    #[inline]
    pub fn disk_so_far(&self, what: DiskCount, count: u64) {
        self.cells.disk[what.index()].set(count);
    }

    pub(crate) fn withheld_from_disk(&self, bytes: u64) {
        self.cells.disk[DiskCount::WithheldBytes.index()].add(bytes);
    }

    /// Sets the last `errno` of a cache device, or zero.
    #[inline]
    pub(crate) fn disk_error(&self, number: u64) {
        self.cells.disk_error.set(number);
    }

    /// Sets a cumulative count for one device.
    pub(crate) fn device_so_far(&self, device: usize, what: DiskCount, count: u64) {
        self.cells.devices[device].counts[what.index()].set(count);
    }

    /// Sets the bytes in use on one device, and its last `errno` or zero.
    pub(crate) fn device_state(&self, device: usize, used_bytes: u64, error: u64) {
        self.cells.devices[device].used_bytes.set(used_bytes);
        self.cells.devices[device].error.set(error);
    }

    /// Whether [`ShardCounters::disk_is_recovered`] has been called.
    pub(crate) fn is_disk_recovered(&self) -> bool {
        self.cells.disk_recovered.get() > 0
    }

    /// Sets a cumulative count for the journal of mappings.
    #[inline]
    pub fn journal_so_far(&self, what: JournalCount, count: u64) {
        self.cells.journal[what.index()].set(count);
    }

    /// Records that recovery of the cache device has finished.
    #[inline]
    pub fn disk_is_recovered(&self) {
        self.cells.disk_recovered.set(1);
    }

    /// Counts leases that were handed to a send.
    #[inline]
    pub fn leased(&self, count: u64) {
        self.cells.leases.add(count);
    }

    /// Counts a call to any shard, including this one.
    #[inline]
    pub fn exchange_call(&self) {
        self.cells.exchange_calls.add(1);
    }

    /// Records that the shard's thread is running, and whether its calls to other shards are blocked.
    pub fn heartbeat(&self, calls_blocked: bool) {
        self.cells.heartbeats.add(1);
        self.cells.calls_blocked.set(u64::from(calls_blocked));
    }

    /// Sets the current use of `resource`.
    #[inline]
    pub fn in_use(&self, resource: Resource, amount: u64) {
        self.cells.used[resource.index()].set(amount);
    }

    /// Sets this shard's hard limit on `resource`, once at startup.
    #[inline]
    pub fn ceiling(&self, resource: Resource, amount: u64) {
        self.cells.ceilings[resource.index()].set(amount);
    }
}
