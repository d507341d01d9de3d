//! Blobs: `stage` encodes them and spreads their fragments, `fetch` reads them, and `repair` rebuilds lost fragments.
//! All three work stripe by stripe, so their memory does not depend on a blob's length. `place` chooses the stores of a new
//! blob, and `reserve` holds room there. `restage` writes a blob again that cannot be repaired.

mod fetch;
mod place;
mod repair;
mod reserve;
mod restage;
mod stage;

pub use fetch::Unreadable;
pub use stage::{Lease, Staged, Stager};

use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use nilas_ec::message::{Refusal, Request};
use nilas_ec::wire::Payload;
use nilas_ec::{ChunkId, StoreId};

use crate::Local;
use crate::transport::{REQUEST_TIME_MAX, SendError};

/// How long a chunk is offered to a store that cannot be reached.
const PUT_TIME_MAX: Duration = Duration::from_secs(2);
/// How long it is offered to one that works, but has a full queue, as in a burst through several nodes.
const BUSY_PUT_TIME_MAX: Duration = Duration::from_secs(20);
const PUT_RETRY_INTERVAL: Duration = Duration::from_millis(50);

/// Writes a chunk, and says whether it was synced. It is tried again for as long as `is_needed`.
async fn put_chunk(
    local: &Rc<Local>,
    store: StoreId,
    id: ChunkId,
    bytes: Bytes,
    is_needed: impl Fn() -> bool,
) -> bool {
    let started = local.now();
    let is_overdue = |error: SendError| {
        let view = local.view();
        let is_busy = error == SendError::Refused(Refusal::Unavailable)
            && view
                .directory
                .find(store)
                .is_some_and(|it| it.is_responsive && it.holder().is_some());
        local.now().since(started) >= if is_busy { BUSY_PUT_TIME_MAX } else { PUT_TIME_MAX }
    };
    loop {
        match local
            .send(store, Request::PutChunk(id, Payload(bytes.clone())), REQUEST_TIME_MAX)
            .await
        {
            Ok(_) => return true,
            Err(SendError::Refused(Refusal::Full)) => return false,
            Err(error) if is_overdue(error) || !is_needed() => return false,
            Err(_) => local.shard.reactor.sleep(PUT_RETRY_INTERVAL).await,
        }
    }
}
