//! One origin request for a [part](super::parts) that spans several blocks.
//!
//! The reader announces a part only to the owner of its first block. It extends its range in that block by the
//! *overhang*, the bytes beyond the border. If that owner has to fetch the end of its block, it becomes the *leader*: it
//! has the next owners reserve memory for as long as their bytes are missing too, and sends one request for them all.
//! The response body then passes from owner to owner. What the request does not cover is announced as a new part.

use std::cell::RefCell;
use std::rc::Rc;

use nilas_base::{ByteRange, HashMap};
use nilas_origin::{AnswerBody, Class, Ticket};
use nilas_shards::protection::Protection;
use nilas_shards::store::{BlockId, FillPermit};
use tokio::sync::oneshot;

use super::ahead::{begin_ahead, has_room_ahead, has_room_for_awaited_part, prepare_part};
use super::schedule::class_of;
use super::wait_queue::Lack;
use super::{adopt, fetch_and_end, missing, permit};
use crate::call::{AdoptCall, BlockWant, BodyAt, Call, FillSource, ReadCall, Requester};
use crate::cluster::{Route, route};
use crate::metrics::FillEnd;
use crate::owner::disk;
use crate::prefetch;
use crate::shard::Shard;
use crate::telemetry::sizing;

/// The blocks whose leaders are still making their offers, with the overhangs that other readers have announced meanwhile.
/// Those wait, because they would overtake the offers and divide the request.
#[derive(Default)]
pub(crate) struct Gatherings(RefCell<HashMap<BlockId, Vec<(BlockWant, ByteRange)>>>);

/// The fills in the following blocks, which wait for the rest of a response. Dropping this cancels them.
pub(super) struct Followers {
    /// Their range in the object.
    pub(super) range: ByteRange,
    body: oneshot::Sender<BodyAt>,
}

impl Followers {
    /// Passes on a body whose next byte is the first of the range.
    pub(super) fn continue_with(self, body: AnswerBody, source: FillSource) {
        // This fails only if the other shard has stopped.
        let _ = self.body.send(BodyAt { body, offset: self.range.start, source });
    }
}

/// The bytes of `part`, which starts with `first`, that may share a request with `first` across its block's end.
#[inline]
pub(super) fn overhang(shard: &Shard, first: &BlockWant, part: ByteRange) -> u64 {
    // A donee must cause no request.
    if first.range.end == shard.geometry.block_bytes && first.requester != Requester::Donee {
        part.len() - first.range.len()
    } else {
        0
    }
}

/// Takes the overhang off a want that has reached its block's owner.
#[inline]
pub(super) fn take_overhang(shard: &Shard, want: &mut BlockWant) -> u64 {
    let overhang = want.range.end.saturating_sub(shard.geometry.block_bytes);
    want.range.end -= overhang;
    overhang
}

/// Takes any overhang off a read that has reached its block's owner, and calls [`begin`] for it.
#[inline]
pub(crate) fn split_read(shard: &Rc<Shard>, call: &mut ReadCall) {
    let overhang = take_overhang(shard, &mut call.want);
    if overhang > 0 {
        call.joined &= !begin(shard, &call.want, overhang);
    }
}

/// Has the overhang of a read fetched if it is missing. Returns whether this has started the fill of the first wanted
/// byte.
pub(crate) fn begin(shard: &Rc<Shard>, first: &BlockWant, overhang: u64) -> bool {
    let may_lead = shard.owner.lines.borrow().waiting() == 0;
    let run = lead_or_announce(shard, first, overhang, may_lead.then(|| class_of(first.is_own)));
    run.is_some_and(|run| run.start <= first.range.start)
}

/// Starts a request of this class for the end of `first` and its overhang, and returns its run in the first block.
/// Without a class, or if that end needs no request, announces the overhang instead.
pub(super) fn lead_or_announce(
    shard: &Rc<Shard>,
    first: &BlockWant,
    overhang: u64,
    class: Option<Class>,
) -> Option<ByteRange> {
    let border = (u64::from(first.index) + 1) * shard.geometry.block_bytes;
    let beyond = ByteRange::new(border, border + overhang);
    if let Some(class) = class
        && let Some(run) = run_to_fetch(shard, first)
        && run.end == shard.geometry.block_bytes
        && has_one_source(shard, first)
        && let Some(permit) = reserve(shard, first, run)
    {
        let ticket = shard.sources.fills.add(first, permit.run(), class, None);
        shard.sources.gatherings.0.borrow_mut().entry(first.id()).or_default();
        shard.spawn(lead(Rc::clone(shard), first.clone(), permit, ticket, beyond));
        return Some(run);
    }
    if let Some(waiting) = shard.sources.gatherings.0.borrow_mut().get_mut(&first.id()) {
        waiting.push((first.clone(), beyond));
        return None;
    }
    prepare_part(shard, first, beyond);
    None
}

/// The first missing run of a want, unless the cache device has it.
fn run_to_fetch(shard: &Shard, want: &BlockWant) -> Option<ByteRange> {
    let (run, source) = disk::first_part(shard, want, missing(shard, want, want.range)?);
    (source == FillSource::Origin).then_some(run)
}

/// False while previous owner nodes are asked first, since each may have only some of the blocks.
fn has_one_source(shard: &Shard, want: &BlockWant) -> bool {
    match route(shard, want.mapping.name.as_ref().as_ref(), want.requester) {
        Route::Owner(_) => true,
        Route::Donors(donors) => donors.is_empty(),
    }
}

fn reserve(shard: &Shard, want: &BlockWant, run: ByteRange) -> Option<FillPermit> {
    let permit = permit(shard, want, run)?;
    shard.counters.fill_begun();
    prefetch::note_miss(shard, want, run);
    Some(permit)
}

async fn lead(
    shard: Rc<Shard>,
    want: BlockWant,
    permit: FillPermit,
    ticket: Ticket,
    beyond: ByteRange,
) {
    let leader = (ticket.class() != Class::Demand)
        .then(|| BlockWant { range: permit.run(), ..want.clone() });
    let followers = gather(&shard, &want, leader, beyond).await;
    let waiting = shard.sources.gatherings.0.borrow_mut().remove(&want.id());
    for (first, beyond) in waiting.into_iter().flatten() {
        prepare_part(&shard, &first, beyond);
    }
    fetch_and_end(&shard, &want, permit, ticket, followers).await;
}

/// Offers `beyond` to the owners of its blocks, until one does not need all of its bytes, and announces the rest.
async fn gather(
    shard: &Rc<Shard>,
    first: &BlockWant,
    leader: Option<BlockWant>,
    beyond: ByteRange,
) -> Option<Followers> {
    let (body, mut turn) = oneshot::channel();
    let (mut rest, mut end) = (beyond, beyond.start);
    while end == rest.start
        && let Some(want) = first.at(shard, rest)
    {
        rest.start += want.range.len();
        let owner = shard.geometry.owner(want.mapping.home_hash, want.index);
        let (next, next_turn) = oneshot::channel();
        let offer = AdoptCall { want, turn: Some(turn), next: Some(next) };
        let reply = shard.call(owner, Box::new(Call::Offer(offer, leader.clone()))).await;
        if let Call::Offer(AdoptCall { want, turn: None, .. }, _) = *reply {
            end += want.range.len();
        }
        turn = next_turn;
    }
    prepare_part(shard, first, rest);
    (end > beyond.start).then(|| Followers { range: ByteRange::new(beyond.start, end), body })
}

/// Handles [`Call::Offer`]. If the request should also fetch the start of the wanted bytes, takes `turn` and sets the
/// wanted range to that run.
pub(crate) fn serve_offer(shard: &Rc<Shard>, offer: &mut AdoptCall, leader: Option<BlockWant>) {
    let want = offer.want.clone();
    let usage = shard.owner.stores.borrow_mut().of(want.class).usage();
    shard.sources.fills.add_reader(&want);
    let has_room = if leader.is_some() { has_room_ahead } else { has_room_for_awaited_part };
    let mut adopted = None;
    if let Some(run) = run_to_fetch(shard, &want)
        && run.start == want.range.start
        && !shard.owner.lines.borrow().has(want.class, Lack::Fill)
        && has_room(&usage, want.range.len())
        && let Some(permit) = reserve(shard, &want, run)
    {
        offer.want.range = run;
        adopted = Some(permit);
    }
    begin_ahead(shard, &want);
    let Some(permit) = adopted else { return };
    if leader.is_some() {
        shard.sources.fills.add(&want, permit.run(), Class::Speculative, leader);
    }
    if want.is_own {
        sizing::note_load(shard, &want, Protection::Ahead);
    } else {
        // The eviction policy must see a miss, whether the reader gets here just before the bytes or just after them.
        want.expect_read(shard);
    }
    let links = offer.turn.take().zip(offer.next.take()).expect("an offer has both links");
    shard.spawn(follow(Rc::clone(shard), offer.want.clone(), permit, links));
}

async fn follow(
    shard: Rc<Shard>,
    want: BlockWant,
    permit: FillPermit,
    (turn, next): (oneshot::Receiver<BodyAt>, oneshot::Sender<BodyAt>),
) {
    match turn.await {
        Ok(body) => adopt::receive(&shard, &want, permit, Some(body), next).await,
        // The reader has probably failed or left. Any reader that wants these bytes starts a fill of its own.
        Err(_) => {
            super::settle(&shard, &want, permit, FillEnd::Abandoned);
            super::wake(&shard, want.id(), FillSource::Origin);
        }
    }
}
