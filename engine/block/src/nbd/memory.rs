//! Memory for requests in flight, reserved before a payload is received or a read begins. Each connection has a small
//! window of its own, so no other client can stop its small requests. What does not fit comes from the node's pools.
//! Writes wait at the dirty limit while reads must go on, so they have separate pools.

use std::sync::Arc;

use nilas_net::nbd::{Command, PAYLOAD_BYTES_MAX, Request};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// The memory that only one connection can use.
pub(super) const WINDOW_BYTES: usize = (256 << 10) + REQUEST_OVERHEAD_BYTES;
/// Each of the two pools. One connection can take at most half of it.
pub(super) const POOL_BYTES: usize = 2 * CONNECTION_BYTES_MAX;
/// The extents in one reply to `BLOCK_STATUS`. The client asks again for the rest.
pub(super) const EXTENTS_MAX: usize = 4096;

/// A request's future of about 10 KiB, its entries in the channels, and its error message.
const REQUEST_OVERHEAD_BYTES: usize = 16 << 10;
const CONNECTION_BYTES_MAX: usize = PAYLOAD_BYTES_MAX as usize + REQUEST_OVERHEAD_BYTES;
/// Requests that one connection has in flight.
const REQUESTS_MAX: usize = 256;

/// The memory that all connections share.
pub(super) struct Pools {
    reads: Arc<Semaphore>,
    writes: Arc<Semaphore>,
}

impl Default for Pools {
    fn default() -> Pools {
        Pools { reads: semaphore(POOL_BYTES), writes: semaphore(POOL_BYTES) }
    }
}

/// The memory of one connection.
pub(super) struct Budget<'a> {
    pools: &'a Pools,
    window: Arc<Semaphore>,
    /// Limits both the bytes and the number of its requests.
    share: Arc<Semaphore>,
}

/// The memory of one request, until it is dropped.
pub(super) struct Reservation {
    _share: OwnedSemaphorePermit,
    _memory: OwnedSemaphorePermit,
}

impl Budget<'_> {
    pub(super) fn new(pools: &Pools) -> Budget<'_> {
        Budget { pools, window: semaphore(WINDOW_BYTES), share: semaphore(CONNECTION_BYTES_MAX) }
    }

    /// Waits until there is memory for the request and its reply.
    pub(super) async fn reserve(&self, request: &Request) -> Reservation {
        let bytes = REQUEST_OVERHEAD_BYTES
            + match request.command {
                Command::Read | Command::Write => request.length as usize,
                Command::BlockStatus => EXTENTS_MAX * 32,
                _ => 0,
            };
        let share = acquire(&self.share, bytes.max(CONNECTION_BYTES_MAX / REQUESTS_MAX)).await;
        let pool = if request.is_write() { &self.pools.writes } else { &self.pools.reads };
        let memory = tokio::select! {
            biased;
            memory = acquire(&self.window, bytes), if bytes <= WINDOW_BYTES => memory,
            memory = acquire(pool, bytes) => memory,
        };
        Reservation { _share: share, _memory: memory }
    }
}

fn semaphore(bytes: usize) -> Arc<Semaphore> {
    Arc::new(Semaphore::new(bytes))
}

async fn acquire(semaphore: &Arc<Semaphore>, bytes: usize) -> OwnedSemaphorePermit {
    Arc::clone(semaphore).acquire_many_owned(bytes as u32).await.expect("it is never closed")
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;

    use super::*;

    fn reserve(budget: &Budget<'_>, command: Command, length: u32) -> Option<Reservation> {
        budget.reserve(&Request { command, flags: 0, cookie: 0, offset: 0, length }).now_or_never()
    }

    #[test]
    fn stalled_writes_leave_memory_for_reads_and_for_the_small_writes_of_others() {
        let pools = Pools::default();
        let [first, second, third] = [(); 3].map(|()| Budget::new(&pools));
        let stalled = reserve(&first, Command::Write, PAYLOAD_BYTES_MAX).unwrap();
        assert!(reserve(&first, Command::Write, 1).is_none(), "a connection has a limit");
        let _stalled = reserve(&second, Command::Write, PAYLOAD_BYTES_MAX).unwrap();
        assert!(reserve(&third, Command::Write, 1 << 20).is_none(), "the node has a limit");
        assert!(reserve(&third, Command::Write, 256 << 10).is_some());
        assert!(reserve(&third, Command::Read, PAYLOAD_BYTES_MAX).is_some());
        drop(stalled);
        assert!(reserve(&third, Command::Write, PAYLOAD_BYTES_MAX).is_some());
    }

    #[test]
    fn requests_without_data_are_limited_by_their_number() {
        let pools = Pools::default();
        let budget = Budget::new(&pools);
        let held: Vec<_> = std::iter::from_fn(|| reserve(&budget, Command::Trim, !0)).collect();
        assert_eq!(held.len(), REQUESTS_MAX);
    }
}
