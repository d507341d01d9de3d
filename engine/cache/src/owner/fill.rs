//! Serves reads on the shard that owns a block, and fetches the bytes that are missing.
//!
//! A block has one owner, so concurrent readers share an origin request without a lock. A read finds its first byte in
//! one of three states:
//!
//! - Cached: the read gets leases at once, possibly on only a prefix of its range.
//! - In flight: the read waits, and is attempted again whenever a fill of the block receives bytes or ends.
//! - Missing: the read starts a *fill*, a task that loads one run of sectors from the cache device, a peer or the
//!   origin. A small disk hit may bypass the store instead (`disk::direct`).
//!
//! All cached bytes pass through memory that the fill reserves before it sends its request. So a slow reader cannot
//! delay a fill, and a fill never waits for memory halfway. A read that finds no memory queues in `wait_queue`, and
//! read-ahead gives way to it.
//!
//! Fetched bytes are offered to the cache device when their fill ends, not when they are evicted, so that hot data
//! survives a crash. Fills never wait for that write. If a fill fails, a read that had only joined it gets one attempt
//! of its own, unless the origin timed out or the version is gone.
//!
//! `fetch` sends the requests, `pump` moves a response body into memory, and `adopt` takes bytes from a response that
//! is already in flight. `parts` divides a read into requests, and `span` shares a request among several blocks. `ahead`
//! starts fills before their readers arrive, and `schedule` tracks the priority of those.

mod adopt;
pub mod ahead;
mod fetch;
pub(crate) mod parts;
mod pump;
pub(crate) mod schedule;
pub(crate) mod span;
pub(crate) mod wait_queue;

use std::pin::pin;
use std::rc::Rc;
use std::sync::Arc;

use nilas_base::ByteRange;
use nilas_shards::store::{BlockId, FillPermit, Leases, Read, ReadKind, Store, leased_bytes};
use nilas_shards::{Buffer, Delivered};

pub(crate) use adopt::serve_adopt;

use nilas_origin::{Class, OriginError, Signer, Ticket};

use crate::call::{BlockWant, Call, ReadAnswer, Requester};
use crate::metrics::FillEnd;
use crate::object::mapping::{Mapping, StoreClass};
use crate::owner::disk::{self, FillSource};
use crate::owner::protect::{WRITTEN_USES, protect};
use crate::prefetch;
use crate::shard::Shard;
use crate::shares::local::share_of;
use crate::telemetry::heat_sample::OriginUse;
use crate::telemetry::sizing;
use schedule::{class_of, promote};
use span::Followers;
use wait_queue::{Lack, SMALL_ANSWER_BYTES_MAX};

/// Why a fill stopped early.
#[derive(Debug)]
pub(crate) enum FillError {
    /// The origin has another version now, or none.
    VersionGone,
    /// The origin did not respond.
    Origin(OriginError),
    /// The response body was interrupted or stalled.
    BrokeOff(OriginError),
    /// The origin responded with this error status.
    Refused(u16),
    /// The response could not be verified to contain the requested bytes.
    Unproven,
}

impl FillError {
    fn is_timeout(&self) -> bool {
        matches!(
            self,
            FillError::Origin(OriginError::TimedOut { .. })
                | FillError::BrokeOff(OriginError::TimedOut { .. })
        )
    }
}

impl BlockWant {
    pub fn id(&self) -> BlockId {
        self.mapping.block(self.index)
    }

    /// As [`block_want`], for the same reader.
    pub(crate) fn at(&self, shard: &Shard, slice: ByteRange) -> Option<BlockWant> {
        let want = block_want(shard, &self.mapping, &self.signer, slice)?;
        Some(BlockWant { is_own: self.is_own, requester: self.requester, ..want })
    }

    /// Handles [`Call::Rewind`].
    pub(crate) fn expect_read(&self, shard: &Shard) {
        shard.owner.stores.borrow_mut().of(self.class).expect_read(self.id(), self.range.start);
    }
}

/// The first part of `slice` that lies within one block and one store; `None` if the slice is empty.
pub(crate) fn block_want(
    shard: &Shard,
    mapping: &Arc<Mapping>,
    signer: &Signer,
    slice: ByteRange,
) -> Option<BlockWant> {
    let (class, slice) = mapping.first_of_a_class(slice);
    let (index, range) = shard.geometry.first_block(slice, mapping.length)?;
    let (mapping, signer) = (Arc::clone(mapping), signer.clone());
    Some(BlockWant {
        mapping,
        index,
        range,
        class,
        is_own: false,
        requester: Requester::Local,
        uses: 0,
        signer,
    })
}

/// Classifies a response as small or large by its length.
pub fn read_kind(answer: ByteRange) -> ReadKind {
    if answer.len() <= SMALL_ANSWER_BYTES_MAX { ReadKind::Small } else { ReadKind::Large }
}

/// Leases the first wanted bytes if they are cached and no read is queued for leases.
pub(crate) fn read_now(shard: &Shard, want: &BlockWant, kind: ReadKind) -> Option<Leases> {
    let class = want.class;
    if shard.owner.lines.borrow().has(class, Lack::Leases(kind)) {
        return None;
    }
    match shard.owner.stores.borrow_mut().of(class).read(want.id(), want.range, kind) {
        Read::Hit(leases) => {
            shard.counters.leased(leases.len() as u64);
            Some(leases)
        }
        Read::Filling | Read::Miss | Read::Full => None,
    }
}

/// Handles [`Call::Read`]. The read queues if it finds no memory, or if earlier reads are queued for leases.
pub(crate) fn serve_read(shard: &Rc<Shard>, delivered: Delivered<Call>) {
    let Call::Read(call) = &*delivered else { return };
    let (class, lack) = (call.want.class, Lack::Leases(call.kind));
    if shard.owner.lines.borrow().has(class, lack) {
        wait_queue::join(shard, class, lack, delivered);
    } else if let Some((delivered, lack)) = attempt(shard, delivered, Turn::New) {
        wait_queue::join(shard, class, lack, delivered);
    }
}

/// Whether a read has just arrived, or has reached the front of its queue.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Turn {
    New,
    Reached,
}

/// Replies to a read, or makes it wait for bytes in flight. If it needs memory, returns it with the queue to join.
fn attempt(
    shard: &Rc<Shard>,
    mut delivered: Delivered<Call>,
    turn: Turn,
) -> Option<(Delivered<Call>, Lack)> {
    let is_remote = delivered.from() != shard.id;
    let Call::Read(call) = &mut *delivered else { return None };
    let (want, kind) = (&call.want, call.kind);
    // The bytes of one receive go out in one send.
    let is_just_received = call.waited && !call.is_from_disk;
    let is_batched =
        (is_remote || is_just_received) && want.requester == Requester::Local && !want.is_own;
    let is_preload = want.protection().is_some();
    if is_preload {
        protect(shard, want);
    }
    let read = match shard.owner.stores.borrow_mut().of(want.class) {
        store if is_preload => store.peek(want.id(), want.range, kind),
        store if is_batched => store.read_batch(want.id(), want.range, kind),
        store => store.read(want.id(), want.range, kind),
    };
    let is_short = match read {
        Read::Hit(leases) => {
            shard.counters.leased(leases.len() as u64);
            let held = leased_bytes(&leases);
            if held < want.range.len() {
                begin_rest(shard, want);
            }
            call.answer = ReadAnswer::Bytes(leases);
            delivered.reply();
            return None;
        }
        Read::Full => return Some((delivered, Lack::Leases(kind))),
        // The fill in flight may be waiting for the node that sent this read.
        Read::Filling | Read::Miss
            if want.requester == Requester::Donee && disk::held_bytes(shard, want) == 0 =>
        {
            return refuse(delivered, ReadAnswer::Failed);
        }
        Read::Filling => {
            begin_rest(shard, want);
            false
        }
        Read::Miss if !call.waited && disk::direct::applies(shard, want) => {
            shard.spawn(disk::direct::serve(Rc::clone(shard), delivered));
            return None;
        }
        Read::Miss => {
            promote(shard, want);
            let others_first =
                turn == Turn::New && shard.owner.lines.borrow().has(want.class, Lack::Fill);
            let is_short =
                others_first || begin_missing(shard, want, class_of(want.is_own)) == Begun::Nothing;
            call.joined &= is_short;
            is_short
        }
    };
    call.waited = true;
    if is_short {
        shard.sources.fills.withdraw_all(call.want.class);
        return match refusal_without_memory(shard, &call.want) {
            Some(answer) => refuse(delivered, answer),
            None => Some((delivered, Lack::Fill)),
        };
    }
    let id = call.want.id();
    shard.owner.waiting.borrow_mut().entry(id).or_default().push(delivered);
    None
}

/// The reply to a read that must not wait for a fill's memory: a peer's, or one that the origin would probably
/// throttle.
fn refusal_without_memory(shard: &Shard, want: &BlockWant) -> Option<ReadAnswer> {
    if want.requester != Requester::Local {
        return Some(ReadAnswer::Busy);
    }
    let name = want.mapping.name.as_ref().as_ref();
    let is_throttled = shard.origin.of(name.bucket).is_heavily_throttled(name);
    (is_throttled && disk::held_bytes(shard, want) == 0).then_some(ReadAnswer::Refused(503))
}

fn refuse<T>(mut delivered: Delivered<Call>, answer: ReadAnswer) -> Option<T> {
    if let Call::Read(call) = &mut *delivered {
        call.answer = answer;
    }
    delivered.reply();
    None
}

/// Starts fills for the rest of the wanted bytes, unless other reads are queued for memory.
fn begin_rest(shard: &Rc<Shard>, want: &BlockWant) {
    promote(shard, want);
    if !shard.owner.lines.borrow().has(want.class, Lack::Fill) {
        begin_missing(shard, want, class_of(want.is_own));
    }
}

/// The result of [`begin_missing`].
#[derive(Clone, Copy, PartialEq, Eq)]
enum Begun {
    /// A fill was started for at least the first missing run, or nothing was missing.
    First,
    /// No fill could be started.
    Nothing,
}

/// The first run in a range of the wanted block that is neither cached nor in flight.
pub(crate) fn missing(shard: &Shard, want: &BlockWant, range: ByteRange) -> Option<ByteRange> {
    let block_bytes = shard.geometry.block_range(want.index, want.mapping.length).len();
    shard.owner.stores.borrow_mut().of(want.class).missing(want.id(), range, block_bytes)
}

/// Starts fills for the wanted bytes that are neither cached nor in flight, until memory runs out.
fn begin_missing(shard: &Rc<Shard>, want: &BlockWant, class: Class) -> Begun {
    let mut begun = Begun::Nothing;
    loop {
        let Some(run) = missing(shard, want, want.range) else { return Begun::First };
        let (run, source) = disk::first_part(shard, want, run);
        if want.requester == Requester::Donee && source != FillSource::Disk {
            return begun;
        }
        let Some(permit) = permit(shard, want, run) else { return begun };
        begun = Begun::First;
        protect(shard, want);
        shard.counters.fill_begun();
        if source != FillSource::Disk {
            prefetch::note_miss(shard, want, run);
        }
        let ticket = shard.sources.fills.add(want, permit.run(), class, None);
        shard.spawn(fill(Rc::clone(shard), want.clone(), permit, source, ticket));
    }
}

/// Reserves memory for a run of a block, evicting other blocks if necessary. Returns `None` if there is none.
fn permit(shard: &Shard, want: &BlockWant, run: ByteRange) -> Option<FillPermit> {
    let share = share_of(shard, &want.mapping);
    // A device keeps this node's own blocks, so memory is then best left to whatever is read most.
    let is_replica = shard.owner.disk.is_none() && disk::is_replica(shard, want);
    evicting(shard, want.class, |store| {
        let permit = store.begin_fill_in(want.id(), run, share).ok()?;
        if is_replica {
            store.mark_replica(want.id());
        }
        Some(permit)
    })
}

/// Runs `reserve` on a store, and counts the evictions that it causes.
pub(crate) fn evicting<T>(
    shard: &Shard,
    class: StoreClass,
    reserve: impl FnOnce(&mut Store) -> T,
) -> T {
    let mut stores = shard.owner.stores.borrow_mut();
    let store = stores.of(class);
    let evictions = store.evictions();
    let reserved = reserve(store);
    shard.counters.evicted(class.tier(), store.evictions() - evictions);
    reserved
}

async fn fill(
    shard: Rc<Shard>,
    want: BlockWant,
    mut permit: FillPermit,
    source: FillSource,
    ticket: Ticket,
) {
    let source = match source {
        FillSource::Disk => disk::read_into(&shard, &want, &mut permit).await,
        _ => source,
    };
    if source == FillSource::Disk {
        return end_disk_fill(&shard, &want, permit);
    }
    fetch_and_end(&shard, &want, permit, ticket, None).await;
}

/// Fills the rest of a permit from a peer or the origin.
async fn fetch_and_end(
    shard: &Rc<Shard>,
    want: &BlockWant,
    mut permit: FillPermit,
    ticket: Ticket,
    followers: Option<Followers>,
) {
    let result = ticket
        .clone()
        .scope(pin!(fetch::fetch_across(shard, want, &mut permit, 0, followers)))
        .await;
    match result {
        // The scheduler dropped the request, because no reader needed it.
        Err(FillError::Origin(OriginError::Busy)) if ticket.class() == Class::Speculative => {
            settle(shard, want, permit, FillEnd::Abandoned);
            wake(shard, want.id(), FillSource::Origin);
        }
        result => end(shard, want, permit, result),
    }
}

/// Ends a fill from the cache device. After a failed read, waiting readers start a new fill, because the kernel may
/// still write to this one's memory.
fn end_disk_fill(shard: &Rc<Shard>, want: &BlockWant, permit: FillPermit) {
    let is_whole = permit.remaining().is_empty();
    settle(shard, want, permit, if is_whole { FillEnd::Complete } else { FillEnd::Abandoned });
    wake(shard, want.id(), FillSource::Disk);
}

/// Publishes bytes that the device has read into a fill's memory, and wakes the block's readers.
pub(crate) fn accept(
    shard: &Rc<Shard>,
    want: &BlockWant,
    permit: &mut FillPermit,
    (rooms, bytes): (Vec<Buffer>, u64),
) {
    shard.owner.stores.borrow_mut().of(want.class).accept(permit, rooms, bytes);
    wake(shard, want.id(), FillSource::Disk);
}

/// Copies bytes into a fill, and wakes the block's readers.
pub(crate) fn append(
    shard: &Rc<Shard>,
    want: &BlockWant,
    permit: &mut FillPermit,
    bytes: &[u8],
    source: FillSource,
) {
    shard.owner.stores.borrow_mut().of(want.class).append(permit, bytes);
    wake(shard, want.id(), source);
}

/// Ends a fill from the origin.
fn end(shard: &Rc<Shard>, want: &BlockWant, permit: FillPermit, result: Result<(), FillError>) {
    let how = if result.is_ok() { FillEnd::Complete } else { FillEnd::Failed };
    let (run, reached) = settle(shard, want, permit, how);
    note_fetch(shard, want, ByteRange::new(run.start, reached));
    disk::keep(shard, want, ByteRange::new(run.start, kept_to(shard, want, (run, reached))));
    match result {
        Ok(()) => wake(shard, want.id(), FillSource::Origin),
        Err(error) => fail(shard, want, &error),
    }
}

/// Reports a run that has arrived, unless it came from an upload or from the member that owns the key.
fn note_fetch(shard: &Shard, want: &BlockWant, run: ByteRange) {
    let name = &want.mapping.name;
    let owner = shard.cluster.as_deref().and_then(|it| it.remote_owner(name.as_ref().as_ref()));
    if want.uses == WRITTEN_USES || run.is_empty() || owner.is_some() {
        return;
    }
    sizing::note_fetch(shard, want, run);
    let start = u64::from(want.index) * shard.geometry.block_bytes;
    let range = ByteRange::new(start + run.start, start + run.end);
    shard.s3.samples.note_origin(shard.id, name, range, OriginUse::Fetched);
}

/// Ends a fill in its store, and counts it. Returns its run and the offset that it reached.
fn settle(shard: &Shard, want: &BlockWant, permit: FillPermit, how: FillEnd) -> (ByteRange, u64) {
    let (run, reached) = (permit.run(), permit.remaining().start);
    shard.owner.stores.borrow_mut().of(want.class).end_fill(permit);
    shard.sources.fills.remove(want, run);
    shard.counters.fill_ended(how, reached - run.start);
    shard.report_use();
    (run, reached)
}

/// The end of the bytes that the store retains from a fill. An incomplete fill loses its last partial sector.
fn kept_to(shard: &Shard, want: &BlockWant, (run, reached): (ByteRange, u64)) -> u64 {
    let sector_bytes = shard.settings.sector_bytes(want.class);
    let whole_sectors = reached / sector_bytes * sector_bytes;
    if reached == run.end { reached } else { whole_sectors.max(run.start) }
}

fn wake(shard: &Rc<Shard>, id: BlockId, source: FillSource) {
    let waiting = shard.owner.waiting.borrow_mut().remove(&id);
    for mut delivered in waiting.into_iter().flatten() {
        if let Call::Read(call) = &mut *delivered {
            call.is_from_disk = matches!(source, FillSource::Disk);
            call.is_from_peer = matches!(source, FillSource::Peer);
        }
        serve_read(shard, delivered);
    }
}

/// Handles the readers of a block after one of its fills has failed. Each retries, waits for another fill, or gets the
/// error.
fn fail(shard: &Rc<Shard>, want: &BlockWant, error: &FillError) {
    let waiting = shard.owner.waiting.borrow_mut().remove(&want.id());
    for mut delivered in waiting.into_iter().flatten() {
        let Call::Read(call) = &mut *delivered else { continue };
        let is_gone = matches!(error, FillError::VersionGone);
        // A read that joined another's fill retries once. Otherwise reads that join each other's fills would fail one
        // after another. It does not retry after a timeout, which would double the wait.
        let may_try = std::mem::take(&mut call.joined) && !error.is_timeout();
        if !is_gone && may_try {
            serve_read(shard, delivered);
            continue;
        }
        if !is_gone && is_cached_or_in_flight(shard, &call.want) {
            wait_on(shard, delivered);
            continue;
        }
        call.answer = match error {
            FillError::VersionGone => ReadAnswer::VersionGone,
            FillError::Origin(error) | FillError::BrokeOff(error) => {
                ReadAnswer::Unavailable(error.clone())
            }
            FillError::Refused(status) => ReadAnswer::Refused(*status),
            FillError::Unproven => ReadAnswer::Failed,
        };
        delivered.reply();
    }
}

/// Makes a reader wait for its first byte without restarting the fill that has just failed. If the origin refuses at
/// once, that fill would otherwise fail and restart in a loop.
fn wait_on(shard: &Rc<Shard>, delivered: Delivered<Call>) {
    let Call::Read(call) = &*delivered else { return };
    let (id, range, kind) = (call.want.id(), call.want.range, call.kind);
    let class = call.want.class;
    let is_coming =
        matches!(shard.owner.stores.borrow_mut().of(class).read(id, range, kind), Read::Filling);
    if is_coming {
        shard.owner.waiting.borrow_mut().entry(id).or_default().push(delivered);
    } else {
        serve_read(shard, delivered);
    }
}

/// Whether the first wanted byte is cached or in flight.
fn is_cached_or_in_flight(shard: &Shard, want: &BlockWant) -> bool {
    let first = ByteRange::new(want.range.start, want.range.start + 1);
    let mut stores = shard.owner.stores.borrow_mut();
    stores.of(want.class).missing(want.id(), first, first.end).is_none()
}
