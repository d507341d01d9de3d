//! Read-ahead: announces bytes to the owners of their blocks, which start to fetch them if memory is to spare.
//! Nobody waits for a reply, so what an owner does not fetch is fetched when its reader arrives.

use std::rc::Rc;
use std::sync::Arc;

use nilas_base::ByteRange;
use nilas_origin::{Class, Signer};
use nilas_shards::protection::Protection;
use nilas_shards::store::Usage;

use super::parts::Parts;
use super::wait_queue::Lack;
use super::{Begun, begin_missing, block_want, missing, span};
use crate::call::{BlockWant, Call};
use crate::object::mapping::{Mapping, StoreClass};
use crate::shard::Shard;
use crate::telemetry::sizing;

/// Read-ahead starts no fill that would take the bytes in flight above a store's budget divided by this. That is half
/// of the limit for all fills, so waiting readers still find memory.
const AHEAD_DIVISOR: u64 = 4;

/// How much more read-ahead a store takes.
pub fn room_ahead(usage: &Usage) -> u64 {
    (usage.budget_bytes / AHEAD_DIVISOR).saturating_sub(usage.in_flight_bytes)
}

/// Whether a store has room for `bytes` more of read-ahead.
pub fn has_room_ahead(usage: &Usage, bytes: u64) -> bool {
    bytes <= room_ahead(usage)
}

/// Whether a store has room for `bytes` more of a part whose start a reader waits for. That may take half as much again
/// as read-ahead, so that parts stay whole while read-ahead has used up its room.
pub(super) fn has_room_for_awaited_part(usage: &Usage, bytes: u64) -> bool {
    usage.in_flight_bytes + bytes <= usage.budget_bytes / AHEAD_DIVISOR * 3 / 2
}

/// How much more read-ahead the node takes, if all shards are as busy as this one.
pub(crate) fn room_bytes(shard: &Shard, class: StoreClass) -> u64 {
    room_ahead(&shard.owner.stores.borrow_mut().of(class).usage())
        * u64::from(shard.geometry.shards)
}

/// How much one more reader can fetch at once without taking the room of others, if all shards are as busy as this one.
pub(crate) fn spare_bytes(shard: &Shard, class: StoreClass) -> u64 {
    let usage = shard.owner.stores.borrow_mut().of(class).usage();
    let half_bytes = usage.budget_bytes / AHEAD_DIVISOR / 2;
    if has_room_ahead(&usage, half_bytes) {
        half_bytes * u64::from(shard.geometry.shards)
    } else {
        0
    }
}

/// The parts of `range` in a store of this class; see [`Parts::new`].
#[inline]
pub(crate) fn parts_of(
    shard: &Shard,
    class: StoreClass,
    range: ByteRange,
    read_bytes: u64,
) -> Parts {
    Parts::new(range, read_bytes, shard.geometry.block_bytes, shard.settings.sector_bytes(class))
}

/// Starts read-ahead of a slice, for a client whose requests have `read_bytes`.
pub fn prepare_all(
    shard: &Rc<Shard>,
    mapping: &Arc<Mapping>,
    signer: &Signer,
    slice: ByteRange,
    read_bytes: u64,
) {
    if let Some(first) = block_want(shard, mapping, signer, slice) {
        prepare_parts(shard, &first, parts_of(shard, mapping.class, slice, read_bytes));
    }
}

/// Starts read-ahead of parts, for the reader of `like`.
pub(crate) fn prepare_parts(shard: &Rc<Shard>, like: &BlockWant, parts: Parts) {
    parts.for_each(|part| prepare_part(shard, like, part));
}

/// Starts read-ahead of parts that begin with `first`, which the caller reads next. Returns the overhang of that read;
/// see [`span`].
#[inline]
pub(crate) fn prepare_after(shard: &Rc<Shard>, first: &BlockWant, mut parts: Parts) -> u64 {
    let Some(mut part) = parts.next() else { return 0 };
    let mut overhang = 0;
    if part.len() > first.range.len() {
        overhang = span::overhang(shard, first, part);
        part.start += first.range.len() + overhang;
        prepare_part(shard, first, part);
    }
    prepare_parts(shard, first, parts);
    overhang
}

pub(super) fn prepare_part(shard: &Rc<Shard>, like: &BlockWant, mut part: ByteRange) {
    while let Some(mut want) = like.at(shard, part) {
        want.range.end += span::overhang(shard, &want, part);
        part.start += want.range.len();
        prepare(shard, want);
    }
}

/// Announces a want, with any overhang, to its block's owner.
pub(super) fn prepare(shard: &Rc<Shard>, mut want: BlockWant) {
    let owner = shard.geometry.owner(want.mapping.home_hash, want.index);
    if owner == shard.id {
        return serve_prepare(shard, &mut want);
    }
    shard.counters.exchange_call();
    let call = Call::Prepare(want);
    shard.exchange.notify(call.lane(), owner, call);
}

/// Handles [`Call::Prepare`]. An empty range withdraws an earlier call.
pub(crate) fn serve_prepare(shard: &Rc<Shard>, want: &mut BlockWant) {
    if want.range.is_empty() {
        return shard.sources.fills.remove_reader(want);
    }
    shard.sources.fills.add_reader(want);
    let overhang = span::take_overhang(shard, want);
    if overhang > 0 {
        let class = may_begin(shard, want).then_some(Class::Speculative);
        if span::lead_or_announce(shard, want, overhang, class).is_some() && want.is_own {
            sizing::note_load(shard, want, Protection::Ahead);
        }
    }
    begin_ahead(shard, want);
}

/// Starts the fills that one block still needs, and keeps the block until it is read.
pub(super) fn begin_ahead(shard: &Rc<Shard>, want: &BlockWant) {
    if may_begin(shard, want)
        && begin_missing(shard, want, Class::Speculative) == Begun::First
        && want.is_own
    {
        sizing::note_load(shard, want, Protection::Ahead);
    }
    match shard.owner.stores.borrow_mut().of(want.class) {
        // The scan follower predicts exact chunks, which may share their block with chunks that are read earlier.
        store if want.is_own => store.protect(want.id(), want.range, Protection::Ahead, 0),
        store => store.await_read(want.id()),
    }
}

/// Whether bytes are missing, memory is to spare, and the origin neither fails nor throttles heavily.
fn may_begin(shard: &Shard, want: &BlockWant) -> bool {
    let usage = || shard.owner.stores.borrow_mut().of(want.class).usage();
    let name = want.mapping.name.as_ref().as_ref();
    // In this order: the origin's health is behind a lock, which a warm read must not take.
    missing(shard, want, want.range).is_some()
        && !shard.owner.lines.borrow().has(want.class, Lack::Fill)
        && has_room_ahead(&usage(), want.range.len())
        && shard.origin.of(name.bucket).is_at_ease(name)
}
