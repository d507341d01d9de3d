//! Sends the later [parts](crate::owner::fill::parts) of a long read along with the request that opens the object, so
//! that the read takes one round trip.
//!
//! No version is known to be current yet, so these requests are unconditional. Their responses wait unread for the first
//! one, and **are used only if they name its version**. Otherwise the fills request their bytes with `If-Match`.
//!
//! The range of an unknown object may turn out to be open-ended, or to lie beyond the object's end. So it is paid for like
//! a head start, and refunded if it ends before the object does.

use std::pin::pin;
use std::rc::Rc;
use std::sync::Arc;

use nilas_base::ByteRange;
use nilas_origin::{Class, Signer, Ticket};
use tokio::sync::oneshot;

use super::plan::{FIRST_REQUEST_BLOCKS, Plan};
use super::{Asking, spread};
use crate::call::{BodyAt, FillSource};
use crate::join::both_unless_failed;
use crate::mutation::Mutation;
use crate::object::identity::Digest16;
use crate::object::mapping::{EMPTY_ETAG, Mapping, Subject};
use crate::owner::fill::ahead::{parts_of, spare_bytes};
use crate::owner::fill::parts::BLOCKS_AHEAD_MAX;
use crate::prefetch;
use crate::shard::Shard;
use crate::source::Reply;

/// The parts after the first. Dropping this cancels their requests.
#[derive(Default)]
pub(super) struct LaterParts {
    parts: Vec<(ByteRange, oneshot::Sender<Claim>)>,
    ticket: Ticket,
    /// For an unknown object: the end of the read, and the blocks that the account gets if the object is longer.
    payment: Option<(u64, u64)>,
}

/// The fills that wait for a part, and the version that they need.
struct Claim {
    version: Digest16,
    turn: oneshot::Sender<BodyAt>,
}

impl LaterParts {
    /// If the plan is for a long read and the node can afford it, extends its request to a whole part and sends the others.
    pub(super) fn send(shard: &Rc<Shard>, asking: Asking<'_>, plan: &mut Plan) -> LaterParts {
        let Some(read) = plan.long_read() else { return LaterParts::default() };
        let (name, block_bytes) = (asking.name.as_ref().as_ref(), shard.geometry.block_bytes);
        let window_bytes = u64::from(BLOCKS_AHEAD_MAX) * block_bytes;
        let limit =
            read.sectors.start + window_bytes.min(spare_bytes(shard, plan.class)) + block_bytes;
        let mut parts = parts_of(shard, plan.class, read.sectors, read.bytes).up_to(limit);
        let mut later = LaterParts::default();
        let mut is_affordable =
            !parts.rest().is_empty() && shard.origin.of(name.bucket).has_spare_capacity(name);
        if !plan.is_part() {
            let blocks =
                parts.rest().len().div_ceil(block_bytes).saturating_sub(FIRST_REQUEST_BLOCKS);
            // Download tools request the first megabytes of every object, however small. That must not cost the head start,
            // and success earns little towards it.
            let (reserve, earned) = match read.sectors.start {
                0 => (BLOCKS_AHEAD_MAX.into(), 1),
                _ => (0, read.bytes.min(window_bytes) / block_bytes),
            };
            let history = prefetch::history(shard, asking.signer);
            is_affordable = is_affordable && history.is_some_and(|it| it.pay(blocks, reserve));
            later.payment =
                Some((read.sectors.end, earned + if is_affordable { blocks } else { 0 }));
        }
        let Some(first) = parts.next().filter(|_| is_affordable) else { return later };
        plan.request(first);
        later.ticket = Ticket::for_cache(Class::Speculative);
        for range in parts {
            let (claim, claimed) = oneshot::channel();
            later.parts.push((range, claim));
            shard.spawn(request(shard, asking, range, later.ticket.clone(), claimed));
        }
        later
    }

    /// Offers the parts to the owners of their blocks, as bytes of the version that the first response has named.
    pub(super) async fn spread(self, shard: &Rc<Shard>, mapping: &Arc<Mapping>, signer: &Signer) {
        if let Some((end, blocks)) = self.payment
            && let Some(history) = prefetch::history(shard, signer).filter(|_| end < mapping.length)
        {
            history.deposit(blocks);
        }
        // Without an ETag, two responses cannot be shown to agree.
        if &*mapping.etag == EMPTY_ETAG {
            return;
        }
        self.ticket.promote(Class::Demand);
        for (range, claim) in self.parts {
            let Some(range) = range.intersection(ByteRange::new(0, mapping.length)) else { return };
            let (turn, first) = oneshot::channel();
            if claim.send(Claim { version: mapping.version, turn }).is_ok() {
                spread::offer_all(shard, mapping, signer, (range, first), 0).await;
            }
        }
    }
}

/// Requests one part, and passes its body on once it has been claimed.
fn request(
    shard: &Rc<Shard>,
    asking: Asking<'_>,
    range: ByteRange,
    ticket: Ticket,
    claimed: oneshot::Receiver<Claim>,
) -> impl Future<Output = ()> + use<> {
    let (shard, name, signer) = (Rc::clone(shard), Arc::clone(asking.name), asking.signer.clone());
    let Asking { hash: home_hash, era, .. } = asking;
    async move {
        let plan = Plan::of_part(&name, range);
        let subject = Subject { name: &name, home_hash, class: plan.class, era };
        let question = plan.question(subject, &signer, false);
        let reply = pin!(shard.sources.ask(&question));
        if let Ok((claim, Ok(Reply::Proven(proven)))) =
            both_unless_failed(claimed, ticket.scope(reply)).await
            && (proven.mapping.version == claim.version || Mutation::PartsUnmatched.is_planted())
            && proven.range.start == range.start
        {
            let body =
                BodyAt { body: proven.body, offset: range.start, source: FillSource::Origin };
            // Without a receiver, no owner wanted the bytes.
            drop(claim.turn.send(body));
        }
    }
}
