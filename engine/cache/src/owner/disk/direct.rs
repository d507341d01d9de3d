//! Disk hits that bypass the memory store. A small read of data fetches only its own pages into scratch slots and is
//! sent from there, instead of filling whole sectors and evicting others. The store decides which reads are promoted.

use std::rc::Rc;

use nilas_base::ByteRange;
use nilas_shards::Delivered;
use nilas_shards::disk::PAGE_BYTES;
use nilas_shards::store::{Leases, READ_BYTES_MAX, ReadKind, leased_bytes};

use super::{DiskTier, held_bytes};
use crate::call::{BlockWant, Call, ReadAnswer};
use crate::object::mapping::StoreClass;
use crate::owner::fill;
use crate::shard::Shard;

/// Whether a read that has missed memory is to be served by [`serve`]. The node's own reads are meant to warm memory,
/// and larger ones gain from the read-ahead of a fill.
pub(crate) fn applies(shard: &Shard, want: &BlockWant) -> bool {
    want.class == StoreClass::Data
        && !want.is_own
        && want.range.len() <= READ_BYTES_MAX
        && shard.settings.sector_bytes(want.class) >= PAGE_BYTES as u64
        && held_bytes(shard, want) > 0
        && !shard.owner.stores.borrow_mut().data.should_promote(want.id(), want.range)
}

/// Replies to a [`Call::Read`] from the device. If that yields nothing, the call goes on to a fill.
pub(crate) async fn serve(shard: Rc<Shard>, mut delivered: Delivered<Call>) {
    let Call::Read(call) = &mut *delivered else { return };
    let mut leases = Leases::new();
    let Some(disk) = &shard.owner.disk else { return };
    read(&shard, disk, &call.want, call.kind, &mut leases).await;
    note_read(&shard, disk, &leases);
    call.waited = true;
    if leases.is_empty() {
        return fill::serve_read(&shard, delivered);
    }
    call.is_from_disk = true;
    call.answer = ReadAnswer::Bytes(leases);
    delivered.reply();
}

/// Like [`serve`], but without a call, for a whole small read of one of this shard's own blocks. If it returns false,
/// `leases` is still empty, and the caller must send a [`Call::Read`].
pub(crate) async fn read_here(shard: &Shard, want: &BlockWant, leases: &mut Leases) -> bool {
    let Some(disk) = &shard.owner.disk else { return false };
    let is_here = shard.geometry.owner(want.mapping.home_hash, want.index) == shard.id;
    let is_missing =
        || fill::missing(shard, want, want.range).is_some_and(|run| run.start <= want.range.start);
    if !is_here
        || shard.owner.lines.borrow().waiting() > 0
        || !is_missing()
        || !applies(shard, want)
    {
        return false;
    }
    read(shard, disk, want, ReadKind::Small, leases).await;
    if leased_bytes(leases) < want.range.len() {
        leases.clear();
    }
    note_read(shard, disk, leases);
    !leases.is_empty()
}

fn note_read(shard: &Shard, disk: &DiskTier, leases: &Leases) {
    shard.counters.leased(leases.len() as u64);
    // While reads overlap, the periodic report is enough.
    if !disk.readers.is_idle() {
        return;
    }
    if leases.is_empty() { shard.report_disk() } else { shard.report_disk_hits(disk) }
}

/// Leases a prefix of the wanted bytes, record by record.
async fn read(
    shard: &Shard,
    disk: &DiskTier,
    want: &BlockWant,
    kind: ReadKind,
    leases: &mut Leases,
) {
    let _permit = disk.readers.acquire().await;
    let identity = want.mapping.full_identity(&shard.geometry);
    let mut rest = want.range;
    while !rest.is_empty()
        && let Some((area, held)) = disk.of(want.class).find(want.id(), rest)
    {
        let skipped = held.start as usize % PAGE_BYTES;
        let wanted = skipped..skipped + held.len() as usize;
        let page_bytes = wanted.end.next_multiple_of(PAGE_BYTES) as u64;
        let scratch = fill::evicting(shard, want.class, |store| store.take_scratch(page_bytes));
        let Some(buffers) = scratch else { return };
        let Ok(bytes) = area.read_into(want.id(), &identity, held, buffers).await else { return };
        let store = &mut shard.owner.stores.borrow_mut().data;
        if !store.lease_scratch(bytes.into_buffers(), wanted, kind, leases) {
            return;
        }
        rest = ByteRange::new(held.end, rest.end);
    }
}
