//! One shard's disk tier: its areas for data and metadata on the cache devices. A fill reads from here if it can, and
//! bytes that were fetched from the origin are offered for writing. Any device error counts as a miss.
//!
//! `budget` sizes the in-memory tables. The areas are implemented in `nilas_shards::area`.

mod budget;
pub(crate) mod direct;
mod part;
mod place;
mod replica;
mod unwritten;
mod watch;

use std::cell::RefCell;
use std::collections::VecDeque;
use std::rc::Rc;
use std::time::Duration;

use nilas_base::{ByteRange, Monotonic, ShardId};
use nilas_shards::admission::AdmissionKind;
use nilas_shards::area::{
    AreaConfig, AreaPolicies, AreaSet, AreaStore, DevicePools, IoQueue, NotOnDisk, Offered,
    RECORD_DATA_BYTES_MAX,
};
use nilas_shards::disk::{AreaKind, AreaPlace, PAGE_BYTES};
use nilas_shards::share::ShareId;
use nilas_shards::store::{BlockId, FillPermit, leased_bytes};
use nilas_shards::{Delivered, LocalSemaphore, Reactor};

pub use budget::{DiskBudget, StoreBudget};
pub(crate) use part::first_part;
pub use place::DeviceAreas;
pub use watch::{DevicePlace, watch};

pub(crate) use crate::call::FillSource;

use crate::call::{BlockWant, Call};
use crate::join;
use crate::metrics::{DiskCount, Resource, ShardCounters};
use crate::object::mapping::StoreClass;
use crate::owner::fill;
use crate::shard::Shard;
use crate::shares::local::share_of;
use replica::Replicas;
use unwritten::{Unwritten, UnwrittenRun};

/// The size limit of one device read for a fill.
const READ_BYTES_MAX: u64 = 512 << 10;
/// The sector limit of one device read. Each sector is a buffer of the vectored operation.
const READ_SECTORS_MAX: u64 = 16;
/// Runs that may wait for the device. Their bytes stay in the memory store, and are lost if it evicts them first.
const BACKLOG_MAX: usize = 1024;
/// Further places for protected runs, so that a scan cannot crowd them out.
const BACKLOG_PROTECTED_MAX: usize = 1024;
/// How long a warming read waits for a device that is behind. A stalled device must not stop warming.
const BACKLOG_WAIT_MAX: Duration = Duration::from_secs(2);
/// Concurrent reads per shard and device.
const READERS_MAX: usize = 64;

/// How long a shutdown spends on runs that are only in memory. The rest of a shard's time to stop is for sealing the
/// areas and flushing the journal.
const UNWRITTEN_TIME_MAX: Duration = Duration::from_secs(3);

/// The interval for polling whether an area is recovered, or the backlog is written.
const POLL_INTERVAL: Duration = Duration::from_millis(5);

/// One shard's part of the cache devices.
pub struct DiskTier {
    devices: Vec<DeviceAreas>,
    pub(crate) pools: Vec<DevicePools>,
    pub(crate) data: AreaSet,
    pub(crate) metadata: AreaSet,
    readers: LocalSemaphore,
    /// Runs that wait for room, in order, each with the number of its area.
    backlog: RefCell<VecDeque<(BlockWant, ByteRange, usize)>>,
    pub(crate) unwritten_data: RefCell<Unwritten>,
    pub(crate) unwritten_metadata: RefCell<Unwritten>,
    replicas: RefCell<Replicas>,
    table_bytes_max: u64,
}

impl DiskTier {
    /// The tier is empty until [`recover`] has run. The budgets are for the tables of data and of metadata. Metadata is
    /// always admitted, regardless of `policies`.
    pub fn new(
        reactor: &Reactor,
        devices: Vec<DeviceAreas>,
        pools: &[DevicePools],
        shard: ShardId,
        (data, metadata): (DiskBudget, DiskBudget),
        policies: AreaPolicies,
    ) -> DiskTier {
        let queues: Vec<IoQueue> = devices.iter().map(|_| IoQueue::default()).collect();
        let set = |kind, of: fn(&DeviceAreas) -> &[AreaPlace], budget: DiskBudget, policies| {
            let on_device =
                |device: usize| of(&devices[device]).iter().map(move |it| (device, *it));
            let places: Vec<_> = (0..devices.len()).flat_map(on_device).collect();
            let all_bytes = places.iter().map(|(_, place)| place.length).sum();
            AreaSet::new(places.iter().map(|&(device, place)| {
                let share = budget.share(places.len(), place.length, all_bytes);
                let config = AreaConfig {
                    reactor: reactor.clone(),
                    file: devices[device].file.clone(),
                    place,
                    queue: queues[device].clone(),
                    index_bytes_max: share.index_bytes,
                    small_index_bytes_max: share.small_index_bytes,
                    header_bytes_max: share.header_bytes,
                    buffer_bytes_max: share.buffer_bytes,
                    policies,
                };
                let slots = devices[device].pools(pools).map(|it| it.share(kind, shard.0));
                (device, AreaStore::new(config, slots))
            }))
            .with_protection(budget.protection_bytes())
        };
        let of_metadata = AreaPolicies { admission: AdmissionKind::Always, ..policies };
        let data_areas = set(AreaKind::Data, |device| &device.data, data, policies);
        DiskTier {
            replicas: RefCell::new(Replicas::new(data_areas.bytes())),
            data: data_areas,
            metadata: set(AreaKind::Metadata, |device| &device.metadata, metadata, of_metadata),
            readers: LocalSemaphore::new(READERS_MAX * devices.len()),
            devices,
            pools: pools.to_vec(),
            backlog: RefCell::default(),
            unwritten_data: RefCell::new(Unwritten::new(data.unwritten_bytes())),
            unwritten_metadata: RefCell::new(Unwritten::new(metadata.unwritten_bytes())),
            table_bytes_max: data.total_bytes() + metadata.total_bytes(),
        }
    }

    /// Reports the tier's capacities to the metrics.
    pub fn announce_ceilings(&self, counters: &ShardCounters) {
        counters.ceiling(Resource::DiskDataBytes, self.data.bytes());
        counters.ceiling(Resource::DiskMetadataBytes, self.metadata.bytes());
        let journal_bytes = self.devices.iter().map(|device| device.mappings.length).sum();
        counters.ceiling(Resource::DiskMappingBytes, journal_bytes);
        counters.ceiling(Resource::DiskTableBytes, self.table_bytes_max);
    }

    /// The shard's areas on each device.
    pub fn devices(&self) -> &[DeviceAreas] {
        &self.devices
    }

    pub(crate) fn of(&self, class: StoreClass) -> &AreaSet {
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

/// Rebuilds the index from the devices. The shard serves requests meanwhile.
pub(crate) async fn recover(shard: Rc<Shard>) {
    let Some(disk) = &shard.owner.disk else { return };
    let clock = shard.reactor.clock();
    let began = clock.now();
    let recover_device = async |device: usize| {
        for (areas, name) in [(&disk.metadata, "metadata"), (&disk.data, "data")] {
            for area in areas.on_device(device) {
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
        }
    };
    join::all((0..disk.devices.len()).map(recover_device)).await;
    if let Some(persist) = &shard.home.persist {
        persist.taken_back().await;
    }
    let micros = clock.now().since(began).as_micros();
    shard
        .counters
        .disk_so_far(DiskCount::RecoveryMicros, u64::try_from(micros).unwrap_or(u64::MAX));
    shard.report_disk();
    shard.counters.disk_is_recovered();
}

/// Handles [`Call::Recovered`].
pub(crate) fn serve_recovered(shard: &Rc<Shard>, delivered: Delivered<Call>) {
    let Call::Recovered(class) = *delivered else { return };
    let waiting = Rc::clone(shard);
    shard.spawn(async move {
        if let (Some(persist), Some(disk)) = (&waiting.home.persist, &waiting.owner.disk) {
            persist.taken_back().await;
            while !disk.of(class).is_recovered() {
                waiting.reactor.sleep(POLL_INTERVAL).await;
            }
        }
        delivered.reply();
    });
}

/// Writes the backlog and the newest runs that are only in memory, then seals the areas for a fast start.
pub async fn close(shard: &Shard) {
    let Some(disk) = &shard.owner.disk else { return };
    let is_known = || disk.metadata.is_recovered() && disk.data.is_recovered();
    let deadline = shard.reactor.clock().now().after(UNWRITTEN_TIME_MAX);
    // Do not wait for the backlog while an area is still being recovered.
    while !disk.backlog.borrow().is_empty() && is_known() {
        shard.reactor.sleep(POLL_INTERVAL).await;
    }
    for class in [StoreClass::Metadata, StoreClass::Data] {
        write_unwritten(shard, disk, class, deadline).await;
    }
    // Together, so that a stalled device does not keep the others unsealed.
    join::all(disk.metadata.iter().chain(disk.data.iter()).map(AreaStore::close)).await;
}

/// Writes runs that are only in memory, the newest first, until they would evict newer records.
async fn write_unwritten(shard: &Shard, disk: &DiskTier, class: StoreClass, deadline: Monotonic) {
    let areas = disk.of(class);
    let has_time = || shard.reactor.clock().now() < deadline;
    let mut is_full = vec![false; areas.iter().len()];
    while areas.is_recovered() && has_time() && is_full.contains(&false) {
        let Some(run) = disk.unwritten(class).borrow_mut().pop_newest() else { return };
        let number = areas.hashed(run.block);
        let mut rest = run.range;
        while !rest.is_empty() && is_in_memory(shard, class, &run) && has_time() {
            is_full[number] |= areas.get(number).would_evict_since(run.position);
            if is_full[number] || areas.is_avoided(number) {
                break;
            }
            // The next start finds the shares of all records.
            let block = (run.block, ShareId::NONE);
            rest = offer(shard, areas.get(number), (class, block, &run.identity), rest);
            if !rest.is_empty() {
                areas.room(number).await;
            }
        }
    }
}

fn note_unwritten(shard: &Shard, disk: &DiskTier, want: &BlockWant, range: ByteRange) {
    let class = want.class;
    let identity = want.mapping.full_identity(&shard.geometry).into();
    let position = disk.of(class).get(disk.of(class).hashed(want.id())).position();
    let run = UnwrittenRun { block: want.id(), identity, range, position };
    disk.unwritten(class).borrow_mut().push(run, |old| is_in_memory(shard, class, old));
}

/// A block is evicted whole, so the first byte stands for the run.
fn is_in_memory(shard: &Shard, class: StoreClass, run: &UnwrittenRun) -> bool {
    let first = ByteRange::new(run.range.start, run.range.start + 1);
    shard.owner.stores.borrow_mut().of(class).missing(run.block, first, first.end).is_none()
}

/// The length of the prefix of the wanted bytes that one record on the device holds.
pub(crate) fn held_bytes(shard: &Shard, want: &BlockWant) -> u64 {
    let Some(disk) = &shard.owner.disk else { return 0 };
    disk.of(want.class).find(want.id(), want.range).map_or(0, |(_, held)| held.len())
}

/// Reads a prefix of a fill's run from the device into the store's memory. Returns `Origin` if a record belongs to
/// another object: a new fill would find the same record, so the origin must supply the rest.
pub(crate) async fn read_into(
    shard: &Rc<Shard>,
    want: &BlockWant,
    permit: &mut FillPermit,
) -> FillSource {
    let Some(disk) = &shard.owner.disk else { return FillSource::Disk };
    // An object without a mapping in the journal has no share after a restart.
    disk.of(want.class).set_share(want.id(), share_of(shard, &want.mapping));
    let _permit = disk.readers.acquire().await;
    let identity = want.mapping.full_identity(&shard.geometry);
    while let Some((area, held)) =
        disk.of(want.class).find(want.id(), next_read(shard, want, permit))
    {
        let rooms = shard.owner.stores.borrow_mut().of(want.class).lend(permit, held.len());
        let is_lent = !rooms.is_empty();
        match area.read_into(want.id(), &identity, held, rooms).await {
            Ok(bytes) if is_lent => {
                let rooms = bytes.into_buffers();
                fill::accept(shard, want, permit, (rooms, held.len()));
            }
            Ok(bytes) => bytes
                .pieces()
                .for_each(|piece| fill::append(shard, want, permit, piece, FillSource::Disk)),
            // The read has completed, so the fill's memory can be reused.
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

/// The range of a fill's next device read: up to the end of a sector, or of the run.
fn next_read(shard: &Shard, want: &BlockWant, permit: &FillPermit) -> ByteRange {
    let rest = permit.remaining();
    let sector_bytes = shard.settings.sector_bytes(want.class);
    let most = READ_BYTES_MAX.min(READ_SECTORS_MAX * sector_bytes);
    ByteRange::new(rest.start, rest.end.min(rest.start - rest.start % sector_bytes + most))
}

/// Writes a fetched run to the device if admission accepts it. If the device is busy, the run joins the backlog.
/// All bytes of objects reach the device through here, also those of uploads and from peers.
pub(crate) fn keep(shard: &Rc<Shard>, want: &BlockWant, run: ByteRange) {
    let Some(disk) = &shard.owner.disk else { return };
    if run.is_empty() {
        return;
    }
    if !shard.settings.is_disk_encrypted && want.mapping.is_under_kms() {
        return shard.counters.withheld_from_disk(run.len());
    }
    // Report hits first, because this run may cause evictions on the device.
    report_memory_hits(shard);
    let areas = disk.of(want.class);
    let number = areas.choose(want.id());
    let share = share_of(shard, &want.mapping);
    if !areas.has_room_in(share) {
        return;
    }
    let is_protected = areas.is_protected(want.id(), run) || areas.is_guaranteed(share);
    let is_replica = is_replica(shard, want);
    if is_replica && !admits_replica(shard, disk, want, run) {
        return;
    }
    if is_replica || is_protected {
        areas.get(number).admit(run);
    } else if !areas.admits(number, want.id(), run) {
        return note_unwritten(shard, disk, want, run);
    }
    areas.deal(number, run.len());
    let mut backlog = disk.backlog.borrow_mut();
    let rest = match backlog.is_empty() {
        true => write_now(shard, areas.get(number), want, run),
        false => run,
    };
    if rest.is_empty() {
        return;
    }
    if backlog.len() >= BACKLOG_MAX + if is_protected { BACKLOG_PROTECTED_MAX } else { 0 } {
        areas.get(number).note_lost();
        return note_unwritten(shard, disk, want, rest);
    }
    backlog.push_back((want.clone(), rest, number));
    if backlog.len() == 1 {
        shard.spawn(write_backlog(Rc::clone(shard)));
    }
}

/// Reports repeated reads from memory to the device's eviction policy.
pub(crate) fn report_memory_hits(shard: &Shard) {
    let Some(disk) = &shard.owner.disk else { return };
    let mut stores = shard.owner.stores.borrow_mut();
    for class in [StoreClass::Metadata, StoreClass::Data] {
        stores.of(class).take_repeated_reads(|block, read| disk.of(class).note_use(block, read));
    }
}

/// Waits until the device has taken the warmed data that waits for it. If warming outran the device, memory would evict
/// that data before it is written.
pub(crate) async fn wait_for_backlog(shard: &Shard) {
    let Some(disk) = &shard.owner.disk else { return };
    let deadline = shard.reactor.clock().now().after(BACKLOG_WAIT_MAX);
    let is_behind = || disk.backlog.borrow().iter().any(|(want, ..)| want.uses > 0);
    while is_behind() && shard.reactor.clock().now() < deadline {
        shard.reactor.sleep(POLL_INTERVAL).await;
    }
}

/// Whether it is data of a key that another node owns. Metadata is written on every node that reads it.
pub(super) fn is_replica(shard: &Shard, want: &BlockWant) -> bool {
    let name = want.mapping.name.as_ref().as_ref();
    want.class == StoreClass::Data
        && shard.cluster.as_deref().is_some_and(|local| local.remote_owner(name).is_some())
}

fn admits_replica(shard: &Shard, disk: &DiskTier, want: &BlockWant, run: ByteRange) -> bool {
    // Runs in the backlog are not indexed yet, and would appear evicted.
    let is_settled = disk.backlog.borrow().is_empty();
    let is_evicted =
        |block: BlockId, run: ByteRange| is_settled && disk.data.gap(block, run) == run.len();
    let mut replicas = disk.replicas.borrow_mut();
    let admits = replicas.admit(want.id(), run, is_evicted);
    shard.counters.replica_bytes(replicas.bytes());
    admits
}

/// Writes the backlog in order, as the device accepts it.
async fn write_backlog(shard: Rc<Shard>) {
    let Some(disk) = &shard.owner.disk else { return };
    loop {
        let next = disk.backlog.borrow().front().cloned();
        let Some((want, run, number)) = next else { return };
        let areas = disk.of(want.class);
        let number = if areas.is_avoided(number) { areas.choose(want.id()) } else { number };
        let rest = write_now(&shard, areas.get(number), &want, run);
        if rest.is_empty() {
            disk.backlog.borrow_mut().pop_front();
        } else {
            disk.backlog.borrow_mut().front_mut().expect("only this takes it").1 = rest;
            areas.room(number).await;
        }
    }
}

/// Writes as much of a run as the area accepts now, and returns the rest. Bytes that the store has evicted are skipped.
fn write_now(shard: &Shard, area: &AreaStore, want: &BlockWant, run: ByteRange) -> ByteRange {
    let identity = want.mapping.full_identity(&shard.geometry);
    let block = (want.id(), share_of(shard, &want.mapping));
    offer(shard, area, (want.class, block, &identity), run)
}

/// Offers a run of a block from its store to its area; returns the part that has to wait for room.
fn offer(
    shard: &Shard,
    area: &AreaStore,
    (class, (block, share), identity): (StoreClass, (BlockId, ShareId), &[u8]),
    run: ByteRange,
) -> ByteRange {
    let mut stores = shard.owner.stores.borrow_mut();
    let store = stores.of(class);
    let longest = u64::from(RECORD_DATA_BYTES_MAX);
    let nothing = ByteRange::new(run.end, run.end);
    // A record starts at a page boundary, even if the run does not.
    let mut at = run.start.next_multiple_of(PAGE_BYTES as u64);
    while at < run.end {
        // Records are cut at fixed offsets, so that a newer one replaces an older one.
        let end = (at + 1).next_multiple_of(longest).min(run.end);
        let leases = store.lease_for_write(block, ByteRange::new(at, end));
        let leased_end = at + leased_bytes(&leases);
        let pieces = store.pieces(block, ByteRange::new(leased_end, end));
        if leases.is_empty() && pieces.is_empty() {
            area.note_lost();
            return nothing;
        }
        match area.offer(block, share, identity, at as u32, leases, &pieces) {
            Offered::Taken | Offered::Held => at = end,
            Offered::Busy => return ByteRange::new(at, run.end),
            Offered::Refused => return nothing,
        }
    }
    nothing
}
