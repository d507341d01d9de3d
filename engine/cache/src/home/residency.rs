//! Reports which parts of an object are cached, and demotes objects that are no longer useful. The home shard provides
//! the version, and each shard that owns some of its blocks is called once. Neither operation counts as a read or
//! contacts the origin.

use std::sync::Arc;

use nilas_base::ByteRange;
use nilas_net::range::{RangeForm, Resolved};

use crate::call::{BlockWant, Call, ResidentCall, ResidentScope};
use crate::home::open;
use crate::object::identity::{NameRef, ObjectName};
use crate::object::mapping::Mapping;
use crate::owner::{copy, disk, fill};
use crate::shard::Shard;

/// The parts of a range of an object that are in memory or on the device: disjoint, in no order.
pub(crate) async fn resident(
    shard: &Shard,
    name: Arc<ObjectName>,
    range: ByteRange,
) -> Vec<ByteRange> {
    let Some(mapping) = peek(shard, name).await else { return Vec::new() };
    ask_owners(shard, &mapping, range, ResidentScope::BothTiers).await
}

/// The parts of a range of an object that are in memory, and those that are in either tier.
pub(crate) async fn resident_by_tier(
    shard: &Shard,
    name: Arc<ObjectName>,
    range: ByteRange,
) -> [Vec<ByteRange>; 2] {
    let Some(mapping) = peek(shard, name).await else { return Default::default() };
    let in_memory = ask_owners(shard, &mapping, range, ResidentScope::Memory).await;
    let in_either = match shard.owner.disk {
        Some(_) => ask_owners(shard, &mapping, range, ResidentScope::BothTiers).await,
        None => in_memory.clone(),
    };
    [in_memory, in_either]
}

/// The parts of a range of a version that are cached or being filled.
pub(crate) async fn resident_or_filling(
    shard: &Shard,
    mapping: &Arc<Mapping>,
    range: ByteRange,
) -> Vec<ByteRange> {
    ask_owners(shard, mapping, range, ResidentScope::BothTiersAndFills).await
}

/// Where the first gap of a range starts, or else the range's end. Bytes that are being filled count as held.
pub(crate) async fn held_end(shard: &Shard, mapping: &Arc<Mapping>, range: ByteRange) -> u64 {
    let mut held = resident_or_filling(shard, mapping, range).await;
    held.sort_by_key(|part| part.start);
    held.iter().fold(range.start, |end, part| if part.start <= end { part.end } else { end })
}

/// Whether all of a version is resident or being filled.
pub(crate) async fn has_all(shard: &Shard, mapping: &Arc<Mapping>) -> bool {
    covers(&resident_or_filling(shard, mapping, whole(mapping)).await, whole(mapping))
}

/// Whether the mapping of an object and all of a range of it are resident.
pub(crate) async fn holds(shard: &Shard, name: Arc<ObjectName>, range: RangeForm) -> bool {
    let Some(mapping) = peek(shard, name).await else { return false };
    let range = match range.resolve(mapping.length) {
        Resolved::Slice(slice) => slice,
        Resolved::Whole | Resolved::Unsatisfiable | Resolved::Relay => whole(&mapping),
    };
    is_resident(shard, &mapping, range).await
}

/// Whether all of a range of a version is in memory or on the device.
pub(crate) async fn is_resident(shard: &Shard, mapping: &Arc<Mapping>, range: ByteRange) -> bool {
    covers(&ask_owners(shard, mapping, range, ResidentScope::BothTiers).await, range)
}

/// `parts` are disjoint parts of `range`.
fn covers(parts: &[ByteRange], range: ByteRange) -> bool {
    parts.iter().map(|part| part.len()).sum::<u64>() == range.len()
}

async fn ask_owners(
    shard: &Shard,
    mapping: &Arc<Mapping>,
    range: ByteRange,
    scope: ResidentScope,
) -> Vec<ByteRange> {
    let Some(range) = range.intersection(whole(mapping)) else { return Vec::new() };
    let call = ResidentCall { mapping: Arc::clone(mapping), range, scope, found: Vec::new() };
    match call_owners(shard, mapping, range, Call::Resident(call)).await {
        Call::Resident(call) => call.found,
        _ => Vec::new(),
    }
}

/// Makes an object's blocks the first to be evicted from memory, unless they are read again.
pub(crate) async fn demote(shard: &Shard, name: Arc<ObjectName>) {
    if let Some(mapping) = peek(shard, name).await {
        demote_version(shard, &mapping).await;
    }
}

/// As [`demote`], for a known version.
pub(crate) async fn demote_version(shard: &Shard, mapping: &Arc<Mapping>) {
    call_owners(shard, mapping, whole(mapping), Call::Demote(Arc::clone(mapping))).await;
}

/// Drops an object's mapping.
pub(crate) async fn forget(shard: &Shard, name: Arc<ObjectName>) {
    if let Some(mapping) = peek(shard, name).await {
        shard.call(shard.geometry.home(mapping.home_hash), Box::new(Call::Forget(mapping))).await;
    }
}

/// The version that an object's home knows, however old.
pub(crate) async fn peek(shard: &Shard, name: Arc<ObjectName>) -> Option<Arc<Mapping>> {
    let home = shard.geometry.home(shard.geometry.home_hash(name.as_ref().as_ref()));
    match *shard.call(home, Box::new(Call::Peek(name, None))).await {
        Call::Peek(_, mapping) => mapping,
        _ => None,
    }
}

/// Passes one call to each owner of a range's blocks in turn. Consecutive blocks have consecutive owners.
async fn call_owners(shard: &Shard, mapping: &Mapping, range: ByteRange, call: Call) -> Call {
    let geometry = &shard.geometry;
    let last = geometry.block_index(range.end.saturating_sub(1));
    let mut call = Box::new(call);
    for index in (geometry.block_index(range.start)..=last).take(geometry.shards.into()) {
        call = shard.call(geometry.owner(mapping.home_hash, index), call).await;
    }
    *call
}

/// Handles [`Call::Peek`].
pub(crate) fn peek_here(shard: &Shard, name: NameRef<'_>) -> Option<Arc<Mapping>> {
    let mappings = shard.home.mappings.borrow();
    let entry = mappings.entry(name)?;
    (!open::is_void(shard, &entry)).then(|| Arc::clone(&entry.mapping))
}

/// Handles [`Call::Resident`].
pub(crate) fn resident_here(shard: &Shard, call: &mut ResidentCall) {
    for mut want in owned(shard, &call.mapping, call.range) {
        let block = shard.geometry.block_range(want.index, call.mapping.length);
        while !want.range.is_empty() {
            let (at, mut held) = (want.range.start, held_bytes(shard, &want, call.scope));
            if call.scope == ResidentScope::BothTiersAndFills {
                let mut stores = shard.owner.stores.borrow_mut();
                let gap = stores.of(want.class).missing(want.id(), want.range, block.len());
                held = held.max(gap.map_or(want.range.end, |gap| gap.start).saturating_sub(at));
            }
            let end = if held > 0 { at + held } else { gap_end(shard, &want, call.scope) };
            if held > 0 {
                call.found.push(ByteRange::new(block.start + at, block.start + end));
            }
            want.range.start = end.min(want.range.end);
        }
    }
}

/// How many of the first wanted bytes one tier holds.
fn held_bytes(shard: &Shard, want: &BlockWant, scope: ResidentScope) -> u64 {
    let mut stores = shard.owner.stores.borrow_mut();
    let pieces = stores.of(want.class).pieces(want.id(), want.range);
    let in_memory: u64 = pieces.iter().map(|piece| piece.len() as u64).sum();
    match scope {
        ResidentScope::Memory => in_memory,
        _ => in_memory.max(disk::held_bytes(shard, want)),
    }
}

/// The next byte that may be held, if the first wanted byte is not. So an absent block takes one step.
fn gap_end(shard: &Shard, want: &BlockWant, scope: ResidentScope) -> u64 {
    let at = want.range.start;
    let mut end = match fill::missing(shard, want, want.range).filter(|gap| gap.start <= at) {
        Some(gap) => gap.end,
        // The byte is in flight, and its fill may end before its sector does.
        None => {
            let held = shard.owner.stores.borrow_mut().of(want.class).held(want.id(), want.range);
            let border = (at + 1).next_multiple_of(shard.settings.sector_bytes(want.class));
            held.map_or(border, |held| held.start.min(border))
        }
    };
    if let Some(disk) = shard.owner.disk.as_ref().filter(|_| scope != ResidentScope::Memory) {
        end = end.min(at + disk.of(want.class).gap(want.id(), want.range));
    }
    end.max(at + 1).next_multiple_of(shard.settings.page_bytes(want.class))
}

/// Handles [`Call::Demote`].
pub(crate) fn demote_here(shard: &Shard, mapping: &Arc<Mapping>) {
    for want in owned(shard, mapping, whole(mapping)) {
        shard.owner.stores.borrow_mut().of(want.class).demote(want.id());
        if let Some(disk) = &shard.owner.disk {
            disk.of(want.class).unprotect(want.id());
        }
    }
}

/// The parts of a range that this shard owns.
fn owned(
    shard: &Shard,
    mapping: &Arc<Mapping>,
    range: ByteRange,
) -> impl Iterator<Item = BlockWant> {
    let wants = copy::pieces(shard, mapping, range);
    wants.filter(|want| shard.geometry.owner(mapping.home_hash, want.index) == shard.id)
}

fn whole(mapping: &Mapping) -> ByteRange {
    ByteRange::new(0, mapping.length)
}
