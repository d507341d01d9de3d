//! One request for a range that crosses a block border and is no longer than a block. Longer ranges take one request
//! per block, because connections to an origin are faster side by side.
//!
//! The reader does not announce the second block to its owner. It extends its read of the first block by the
//! *overhang*, the bytes beyond the border. If the first owner has to fetch the end of its block, it has the second
//! owner reserve memory, requests both parts, and passes the response body on after its own. Otherwise it announces
//! the second block as the reader would have.

use std::pin::pin;
use std::rc::Rc;

use nilas_base::ByteRange;
use nilas_origin::{AnswerBody, Class, Ticket};
use nilas_shards::store::{FillPermit, Read, ReadKind};
use tokio::sync::oneshot;

use super::wait_queue::Lack;
use super::{adopt, begin_ahead, block_want, end, fetch, has_room_ahead, missing, permit, prepare};
use crate::call::{AdoptCall, BlockWant, BodyAt, Call, FillSource, ReadCall, Requester};
use crate::cluster::{Route, route};
use crate::metrics::FillEnd;
use crate::owner::disk;
use crate::prefetch;
use crate::shard::Shard;

/// The fill at the start of the next block, which waits for the rest of a response. Dropping this cancels that fill.
pub(super) struct NextFill {
    /// The fill's range in the object.
    pub(super) range: ByteRange,
    body: oneshot::Sender<BodyAt>,
}

impl NextFill {
    /// Passes on a body whose next byte is the first of the range.
    pub(super) fn continue_with(self, body: AnswerBody) {
        // This fails only if the other shard has stopped.
        let _ = self.body.send(BodyAt { body, offset: self.range.start });
    }
}

/// The bytes of `range`, which starts with `first`, that may share a request with `first` across its block's end.
#[inline]
pub(crate) fn overhang(shard: &Shard, first: &BlockWant, range: ByteRange) -> u64 {
    let block_bytes = shard.geometry.block_bytes;
    // The shared request counts as a waiting client's, and a donee must cause no request.
    let is_for_client = !first.is_own && first.requester != Requester::Donee;
    if first.range.end == block_bytes && range.len() <= block_bytes && is_for_client {
        range.len() - first.range.len()
    } else {
        0
    }
}

/// Takes any overhang off a read that has reached its block's owner, and calls [`begin`] for it.
#[inline]
pub(crate) fn split_read(shard: &Rc<Shard>, call: &mut ReadCall) {
    let overhang = call.want.range.end.saturating_sub(shard.geometry.block_bytes);
    if overhang > 0 {
        call.want.range.end -= overhang;
        call.joined &= !begin(shard, &call.want, overhang);
    }
}

/// Has the overhang of `first` fetched if it is missing. Returns whether this has started the fill of the first wanted byte.
pub(crate) fn begin(shard: &Rc<Shard>, first: &BlockWant, overhang: u64) -> bool {
    let border = (u64::from(first.index) + 1) * shard.geometry.block_bytes;
    let beyond = ByteRange::new(border, border + overhang);
    let Some(second) = block_want(shard, &first.mapping, &first.signer, beyond) else {
        return false;
    };
    let second = BlockWant { requester: first.requester, ..second };
    if let Some(run) = run_to_fetch(shard, first)
        && run.end == shard.geometry.block_bytes
        && shard.owner.lines.borrow().waiting() == 0
        && let Some(source) = source_of(shard, first)
        && let Some(permit) = reserve(shard, first, run)
    {
        shard.spawn(fill_first(Rc::clone(shard), first.clone(), permit, second, source));
        return run.start <= first.range.start;
    }
    prepare(shard, second);
    false
}

/// The first missing run of a want, unless the cache device has it.
fn run_to_fetch(shard: &Shard, want: &BlockWant) -> Option<ByteRange> {
    let (run, source) = disk::first_part(shard, want, missing(shard, want, want.range)?);
    (source == FillSource::Origin).then_some(run)
}

/// Who gets the request. `None` while previous owner nodes are asked first, since each may have only one of the blocks.
fn source_of(shard: &Shard, want: &BlockWant) -> Option<FillSource> {
    match route(shard, want.mapping.name.as_ref().as_ref(), want.requester) {
        Route::Owner(_) => Some(FillSource::Peer),
        Route::Donors(donors) => donors.is_empty().then_some(FillSource::Origin),
    }
}

fn reserve(shard: &Shard, want: &BlockWant, run: ByteRange) -> Option<FillPermit> {
    let permit = permit(shard, want, run)?;
    shard.counters.fill_begun();
    prefetch::note_miss(shard, want, run);
    Some(permit)
}

async fn fill_first(
    shard: Rc<Shard>,
    want: BlockWant,
    mut permit: FillPermit,
    second: BlockWant,
    source: FillSource,
) {
    let owner = shard.geometry.owner(second.mapping.home_hash, second.index);
    let border = u64::from(second.index) * shard.geometry.block_bytes;
    let (body, turn) = oneshot::channel();
    let offer = AdoptCall { want: second, turn: Some(turn), next: None, source };
    let next = match *shard.call(owner, Box::new(Call::Adopt(offer))).await {
        Call::Adopt(AdoptCall { want, turn: None, .. }) => {
            Some(NextFill { range: ByteRange::new(border, border + want.range.end), body })
        }
        _ => None,
    };
    let result = Ticket::for_cache(Class::Demand)
        .scope(pin!(fetch::fetch_across(&shard, &want, &mut permit, 0, next)))
        .await;
    end(&shard, &want, permit, result);
}

/// Handles a [`Call::Adopt`] whose request has not been sent yet. If that request should also fetch the start of this
/// block, takes `turn` and sets the wanted range to those bytes.
pub(super) fn serve_offer(shard: &Rc<Shard>, offer: &mut AdoptCall) {
    let want = offer.want.clone();
    let usage = shard.owner.stores.borrow_mut().of(want.class).usage();
    if let Some(run) = run_to_fetch(shard, &want)
        && run.start == 0
        && !shard.owner.lines.borrow().has(want.class, Lack::Fill)
        && has_room_ahead(&usage, want.range.len())
        && let Some(permit) = reserve(shard, &want, run)
    {
        let turn = offer.turn.take().expect("an offer has a turn");
        offer.want.range = run;
        shard.spawn(fill_second(Rc::clone(shard), offer.want.clone(), permit, turn, offer.source));
    }
    begin_ahead(shard, &want);
    if offer.turn.is_none() {
        // The eviction policy must see a miss, whether the reader gets here just before the bytes or just after them.
        let read = shard.owner.stores.borrow_mut().of(want.class).read(
            want.id(),
            want.range,
            ReadKind::Large,
        );
        debug_assert!(matches!(read, Read::Filling), "the fill has not received anything yet");
    }
}

async fn fill_second(
    shard: Rc<Shard>,
    want: BlockWant,
    permit: FillPermit,
    turn: oneshot::Receiver<BodyAt>,
    source: FillSource,
) {
    match turn.await {
        Ok(body) => adopt::receive(&shard, &want, permit, (Some(body), None), source).await,
        // The reader has probably failed. Any reader that wants these bytes starts a fill of its own.
        Err(_) => {
            super::settle(&shard, &want, permit, FillEnd::Abandoned);
            super::wake(&shard, want.id(), source);
        }
    }
}
