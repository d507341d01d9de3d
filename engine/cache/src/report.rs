//! Copies a shard's current resource use into its counters.
//! Each shard does so once a second, together with its heartbeat.

use std::rc::Weak;
use std::time::Duration;

use nilas_shards::area::{AreaStore, AreaUsage, Recovered};
use nilas_shards::journal::JournalUsage;
use nilas_shards::store::Usage;

use crate::home::persist::{self, Persist};
use crate::home::replica;
use crate::metrics::{DiskCount, Resource, Tier};
use crate::owner::disk::DiskTier;
use crate::owner::{disk, protect};
use crate::shard::Shard;

/// The maximum age of a gauge.
const USE_REPORT_INTERVAL: Duration = Duration::from_secs(1);

impl Shard {
    /// Publishes the current resource use to the counters.
    pub fn report_use(&self) {
        let mappings = self.home.mappings.borrow();
        self.counters.in_use(Resource::MappingBytes, mappings.held_bytes());
        self.counters.in_use(Resource::Mappings, mappings.len() as u64);
        self.counters.in_use(Resource::ExchangeCalls, self.calls_in_flight.get() as u64);
        let waiting: usize = self.owner.waiting.borrow().values().map(Vec::len).sum();
        let in_line = self.owner.lines.borrow().waiting();
        self.counters.in_use(Resource::WaitingReads, (waiting + in_line) as u64);
        self.counters.in_use(Resource::Flights, self.home.flights.borrow().len() as u64);
        if let Some(tls) = &self.s3.tls {
            self.counters.in_use(Resource::TlsBytes, tls.slabs.taken_bytes());
        }
        let mut stores = self.owner.stores.borrow_mut();
        stores.data.take_returns();
        stores.metadata.take_returns();
        let (data, metadata) = (stores.data.usage(), stores.metadata.usage());
        self.counters.in_use(Resource::DataBytes, used_bytes(&data));
        self.counters.in_use(Resource::MetadataBytes, used_bytes(&metadata));
        if self.id.0 == 0 {
            self.counters.in_use(Resource::OriginBytes, self.origin.reserved_bytes());
        }
        // The limit of the tables does not include what the arena has ceded to them.
        let index_bytes = data.index_bytes.saturating_sub(data.ceded_bytes) + metadata.index_bytes;
        self.counters.in_use(Resource::IndexBytes, index_bytes);
        self.counters.in_use(Resource::LeasedBytes, data.leased_bytes + metadata.leased_bytes);
        self.counters.in_use(Resource::FillBytes, data.in_flight_bytes + metadata.in_flight_bytes);
        self.report_disk();
        self.report_devices();
        persist::report(self);
    }

    /// Publishes the cumulative counts and current use of the cache devices.
    pub(crate) fn report_disk(&self) {
        let Some(disk) = &self.owner.disk else { return };
        let [data, metadata] =
            [&disk.data, &disk.metadata].map(|it| AreaUsage::from_iter(it.iter()));
        let tables = [data, metadata].map(|it| it.index_bytes + it.header_bytes + it.buffer_bytes);
        let counters = &self.counters;
        counters.in_use(Resource::DiskDataBytes, data.used_bytes);
        counters.in_use(Resource::DiskMetadataBytes, metadata.used_bytes);
        let lists =
            [&disk.unwritten_data, &disk.unwritten_metadata].map(|it| it.borrow().memory_bytes());
        let protected = [&disk.data, &disk.metadata].map(|it| it.protection_table_bytes());
        counters
            .in_use(Resource::DiskTableBytes, tables.iter().chain(&lists).chain(&protected).sum());
        counters.in_use(Resource::DiskBlocks, data.blocks + metadata.blocks);
        let journals = self.home.persist.iter().flat_map(Persist::usages);
        let error = self.count_disk([data, metadata], journals, |what, count| {
            counters.disk_so_far(what, count)
        });
        counters.disk_error(error);
        // These counts do not change once recovery has finished.
        if !counters.is_disk_recovered() {
            let found = || disk.data.iter().chain(disk.metadata.iter()).map(AreaStore::recovered);
            let sum = |what: fn(Recovered) -> u64| found().map(what).sum();
            counters.disk_so_far(DiskCount::RecoverySegments, sum(|it| it.looked_at.into()));
            counters.disk_so_far(DiskCount::RecoveryUnsealed, sum(|it| it.unsealed.into()));
            counters.disk_so_far(DiskCount::RecoveryDamaged, sum(|it| it.damaged.into()));
            counters.disk_so_far(DiskCount::RecoveryRecords, sum(|it| it.records));
        }
    }

    /// Publishes only the device counts that a hit changes.
    pub(crate) fn report_disk_hits(&self, disk: &DiskTier) {
        let (mut hits, mut read_bytes) = (0, 0);
        for area in disk.data.iter().chain(disk.metadata.iter()) {
            let counts = area.counts();
            (hits, read_bytes) = (hits + counts.hits, read_bytes + counts.read_bytes);
        }
        self.counters.disk_so_far(DiskCount::Hits, hits);
        self.counters.disk_so_far(DiskCount::ReadBytes, read_bytes);
    }

    /// Publishes the counts and use of each device separately.
    fn report_devices(&self) {
        let (Some(disk), Some(persist)) = (&self.owner.disk, &self.home.persist) else { return };
        for device in 0..disk.devices().len() {
            let usages =
                [&disk.data, &disk.metadata].map(|it| AreaUsage::from_iter(it.on_device(device)));
            let journal = persist.usages().nth(device).into_iter();
            let set = |what, count| self.counters.device_so_far(device, what, count);
            let error = self.count_disk(usages, journal, set);
            self.counters.device_state(device, usages[0].used_bytes + usages[1].used_bytes, error);
        }
    }

    /// Passes the counts of some areas and journals to `set`. Returns the number of their last error, or zero.
    fn count_disk(
        &self,
        [data, metadata]: [AreaUsage; 2],
        journals: impl Iterator<Item = JournalUsage>,
        set: impl Fn(DiskCount, u64),
    ) -> u64 {
        let (mut error, mut failed, mut full) = (data.last_error.or(metadata.last_error), 0, 0);
        for journal in journals {
            error = error.or(journal.error);
            failed += u64::from(journal.has_failed && !journal.is_full);
            full += u64::from(journal.has_failed && journal.is_full);
        }
        let (data, metadata) = (data.counts, metadata.counts);
        for (what, count) in [
            (DiskCount::Hits, data.hits + metadata.hits),
            (DiskCount::ReadBytes, data.read_bytes + metadata.read_bytes),
            (DiskCount::WrittenBytes, data.written_bytes + metadata.written_bytes),
            (DiskCount::Refused, data.refused + metadata.refused),
            (DiskCount::Unadmitted, data.unadmitted + metadata.unadmitted),
            (DiskCount::AdmittedBytes, data.admitted_bytes + metadata.admitted_bytes),
            (DiskCount::Evictions, data.evicted + metadata.evicted),
            (DiskCount::Reclaimed, data.reclaimed + metadata.reclaimed),
            (DiskCount::CarriedBytes, data.carried_bytes + metadata.carried_bytes),
            (DiskCount::Damaged, data.damaged + metadata.damaged),
            (DiskCount::DamagedSegments, data.damaged_segments + metadata.damaged_segments),
            (DiskCount::ReadFailures, data.read_failures + metadata.read_failures),
            (DiskCount::ReadTimeouts, data.read_timeouts + metadata.read_timeouts),
            (DiskCount::WriteFailures, data.write_failures + metadata.write_failures),
            (DiskCount::JournalTimeouts, self.home.persist.as_ref().map_or(0, Persist::timeouts)),
            (DiskCount::JournalFailures, failed),
            (DiskCount::JournalsFull, full),
        ] {
            set(what, count);
        }
        error.unwrap_or(0).unsigned_abs().into()
    }
}

/// The used part of a store's budget.
fn used_bytes(usage: &Usage) -> u64 {
    usage.held_bytes + usage.in_flight_bytes + usage.detached_bytes + usage.index_bytes
}

/// Publishes resource use and the heartbeat that `admin/watchdog` reads; a shard without work wakes for nothing else.
pub(crate) async fn repeat(shard: Weak<Shard>) {
    while let Some(shard) = shard.upgrade() {
        crate::shares::local::tick(&shard);
        replica::sweep(&shard);
        protect::expire(&shard);
        disk::report_memory_hits(&shard);
        shard.counters.evicted(Tier::Mapping, shard.home.mappings.borrow_mut().take_evicted());
        shard.report_use();
        // Not in `report_use`, which every fill calls: this reads the floors of all shards.
        shard.counters.in_use(Resource::BufferBytes, shard.buffers.reserved_bytes());
        shard.s3.sampler.tick();
        shard.counters.publish_folders();
        let blocked_checks_max =
            shard.settings.blocked_time_max.div_duration_f64(USE_REPORT_INTERVAL);
        shard.counters.heartbeat(shard.exchange.check_blocked() > blocked_checks_max as u64);
        let pause = shard.reactor.sleep(USE_REPORT_INTERVAL);
        drop(shard);
        pause.await;
    }
}
