//! Divides the journals among another number of shards, before any shard runs.
//!
//! 1. `election` chooses a copy of each former shard's journal, by the rules of any start.
//! 2. `snapshot` replays them. Writes and purges take effect here, where their order is still known, and only live mappings,
//!    holds and eras remain.
//! 3. Each device in turn replaces its journals with the snapshot, in a term that supersedes all that were found.
//!
//! After a crash, the devices may thus have journals for different shard counts. So may a device that was absent. The terms
//! show which are the newest, and the next start repeats all three steps.

mod election;
mod snapshot;

use std::io;
use std::time::Duration;

use nilas_shards::Reactor;
use nilas_shards::disk::AreaKind;
use nilas_shards::journal::OfflineJournals;

use super::{PURGES_PER_MILLISECOND, owner};
use crate::object::identity::Geometry;
use crate::object::purge_log::{Era, Home};
use election::Copies;
use snapshot::Snapshot;

/// Gives every device journals for the shards of `geometry`. Each layout must fit that many shards. `mapping_bytes` is the
/// node's memory for mappings. Returns the outcome for each device; one that failed must not be used.
pub async fn reshard(
    reactor: &Reactor,
    devices: &mut [OfflineJournals],
    geometry: Geometry,
    mapping_bytes: u64,
) -> Vec<io::Result<()>> {
    let wall_ms = unique_wall_ms(reactor).await;
    let mut copies = Copies::survey(devices, geometry).await;
    let (term, order) = (copies.next_term(wall_ms), copies.writing_order());
    let layouts = || devices.iter().map(OfflineJournals::layout);
    let journal_bytes = layouts().map(|it| it.journal_bytes(geometry.shards)).min().unwrap_or(0);
    let staging_bytes = layouts().map(|it| it.pool_bytes(AreaKind::Data)).min().unwrap_or(0);
    // An entry can be larger than its mapping in memory.
    let bytes_max = mapping_bytes.saturating_mul(2).min(staging_bytes / 2);
    let mut snapshot = Snapshot::new(geometry, bytes_max);
    let shards = copies.newest_shard_count();
    for shard in 0..shards {
        snapshot.add(devices, &mut copies, Home { shard, shards }).await;
    }
    let era = Era(wall_ms.saturating_mul(PURGES_PER_MILLISECOND));
    let entries = snapshot.finish(term, era, journal_bytes.min(staging_bytes));
    let (merged, divided) = (entries.merged(), entries.divided(journal_bytes));
    let mut outcomes: Vec<_> = devices.iter().map(|_| Ok(())).collect();
    for number in order {
        let device = &mut devices[number];
        let write = async {
            if !device.layout().is_staged() {
                device.stage(owner(&Geometry { shards: 1, ..geometry }), &merged).await?;
            }
            device.divide(owner(&geometry), &divided).await
        };
        outcomes[number] = write.await;
    }
    outcomes
}

/// A millisecond in which no shard has started or will start, so that an era derived from it is unused.
async fn unique_wall_ms(reactor: &Reactor) -> u64 {
    reactor.sleep(Duration::from_millis(2)).await;
    let wall_ms = reactor.clock().wall().0;
    reactor.sleep(Duration::from_millis(2)).await;
    wall_ms
}
