//! The cache device as one shard uses it: an area for data, one for metadata. A block's missing bytes are read from
//! here if they are here, else asked of the origin and kept here as well. Whatever goes wrong with the device is a
//! miss. How the memory for its tables is found is `budget`; the areas themselves are `nilas_shards::area`.

mod budget;
pub(super) mod direct;
mod place;
mod replica;
mod unwritten;
mod watch;

use std::cell::RefCell;
use std::collections::VecDeque;
use std::rc::Rc;
use std::time::Duration;

use nilas_base::{ByteRange, Monotonic};
use nilas_shards::admission::AdmissionKind;
use nilas_shards::area::{
    AreaConfig, AreaPolicies, AreaStore, IoQueue, NotOnDisk, Offered, RECORD_DATA_BYTES_MAX,
};
use nilas_shards::disk::{AreaPlace, PAGE_BYTES};
use nilas_shards::store::{BlockId, FillPermit};
use nilas_shards::{Delivered, File, Reactor};
use tokio::sync::Semaphore;

pub use budget::{DiskBudget, StoreBudget};
pub use place::ShardDisk;
pub use watch::{DevicePlace, watch};

pub use crate::call::FillSource;

use crate::call::{BlockWant, Call};
use crate::metrics::{DiskCount, Resource, ShardCounters};
use crate::object::mapping::StoreClass;
use crate::owner::fill;
use crate::shard::Shard;
use replica::Replicas;
use unwritten::{Unwritten, UnwrittenRun};

/// Bytes that are read from the device at once for one fill.
const READ_BYTES_MAX: u64 = 512 << 10;
/// The same in sectors, each of which is a buffer of the operation.
const READ_SECTORS_MAX: u64 = 16;
/// Runs that wait for room on the device. What they are is in the store meanwhile, or lost.
const BACKLOG_MAX: usize = 1024;
/// Fills of a shard that read from the device at a time.
const READERS_MAX: usize = 64;

/// How long a shutdown spends on runs that are only in memory. The rest of a shard's time to stop is for sealing the
/// areas and flushing the journal.
const UNWRITTEN_TIME_MAX: Duration = Duration::from_secs(3);

/// How often a shard looks whether an area is recovered, or all that waited has been written.
const LOOK_INTERVAL: Duration = Duration::from_millis(5);

/// One shard's part of the cache device.
pub struct DiskTier {
    place: ShardDisk,
    pub(crate) data: AreaStore,
    pub(crate) metadata: AreaStore,
    readers: Semaphore,
    /// Runs that wait for room, in order.
    backlog: RefCell<VecDeque<(BlockWant, ByteRange)>>,
    pub(crate) unwritten_data: RefCell<Unwritten>,
    pub(crate) unwritten_metadata: RefCell<Unwritten>,
    replicas: RefCell<Replicas>,
    table_bytes_max: u64,
}

impl DiskTier {
    /// Nothing is known of what lies there before [`recover`]. The budgets are for the tables of data and of metadata;
    /// metadata is admitted always, whatever the policies say.
    pub fn new(
        reactor: &Reactor,
        place: &ShardDisk,
        (data, metadata): (DiskBudget, DiskBudget),
        policies: AreaPolicies,
    ) -> DiskTier {
        let (queue, file) = (IoQueue::default(), &place.file);
        let of_metadata = AreaPolicies { admission: AdmissionKind::Always, ..policies };
        let area = |place: AreaPlace, budget: DiskBudget, policies: AreaPolicies| {
            AreaStore::new(AreaConfig {
                reactor: reactor.clone(),
                file: file.clone(),
                place,
                queue: queue.clone(),
                index_bytes_max: budget.index_bytes,
                header_bytes_max: budget.header_bytes - budget.unwritten_bytes(),
                buffer_bytes_max: budget.buffer_bytes,
                policies,
            })
        };
        DiskTier {
            data: area(place.data, data, policies),
            metadata: area(place.metadata, metadata, of_metadata),
            place: place.clone(),
            readers: Semaphore::new(READERS_MAX),
            backlog: RefCell::default(),
            unwritten_data: RefCell::new(Unwritten::new(data.unwritten_bytes())),
            unwritten_metadata: RefCell::new(Unwritten::new(metadata.unwritten_bytes())),
            replicas: RefCell::new(Replicas::new(place.data.length)),
            table_bytes_max: data.total_bytes() + metadata.total_bytes(),
        }
    }

    /// Tells the counters how much there may be.
    pub fn announce_ceilings(&self, counters: &ShardCounters) {
        self.place.announce_ceilings(counters);
        counters.ceiling(Resource::DiskTableBytes, self.table_bytes_max);
    }

    /// Where the journal of the shard's mappings is.
    pub fn journal(&self) -> (File, AreaPlace) {
        self.place.journal()
    }

    fn of(&self, class: StoreClass) -> &AreaStore {
        match class {
            StoreClass::Metadata => &self.metadata,
            StoreClass::Data => &self.data,
        }
    }

    fn unwritten(&self, class: StoreClass) -> &RefCell<Unwritten> {
        match class {
            StoreClass::Metadata => &self.unwritten_metadata,
            StoreClass::Data => &self.unwritten_data,
        }
    }
}

/// Finds what was there before; the shard serves meanwhile.
pub async fn recover(shard: Rc<Shard>) {
    let Some(disk) = &shard.disk else { return };
    let clock = shard.reactor.clock();
    let began = clock.now();
    for (area, name) in [(&disk.metadata, "metadata"), (&disk.data, "data")] {
        let found = area.recover().await;
        tracing::info!(
            shard = shard.id.0,
            area = name,
            segments = found.segments,
            unsealed = found.unsealed,
            damaged = found.damaged,
            records = found.records,
            "recovered an area of the cache device"
        );
    }
    if let Some(persist) = &shard.persist {
        persist.taken_back().await;
    }
    let micros = clock.now().since(began).as_micros();
    shard
        .counters
        .disk_so_far(DiskCount::RecoveryMicros, u64::try_from(micros).unwrap_or(u64::MAX));
    shard.report_disk();
    shard.counters.disk_is_recovered();
}

/// Answers [`Call::Recovered`].
pub fn serve_recovered(shard: &Rc<Shard>, delivered: Delivered<Call>) {
    let Call::Recovered(class) = *delivered else { return };
    let waiting = Rc::clone(shard);
    shard.spawn(async move {
        if let (Some(persist), Some(disk)) = (&waiting.persist, &waiting.disk) {
            persist.taken_back().await;
            while !disk.of(class).is_recovered() {
                waiting.reactor.sleep(LOOK_INTERVAL).await;
            }
        }
        delivered.reply();
    });
}

/// Writes what is on its way and the newest runs that are only in memory, then seals the areas for a fast start.
pub async fn close(shard: &Shard) {
    let Some(disk) = &shard.disk else { return };
    let is_known = || disk.metadata.is_recovered() && disk.data.is_recovered();
    let deadline = shard.reactor.clock().now().after(UNWRITTEN_TIME_MAX);
    // What waits for a device that is not known yet is not waited for.
    while !disk.backlog.borrow().is_empty() && is_known() {
        shard.reactor.sleep(LOOK_INTERVAL).await;
    }
    for class in [StoreClass::Metadata, StoreClass::Data] {
        write_unwritten(shard, disk, class, deadline).await;
    }
    disk.metadata.close().await;
    disk.data.close().await;
}

/// Writes runs that are only in memory, the newest first, until they would evict newer records.
async fn write_unwritten(shard: &Shard, disk: &DiskTier, class: StoreClass, deadline: Monotonic) {
    let area = disk.of(class);
    let has_time = || shard.reactor.clock().now() < deadline;
    while area.is_recovered() && has_time() {
        let Some(run) = disk.unwritten(class).borrow_mut().pop_newest() else { return };
        let mut rest = run.range;
        while !rest.is_empty() && is_in_memory(shard, class, &run) && has_time() {
            if area.would_evict_since(run.position) {
                return;
            }
            rest = offer(shard, area, (class, run.block, &run.identity), rest);
            if !rest.is_empty() {
                area.room().await;
            }
        }
    }
}

fn note_unwritten(shard: &Shard, disk: &DiskTier, want: &BlockWant, range: ByteRange) {
    let class = want.class;
    let identity = want.mapping.full_identity(&shard.geometry).into();
    let run =
        UnwrittenRun { block: want.id(), identity, range, position: disk.of(class).position() };
    disk.unwritten(class).borrow_mut().push(run, |old| is_in_memory(shard, class, old));
}

/// A block is evicted whole, so the first byte stands for the run.
fn is_in_memory(shard: &Shard, class: StoreClass, run: &UnwrittenRun) -> bool {
    let first = ByteRange::new(run.range.start, run.range.start + 1);
    shard.stores.borrow_mut().of(class).missing(run.block, first, first.end).is_none()
}

/// How many of the first wanted bytes of a block one record of the device holds.
pub fn held_bytes(shard: &Shard, want: &BlockWant) -> u64 {
    let Some(disk) = &shard.disk else { return 0 };
    disk.of(want.class).find(want.id(), want.range).map_or(0, ByteRange::len)
}

/// The beginning of a missing run that comes from one source, whole sectors of it.
pub fn first_part(shard: &Shard, want: &BlockWant, run: ByteRange) -> (ByteRange, FillSource) {
    let Some(disk) = &shard.disk else { return (run, FillSource::Origin) };
    let area = disk.of(want.class);
    let sector_bytes = shard.settings.sector_bytes(want.class);
    let held = area.find(want.id(), run).map_or(run.start, |held| held.end);
    let held = if held == run.end { held } else { held / sector_bytes * sector_bytes };
    if held > run.start {
        return (ByteRange::new(run.start, held), FillSource::Disk);
    }
    let gap = area.gap(want.id(), run).max(1);
    let end = (run.start + gap).next_multiple_of(sector_bytes).min(run.end);
    (ByteRange::new(run.start, end), FillSource::Origin)
}

/// Brings what the device has of a fill, from its first byte on, into the store's own memory. Where that ends because
/// what is found there is another object's, it will be found there again: the origin is to bring the rest.
pub async fn read_into(shard: &Rc<Shard>, want: &BlockWant, permit: &mut FillPermit) -> FillSource {
    let Some(disk) = &shard.disk else { return FillSource::Disk };
    let Ok(_place) = disk.readers.acquire().await else { return FillSource::Disk };
    let identity = want.mapping.full_identity(&shard.geometry);
    let area = disk.of(want.class);
    while let Some(held) = area.find(want.id(), next_read(shard, want, permit)) {
        let rooms = shard.stores.borrow_mut().of(want.class).lend(permit, held.len());
        let is_lent = !rooms.is_empty();
        match area.read_into(want.id(), &identity, held, rooms).await {
            Ok(bytes) if is_lent => {
                let rooms = bytes.into_buffers();
                fill::accept(shard, want, permit, (rooms, held.len()));
            }
            Ok(bytes) => bytes
                .pieces()
                .for_each(|piece| fill::append(shard, want, permit, piece, FillSource::Disk)),
            // Its memory came back with the answer.
            Err(NotOnDisk::Anothers) => return FillSource::Origin,
            Err(error) => {
                tracing::debug!(%error, "cannot read from the cache device; falling back to the origin");
                break;
            }
        }
        if permit.remaining().is_empty() {
            break;
        }
    }
    FillSource::Disk
}

/// What of a fill is read next: whole sectors, but for its end.
fn next_read(shard: &Shard, want: &BlockWant, permit: &FillPermit) -> ByteRange {
    let rest = permit.remaining();
    let sectors = READ_SECTORS_MAX * shard.settings.sector_bytes(want.class);
    let most = READ_BYTES_MAX.min(sectors);
    ByteRange::new(rest.start, rest.end.min(rest.start + most))
}

/// Keeps a run of a block that the origin has brought, if it is worth it, as far as its store still holds it when there
/// is room.
pub fn keep(shard: &Rc<Shard>, want: &BlockWant, run: ByteRange) {
    let Some(disk) = &shard.disk else { return };
    if run.is_empty() {
        return;
    }
    if is_replica(shard, want) {
        if !admits_replica(shard, disk, want, run) {
            return;
        }
        disk.data.admit(run);
    } else if want.uses > 0 {
        disk.of(want.class).admit(run);
    } else if !disk.of(want.class).admits(want.id(), run) {
        return note_unwritten(shard, disk, want, run);
    }
    let mut backlog = disk.backlog.borrow_mut();
    let rest = match backlog.is_empty() {
        true => keep_now(shard, disk, want, run),
        false => run,
    };
    if rest.is_empty() {
        return;
    }
    if backlog.len() == BACKLOG_MAX {
        disk.of(want.class).note_lost();
        return note_unwritten(shard, disk, want, rest);
    }
    backlog.push_back((want.clone(), rest));
    if backlog.len() == 1 {
        shard.spawn(keep_backlog(Rc::clone(shard)));
    }
}

/// Whether it is data of a key that another node owns. Metadata is written on every node that reads it.
fn is_replica(shard: &Shard, want: &BlockWant) -> bool {
    let name = want.mapping.name.as_ref().as_ref();
    want.class == StoreClass::Data
        && shard.cluster.as_deref().is_some_and(|local| local.remote_owner(name).is_some())
}

fn admits_replica(shard: &Shard, disk: &DiskTier, want: &BlockWant, run: ByteRange) -> bool {
    // What waits in the backlog is not found yet.
    let is_settled = disk.backlog.borrow().is_empty();
    let is_evicted =
        |block: BlockId, run: ByteRange| is_settled && disk.data.gap(block, run) == run.len();
    let mut replicas = disk.replicas.borrow_mut();
    let admits = replicas.admit(want.id(), run, is_evicted);
    shard.counters.replica_bytes(replicas.bytes());
    admits
}

/// Keeps what has waited, in order, as there is room.
async fn keep_backlog(shard: Rc<Shard>) {
    let Some(disk) = &shard.disk else { return };
    loop {
        let next = disk.backlog.borrow().front().cloned();
        let Some((want, run)) = next else { return };
        let rest = keep_now(&shard, disk, &want, run);
        if rest.is_empty() {
            disk.backlog.borrow_mut().pop_front();
        } else {
            disk.backlog.borrow_mut().front_mut().expect("only this takes it").1 = rest;
            disk.of(want.class).room().await;
        }
    }
}

/// Keeps what there is room for now; gives the rest. What the store holds no more is lost.
fn keep_now(shard: &Shard, disk: &DiskTier, want: &BlockWant, run: ByteRange) -> ByteRange {
    let identity = want.mapping.full_identity(&shard.geometry);
    offer(shard, disk.of(want.class), (want.class, want.id(), &identity), run)
}

/// Offers a run of a block from its store to its area; returns the part that has to wait for room.
fn offer(
    shard: &Shard,
    area: &AreaStore,
    (class, block, identity): (StoreClass, BlockId, &[u8]),
    run: ByteRange,
) -> ByteRange {
    let mut stores = shard.stores.borrow_mut();
    let store = stores.of(class);
    let longest = u64::from(RECORD_DATA_BYTES_MAX);
    let nothing = ByteRange::new(run.end, run.end);
    // A record begins at a page, wherever the device's own bytes have ended.
    let mut at = run.start.next_multiple_of(PAGE_BYTES as u64);
    while at < run.end {
        // Cut at the same places always, so that a record is made needless by the next one of its piece.
        let end = (at + 1).next_multiple_of(longest).min(run.end);
        let leases = store.lease_for_write(block, ByteRange::new(at, end));
        let leased_end = at + leases.iter().map(|lease| lease.len() as u64).sum::<u64>();
        let pieces = store.pieces(block, ByteRange::new(leased_end, end));
        if leases.is_empty() && pieces.is_empty() {
            area.note_lost();
            return nothing;
        }
        match area.offer_leased(block, identity, at as u32, (leases, &pieces)) {
            Offered::Taken | Offered::Held => at = end,
            Offered::Busy => return ByteRange::new(at, run.end),
            Offered::Refused => return nothing,
        }
    }
    nothing
}
