//! Fills a block from a response that is already in flight. The owner adopts the bytes only if the whole run is missing
//! and memory is available; otherwise the block's readers fetch them. If the body is interrupted, the rest is fetched
//! as in any other fill.

use std::rc::Rc;

use nilas_shards::Delivered;
use nilas_shards::store::FillPermit;
use tokio::sync::oneshot;

use super::pump::pump;
use super::{FillError, end, fetch, permit};
use crate::call::{BlockWant, BodyAt, Call};
use crate::metrics::OriginEvent;
use crate::owner::disk::FillSource;
use crate::owner::protect::protect;
use crate::shard::Shard;

/// Handles [`Call::Adopt`]. Takes `turn` out of the call if this shard adopts the bytes.
pub(crate) fn serve_adopt(shard: &Rc<Shard>, mut delivered: Delivered<Call>) {
    let Call::Adopt(call) = &mut *delivered else { return };
    if let Some(permit) = permit_for_all(shard, &call.want)
        && let Some(links) = call.turn.take().zip(call.next.take())
    {
        shard.counters.fill_begun();
        shard.spawn(adopt(Rc::clone(shard), call.want.clone(), permit, links));
    }
    protect(shard, &call.want);
    delivered.reply();
}

/// Reserves memory for the wanted range, if all of it is missing.
fn permit_for_all(shard: &Shard, want: &BlockWant) -> Option<FillPermit> {
    let block_bytes = shard.geometry.block_range(want.index, want.mapping.length).len();
    let missing = {
        let mut stores = shard.owner.stores.borrow_mut();
        stores.of(want.class).missing(want.id(), want.range, block_bytes)?
    };
    if missing.contains(want.range) { permit(shard, want, want.range) } else { None }
}

async fn adopt(
    shard: Rc<Shard>,
    want: BlockWant,
    permit: FillPermit,
    (turn, next): (oneshot::Receiver<BodyAt>, oneshot::Sender<BodyAt>),
) {
    receive(&shard, &want, permit, turn.await.ok(), next).await;
}

/// Fills the wanted bytes from `body`, unless it was lost, and passes it on to `next`.
pub(super) async fn receive(
    shard: &Rc<Shard>,
    want: &BlockWant,
    mut permit: FillPermit,
    body: Option<BodyAt>,
    next: oneshot::Sender<BodyAt>,
) {
    let mut tries_without_progress = 0;
    if let Some(BodyAt { mut body, offset, source }) = body {
        let start = u64::from(want.index) * shard.geometry.block_bytes + want.range.start;
        match pump(shard, want, &mut permit, (&mut body, source), start - offset).await {
            Ok(()) => {
                // After the last block there is no receiver, and the body is dropped.
                drop(next.send(BodyAt { body, offset: start + want.range.len(), source }));
                return end(shard, want, permit, Ok(()));
            }
            Err(FillError::BrokeOff(_)) if source == FillSource::Origin => {
                shard.counters.origin_event(OriginEvent::Resume);
                tries_without_progress = u32::from(permit.remaining() == permit.run());
            }
            Err(FillError::BrokeOff(_)) => {}
            Err(error) => return end(shard, want, permit, Err(error)),
        }
    }
    // The later blocks need not wait for this one.
    drop(next);
    let result = fetch::fetch(shard, want, &mut permit, tries_without_progress).await;
    end(shard, want, permit, result);
}
