//! Protects what was warmed, prefetched or written from eviction in both tiers, so that it is still there for its first
//! reader. The rule and its limits are in `nilas_shards::protection`.

use std::rc::Rc;

use nilas_shards::protection::Protection;

use super::disk::{self, FillSource};
use crate::call::{BlockWant, PINNED_USES};
use crate::object::mapping::StoreClass;
use crate::shard::Shard;
use crate::telemetry::sizing;

/// The [`BlockWant::uses`] of bytes that a client has written. Warming asks for more.
pub(crate) const WRITTEN_USES: u8 = 1;

impl BlockWant {
    /// How the wanted bytes are to be protected, if they are loaded for later readers.
    pub(crate) fn protection(&self) -> Option<Protection> {
        match self.uses {
            0 if self.is_own && self.class == StoreClass::Metadata => Some(Protection::Warmed),
            0 => None,
            WRITTEN_USES => Some(Protection::Written),
            PINNED_USES => Some(Protection::Pinned),
            _ => Some(Protection::Warmed),
        }
    }
}

/// Protects the wanted bytes if they are loaded for later readers. Memory can protect only a block that it holds or is
/// filling, so call this again after a fill has begun.
pub(crate) fn protect(shard: &Rc<Shard>, want: &BlockWant) {
    let Some(kind) = want.protection() else { return };
    sizing::note_load(shard, want, kind);
    // The first read of an upload is no sign that there will be a second.
    let credit = match kind {
        Protection::Written => 0,
        Protection::Pinned => 1,
        _ => want.uses,
    };
    shard.owner.stores.borrow_mut().of(want.class).protect(want.id(), want.range, kind, credit);
    let Some(disk) = &shard.owner.disk else { return };
    let is_new =
        disk.of(want.class).protect(want.id(), want.range, shard.geometry.block_bytes, kind);
    // Admission may have declined data when a client read it. Metadata is always admitted.
    if is_new && kind >= Protection::Warmed && want.class == StoreClass::Data {
        write_from_memory(shard, want);
    }
}

/// Writes the wanted sectors that are only in memory to the device.
pub(crate) fn write_from_memory(shard: &Rc<Shard>, want: &BlockWant) {
    let sector_bytes = shard.settings.sector_bytes(want.class);
    let block_bytes = shard.geometry.block_range(want.index, want.mapping.length).len();
    let mut rest = want.range.rounded_out(sector_bytes);
    rest.end = rest.end.min(block_bytes);
    // Bytes in flight are written when their fill ends.
    let held = |rest| shard.owner.stores.borrow().data.held(want.id(), rest);
    while let Some(run) = held(rest) {
        let (part, source) = disk::first_part(shard, want, run);
        if source != FillSource::Disk {
            disk::keep(shard, want, part);
        }
        rest.start = part.end;
    }
}

pub(crate) fn expire(shard: &Shard) {
    let now = shard.reactor.clock().now();
    for class in [StoreClass::Metadata, StoreClass::Data] {
        shard.owner.stores.borrow_mut().of(class).expire_protections(now);
        if let Some(disk) = &shard.owner.disk {
            disk.of(class).expire_protections(now);
        }
    }
}
