//! Copies a shard's current resource use into its counters.

use std::rc::Weak;
use std::time::Duration;

use nilas_shards::area::Recovered;
use nilas_shards::store::Usage;

use crate::home::persist::{self, Persist};
use crate::metrics::{DiskCount, Resource};
use crate::shard::Shard;

/// How old a gauge may be.
const USE_REPORT_INTERVAL: Duration = Duration::from_secs(1);

impl Shard {
    /// Tells the counters what is in use now.
    pub fn report_use(&self) {
        let mappings = self.mappings.borrow();
        self.counters.in_use(Resource::MappingBytes, mappings.held_bytes());
        self.counters.in_use(Resource::Mappings, mappings.len() as u64);
        self.counters.in_use(Resource::ExchangeCalls, self.calls_in_flight.get() as u64);
        let waiting: usize = self.waiting.borrow().values().map(Vec::len).sum();
        let in_line = self.lines.borrow().waiting();
        self.counters.in_use(Resource::WaitingReads, (waiting + in_line) as u64);
        self.counters.in_use(Resource::Flights, self.flights.borrow().len() as u64);
        self.counters.in_use(Resource::BufferBytes, self.buffers.reserved_bytes());
        if let Some(tls) = &self.tls {
            self.counters.in_use(Resource::TlsBytes, tls.slabs.taken_bytes());
        }
        let mut stores = self.stores.borrow_mut();
        stores.data.take_returns();
        stores.metadata.take_returns();
        let (data, metadata) = (stores.data.usage(), stores.metadata.usage());
        self.counters.in_use(Resource::DataBytes, used_bytes(&data));
        self.counters.in_use(Resource::MetadataBytes, used_bytes(&metadata));
        if self.id.0 == 0 {
            self.counters.in_use(Resource::OriginBytes, self.origin.reserved_bytes());
        }
        self.counters.in_use(Resource::IndexBytes, data.index_bytes + metadata.index_bytes);
        self.counters.in_use(Resource::LeasedBytes, data.leased_bytes + metadata.leased_bytes);
        self.counters.in_use(Resource::FillBytes, data.in_flight_bytes + metadata.in_flight_bytes);
        self.report_disk();
        persist::report(self);
    }

    /// Tells the counters what has happened so far, and what is in use.
    pub(crate) fn report_disk(&self) {
        let Some(disk) = &self.disk else { return };
        let (data, metadata) = (disk.data.usage(), disk.metadata.usage());
        let tables = [data, metadata].map(|it| it.index_bytes + it.header_bytes + it.buffer_bytes);
        let counters = &self.counters;
        counters.in_use(Resource::DiskDataBytes, data.used_bytes);
        counters.in_use(Resource::DiskMetadataBytes, metadata.used_bytes);
        let lists =
            [&disk.unwritten_data, &disk.unwritten_metadata].map(|it| it.borrow().memory_bytes());
        counters.in_use(Resource::DiskTableBytes, tables.iter().chain(&lists).sum());
        counters.in_use(Resource::DiskBlocks, data.blocks + metadata.blocks);
        let journal = self.persist.as_ref().map(Persist::usage).unwrap_or_default();
        let last_error = data.last_error.or(metadata.last_error).or(journal.error);
        counters.disk_error(last_error.unwrap_or(0).unsigned_abs().into());
        let found = [disk.data.recovered(), disk.metadata.recovered()];
        let sum = |what: fn(&Recovered) -> u64| found.iter().map(what).sum();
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
            (DiskCount::JournalTimeouts, self.persist.as_ref().map_or(0, Persist::timeouts)),
            (DiskCount::JournalFailures, u64::from(journal.has_failed && !journal.is_full)),
            (DiskCount::JournalsFull, u64::from(journal.has_failed && journal.is_full)),
            (DiskCount::RecoverySegments, sum(|it| it.looked_at.into())),
            (DiskCount::RecoveryUnsealed, sum(|it| it.unsealed.into())),
            (DiskCount::RecoveryDamaged, sum(|it| it.damaged.into())),
            (DiskCount::RecoveryRecords, sum(|it| it.records)),
        ] {
            counters.disk_so_far(what, count);
        }
    }
}

/// Of a store's budget.
fn used_bytes(usage: &Usage) -> u64 {
    usage.held_bytes + usage.in_flight_bytes + usage.detached_bytes + usage.index_bytes
}

/// Publishes resource use and the heartbeat that `admin/watchdog` reads; a shard without work wakes for nothing else.
pub(crate) async fn repeat(shard: Weak<Shard>) {
    while let Some(shard) = shard.upgrade() {
        shard.report_use();
        shard.sampler.tick();
        let blocked_checks_max =
            shard.settings.blocked_time_max.div_duration_f64(USE_REPORT_INTERVAL);
        shard.counters.heartbeat(shard.exchange.check_blocked() > blocked_checks_max as u64);
        let pause = shard.reactor.sleep(USE_REPORT_INTERVAL);
        drop(shard);
        pause.await;
    }
}
