//! Distributes the body of the response that opened an object.
//!
//! The body is cut at block borders, and each piece is offered to its block's owner. The owner accepts unless it has
//! the piece, is fetching it, or has no room. The body passes from owner to owner, so that each receives into its own
//! memory. Trailing pieces that no owner accepts are not read from the origin.

use std::rc::Rc;
use std::sync::Arc;

use nilas_base::ByteRange;
use nilas_origin::{AnswerBody, Signer};
use tokio::sync::oneshot;

use super::plan::FIRST_BODY_BYTES_MAX;
use crate::call::{AdoptCall, BlockWant, BodyAt, Call, FillSource, Requester};
use crate::object::mapping::{Mapping, StoreClass};
use crate::shard::Shard;

/// Offers the body, which contains `range` of the object, to the owners of its blocks. Returns when all have decided,
/// so that later reads find the fills in progress. `uses` is [`BlockWant::uses`].
pub(crate) async fn spread(
    shard: &Rc<Shard>,
    mapping: &Arc<Mapping>,
    signer: &Signer,
    (range, body): (ByteRange, AnswerBody),
    (source, uses): (FillSource, u8),
) {
    let (first, turn) = oneshot::channel();
    let _ = first.send(BodyAt { body, offset: range.start, source });
    offer_all(shard, mapping, signer, (range, turn), uses).await;
}

/// As [`spread`], for a body that `turn` will deliver. If it does not, the owners fetch their pieces themselves.
pub(super) async fn offer_all(
    shard: &Rc<Shard>,
    mapping: &Arc<Mapping>,
    signer: &Signer,
    (range, mut turn): (ByteRange, oneshot::Receiver<BodyAt>),
    uses: u8,
) {
    for piece in pieces(shard, mapping, range) {
        turn = offer(shard, mapping, signer, piece, (turn, uses)).await;
    }
}

/// The whole pages of `range`, cut at the borders of blocks and stores; the object's end counts as a page's.
fn pieces(shard: &Shard, mapping: &Mapping, range: ByteRange) -> Vec<(StoreClass, ByteRange)> {
    let mut pieces = Vec::new();
    let mut rest = range;
    while !rest.is_empty() && rest.start - range.start < FIRST_BODY_BYTES_MAX {
        let (class, part) = mapping.first_of_a_class(rest);
        let index = shard.geometry.block_index(part.start);
        let block = shard.geometry.block_range(index, mapping.length);
        let end = block.end.min(part.end);
        let pages = whole_pages(shard, mapping, (class, ByteRange::new(part.start, end)));
        pieces.extend(pages.map(|pages| (class, pages)));
        rest.start = end;
    }
    pieces
}

/// The whole pages within part of a block. The object's end counts as a page border.
fn whole_pages(
    shard: &Shard,
    mapping: &Mapping,
    (class, part): (StoreClass, ByteRange),
) -> Option<ByteRange> {
    let page_bytes = shard.settings.page_bytes(class);
    let start = part.start.next_multiple_of(page_bytes);
    let end = match part.end == mapping.length {
        true => part.end,
        false => part.end / page_bytes * page_bytes,
    };
    (start < end).then(|| ByteRange::new(start, end))
}

/// Offers a piece and its turn at the body. Returns the turn of the next piece.
async fn offer(
    shard: &Rc<Shard>,
    mapping: &Arc<Mapping>,
    signer: &Signer,
    (class, piece): (StoreClass, ByteRange),
    (turn, uses): (oneshot::Receiver<BodyAt>, u8),
) -> oneshot::Receiver<BodyAt> {
    let (next, next_turn) = oneshot::channel();
    let index = shard.geometry.block_index(piece.start);
    let block_start = u64::from(index) * shard.geometry.block_bytes;
    let want = BlockWant {
        uses,
        mapping: Arc::clone(mapping),
        index,
        range: ByteRange::new(piece.start - block_start, piece.end - block_start),
        class,
        is_own: false,
        requester: Requester::Local,
        signer: signer.clone(),
    };
    let to = shard.geometry.owner(mapping.home_hash, index);
    let call = AdoptCall { want, turn: Some(turn), next: Some(next) };
    match *shard.call(to, Box::new(Call::Adopt(call))).await {
        Call::Adopt(AdoptCall { turn: Some(declined), .. }) => declined,
        _ => next_turn,
    }
}
