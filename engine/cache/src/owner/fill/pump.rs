//! Moves a response body into a fill. A body on one of the shards' own connections is received straight into the
//! fill's sectors; any other is copied. Readers are woken after each step.

use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use nilas_base::KIB;
use nilas_origin::{AnswerBody, OriginError};
use nilas_shards::store::FillPermit;

use super::{FillError, append, wake};
use crate::call::BlockWant;
use crate::owner::disk::FillSource;
use crate::shard::Shard;

/// Bytes of one receive: as many as one send takes, so that they are still in the processor's cache for it.
const RECEIVE_BYTES: u64 = 256 * KIB;
/// The last receive of a fill may be larger, so that a sector or two do not cost a receive of their own.
const LAST_RECEIVE_EXTRA_BYTES: u64 = 128 * KIB;
/// A shard on which this many transfers wait for a turn is short of CPU time.
const BACKLOG_MIN: usize = 8;
/// Bytes of one receive for a client on such a shard. A miss then costs a sixth less, but small reads wait for longer turns.
const BACKLOG_RECEIVE_BYTES: u64 = 1024 * KIB;
/// How long bytes from a peer's cache wait for the next frame. The peer sends a whole batch at once, in several frames.
const PEER_BATCH_TIME_MAX: Duration = Duration::from_millis(2);

/// Skips `skipped_bytes` of the body, and fills the rest of the run. The body keeps the bytes that follow.
pub(super) async fn pump(
    shard: &Rc<Shard>,
    want: &BlockWant,
    permit: &mut FillPermit,
    (body, source): (&mut AnswerBody, FillSource),
    mut skipped_bytes: u64,
) -> Result<(), FillError> {
    while !permit.remaining().is_empty() {
        let rooms = match skipped_bytes == 0 && body.can_receive_into() {
            true => {
                let bytes = receive_bytes(shard, want, permit.remaining().len());
                shard.owner.stores.borrow_mut().of(want.class).lend_for_receive(permit, bytes)
            }
            false => Vec::new(),
        };
        if !rooms.is_empty() {
            // Without its buffers the fill cannot be resumed: the kernel may still write to them.
            let received = shard.origin.receive_into(body, rooms).await;
            let (rooms, result) = received.ok_or(FillError::Origin(OriginError::Closed))?;
            shard.owner.stores.borrow_mut().of(want.class).accept_received(permit, rooms);
            wake(shard, want.id(), source);
            if !permit.remaining().is_empty() {
                result.map_err(FillError::BrokeOff)?;
            }
            continue;
        }
        let chunk = next_chunk(shard, body).await?;
        let start = skipped_bytes.min(chunk.len() as u64);
        skipped_bytes -= start;
        if start < chunk.len() as u64 {
            let chunk = chunk.slice(start as usize..);
            let result = copy_batch(shard, want, permit, (&mut *body, source), chunk).await;
            wake(shard, want.id(), source);
            result.map_err(FillError::BrokeOff)?;
        }
    }
    Ok(())
}

fn receive_bytes(shard: &Shard, want: &BlockWant, rest_bytes: u64) -> u64 {
    let is_behind = !want.is_own && shard.reactor.paced_backlog() >= BACKLOG_MIN;
    let bytes = if is_behind { BACKLOG_RECEIVE_BYTES } else { RECEIVE_BYTES };
    if rest_bytes <= bytes + LAST_RECEIVE_EXTRA_BYTES { rest_bytes } else { bytes }
}

/// Copies `chunk` and the chunks that follow it at once, so that readers get them in one send.
async fn copy_batch(
    shard: &Shard,
    want: &BlockWant,
    permit: &mut FillPermit,
    (body, source): (&mut AnswerBody, FillSource),
    mut chunk: Bytes,
) -> Result<(), OriginError> {
    let batch_end = permit.remaining().end.min(permit.remaining().start + RECEIVE_BYTES);
    let wait = if source == FillSource::Peer { PEER_BATCH_TIME_MAX } else { Duration::ZERO };
    loop {
        let end = permit.remaining().len().min(chunk.len() as u64) as usize;
        shard.owner.stores.borrow_mut().of(want.class).append(permit, &chunk[..end]);
        body.put_back(chunk.slice(end..));
        if permit.remaining().start >= batch_end || body.can_receive_into() {
            return Ok(());
        }
        match shard.reactor.timeout(wait, body.next()).await {
            Ok(Some(next)) => chunk = next?,
            Ok(None) | Err(_) => return Ok(()),
        }
    }
}

/// Fills the next `part_bytes` of the run from a body whose further bytes are not to be used.
pub(super) async fn pump_part(
    shard: &Rc<Shard>,
    want: &BlockWant,
    permit: &mut FillPermit,
    body: &mut AnswerBody,
    mut part_bytes: u64,
) -> Result<(), FillError> {
    while part_bytes > 0 {
        let chunk = next_chunk(shard, body).await?;
        let taken_bytes = part_bytes.min(chunk.len() as u64);
        append(shard, want, permit, &chunk[..taken_bytes as usize], FillSource::Origin);
        part_bytes -= taken_bytes;
    }
    Ok(())
}

async fn next_chunk(shard: &Shard, body: &mut AnswerBody) -> Result<Bytes, FillError> {
    let chunk = shard.origin.next(body).await.unwrap_or_else(|| {
        Err(OriginError::broken("the response body is shorter than its declared length"))
    });
    chunk.map_err(FillError::BrokeOff)
}
