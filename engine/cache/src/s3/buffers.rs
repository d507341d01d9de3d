//! Memory for bytes that pass through the node and are in no store: uploads and relayed responses.
//! Each shard has a small floor, and the rest is one pool for all shards. Part of each floor is kept for small
//! requests, so a listing does not wait for uploads.
//!
//! A body reserves all that it may hold before its first byte. If there is no memory, it waits in arrival order, and
//! gets SlowDown only after [`MEMORY_WAIT_MAX`]. Unauthenticated forms are the only requests that wait while they hold
//! memory. No reservation needs their share of the pool, so the first in the queue can always be served.

use std::cell::Cell;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use nilas_base::ShardId;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use super::stall;
use crate::shard::Shard;

/// How long a request waits for memory before it gets `SlowDown`: several times as long as it takes to close stalled
/// connections.
pub const MEMORY_WAIT_MAX: Duration = Duration::from_secs(30);

/// The most memory that one body in transit holds. For an upload: the piece being received, one held back, those queued
/// for the origin's connection, and that connection's unsent bytes. For a response: the pieces queued for the client,
/// the one being sent and the one being received.
pub(crate) const BODY_WINDOW_BYTES: u64 = 1536 << 10;

/// The unit in which memory is counted.
const UNIT_BYTES: u64 = 1 << 10;

/// Write-allocate buffers take at most the budget divided by this.
const ASIDE_DIVISOR: u32 = 4;
/// Unauthenticated bodies take at most the pool divided by this.
const UNPROVED_DIVISOR: u32 = 4;
/// The floors together take at most the budget divided by this.
const FLOORS_DIVISOR: u32 = 4;
/// The largest reservation that counts as small: a listing of a thousand keys.
pub(super) const SMALL_BYTES_MAX: u64 = 256 << 10;
/// The part of a floor that only small reservations may take.
const KEPT_UNITS: u32 = 2 * (SMALL_BYTES_MAX / UNIT_BYTES) as u32;
/// A floor also has room for one upload, or for the frames of peer connections.
const FLOOR_UNITS_MAX: u32 = KEPT_UNITS + (BODY_WINDOW_BYTES / UNIT_BYTES) as u32;

/// The body memory that all shards of a node share.
pub struct NodeBuffers {
    shards: u16,
    units_max: u32,
    /// One for each shard. If the budget is too small for that, several shards use the same one.
    floors: Vec<Arc<Semaphore>>,
    pool: Arc<Semaphore>,
    /// A larger reservation is reduced to this, which is more than half of the pool. So it can be served, but only
    /// one such body exceeds its reservation at a time.
    reservation_units_max: u32,
    /// The remaining share of write-allocate buffers.
    aside_units: Arc<Semaphore>,
    /// The remaining share of unauthenticated bodies.
    unproved_units: Arc<Semaphore>,
}

/// One shard's access to the memory of its node.
pub struct Buffers {
    node: Arc<NodeBuffers>,
    floor: Arc<Semaphore>,
    waiting: Cell<usize>,
}

/// Memory that is reserved until this is dropped, on whichever shard.
#[derive(Debug)]
pub(crate) struct Reserved(
    #[expect(dead_code, reason = "held until it is dropped")] OwnedSemaphorePermit,
);

/// A reservation that counts against both a share and the whole budget, until it is dropped.
#[derive(Debug)]
#[expect(dead_code, reason = "held until it is dropped")]
pub(crate) struct OfShare(Reserved, Reserved);

/// The wait for memory timed out.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct NoBuffers;

impl NodeBuffers {
    /// Creates a budget of `bytes_max` for all shards together.
    pub fn new(bytes_max: u64, shards: u16) -> Arc<NodeBuffers> {
        let units_max = u32::try_from(bytes_max / UNIT_BYTES).unwrap_or(u32::MAX).max(1);
        let floors = (units_max / FLOORS_DIVISOR / KEPT_UNITS).clamp(1, shards.into());
        let floor_units = match units_max / FLOORS_DIVISOR / floors {
            ..KEPT_UNITS => 0,
            units => units.min(FLOOR_UNITS_MAX),
        };
        let pool_units = units_max - floors * floor_units;
        let unproved_units = pool_units / UNPROVED_DIVISOR;
        let semaphore = |units: u32| Arc::new(Semaphore::new(units as usize));
        Arc::new(NodeBuffers {
            shards,
            units_max,
            floors: (0..floors).map(|_| semaphore(floor_units)).collect(),
            pool: semaphore(pool_units),
            reservation_units_max: pool_units - unproved_units,
            aside_units: semaphore(units_max / ASIDE_DIVISOR),
            unproved_units: semaphore(unproved_units),
        })
    }

    /// Returns a shard's handle to the budget.
    pub fn of_shard(self: &Arc<Self>, id: ShardId) -> Buffers {
        let floor = Arc::clone(&self.floors[id.index() % self.floors.len()]);
        Buffers { node: Arc::clone(self), floor, waiting: Cell::default() }
    }
}

impl Buffers {
    /// Creates a budget for a single shard.
    pub fn new(bytes_max: u64) -> Buffers {
        NodeBuffers::new(bytes_max, 1).of_shard(ShardId(0))
    }

    /// The node's limit divided by its shards, so that the shards' gauges add up. A shard may use more.
    pub fn bytes_max(&self) -> u64 {
        u64::from(self.node.units_max) * UNIT_BYTES / u64::from(self.node.shards)
    }

    /// What the node has reserved, divided in the same way.
    pub fn reserved_bytes(&self) -> u64 {
        let NodeBuffers { shards, units_max, floors, pool, .. } = &*self.node;
        let free_units: usize = floors.iter().chain([pool]).map(|it| it.available_permits()).sum();
        (u64::from(*units_max) - free_units as u64) * UNIT_BYTES / u64::from(*shards)
    }

    /// Reserves memory without waiting. The caller's result must not depend on getting it.
    pub(crate) fn try_reserve(&self, bytes: u64) -> Option<Reserved> {
        let spare_units = self.floor.available_permits().saturating_sub(KEPT_UNITS as usize);
        if bytes <= spare_units as u64 * UNIT_BYTES
            && let Some(reserved) = try_take(&self.floor, bytes)
        {
            return Some(reserved);
        }
        try_take(&self.node.pool, bytes)
    }

    /// Like `try_reserve`, but a small request may use all of the floor.
    pub(super) fn try_admit(&self, bytes: u64) -> Option<Reserved> {
        if bytes <= SMALL_BYTES_MAX
            && let Some(reserved) = try_take(&self.floor, bytes)
        {
            return Some(reserved);
        }
        self.try_reserve(bytes)
    }

    /// Waits for the pool, or for the floor if the request is small.
    async fn wait_for(&self, bytes: u64) -> Reserved {
        let bytes = bytes.min(u64::from(self.node.reservation_units_max) * UNIT_BYTES);
        let _waiting = Waiting::new(&self.waiting);
        tokio::select! {
            biased;
            reserved = take(&self.floor, bytes), if bytes <= SMALL_BYTES_MAX => reserved,
            reserved = take(&self.node.pool, bytes) => reserved,
        }
    }

    /// Reserves memory for a write-allocate buffer, unless a body is waiting or their share is used up.
    pub(crate) fn try_set_aside(&self, bytes: u64) -> Option<OfShare> {
        if self.is_waited_for() {
            return None;
        }
        Some(OfShare(try_take(&self.node.aside_units, bytes)?, self.try_reserve(bytes)?))
    }

    /// Reserves memory for an unauthenticated body. Its share is limited, so that authenticated requests keep most of
    /// the memory under any load.
    pub(crate) fn try_reserve_unproved(&self, bytes: u64) -> Option<OfShare> {
        Some(OfShare(try_take(&self.node.unproved_units, bytes)?, self.try_reserve(bytes)?))
    }

    /// Whether a body on this shard waits for its memory.
    pub(crate) fn is_waited_for(&self) -> bool {
        self.waiting.get() > 0
    }
}

fn try_take(units: &Arc<Semaphore>, bytes: u64) -> Option<Reserved> {
    let count = u32::try_from(bytes.div_ceil(UNIT_BYTES)).ok()?;
    Arc::clone(units).try_acquire_many_owned(count).ok().map(Reserved)
}

async fn take(units: &Arc<Semaphore>, bytes: u64) -> Reserved {
    let count = u32::try_from(bytes.div_ceil(UNIT_BYTES)).unwrap_or(u32::MAX);
    Reserved(Arc::clone(units).acquire_many_owned(count).await.expect("it is never closed"))
}

/// Reserves memory for a body, waiting in arrival order. The caller must hold no other [`Reserved`].
pub(crate) async fn reserve(shard: &Rc<Shard>, bytes: u64) -> Result<Reserved, NoBuffers> {
    if let Some(reserved) = shard.buffers.try_admit(bytes) {
        return Ok(reserved);
    }
    stall::begin(shard);
    // Boxed, because every connection's task contains this future.
    let turn = Box::pin(shard.buffers.wait_for(bytes));
    shard.reactor.timeout(MEMORY_WAIT_MAX, turn).await.map_err(|_| NoBuffers)
}

/// Like [`reserve`], for a body that is not authenticated yet. It waits for other such bodies only as long as a
/// request's headers may take.
pub(super) async fn reserve_unproved(shard: &Rc<Shard>, bytes: u64) -> Result<OfShare, NoBuffers> {
    if let Some(reserved) = shard.buffers.try_reserve_unproved(bytes) {
        return Ok(reserved);
    }
    let turn = take(&shard.buffers.node.unproved_units, bytes);
    let share = shard.reactor.timeout(shard.s3.limits.get().header_timeout, turn).await;
    Ok(OfShare(share.map_err(|_| NoBuffers)?, reserve(shard, bytes).await?))
}

struct Waiting<'a>(&'a Cell<usize>);

impl Waiting<'_> {
    fn new(count: &Cell<usize>) -> Waiting<'_> {
        count.set(count.get() + 1);
        Waiting(count)
    }
}

impl Drop for Waiting<'_> {
    fn drop(&mut self) {
        self.0.set(self.0.get() - 1);
    }
}

#[cfg(test)]
mod tests {
    use std::pin::{Pin, pin};
    use std::task::{Context, Poll, Waker};

    use nilas_base::{KIB, MIB};

    use super::*;

    fn poll<F: Future>(future: Pin<&mut F>) -> Poll<F::Output> {
        future.poll(&mut Context::from_waker(Waker::noop()))
    }

    fn take_all(buffers: &Buffers, bytes: u64) -> Vec<Reserved> {
        std::iter::from_fn(|| buffers.try_admit(bytes)).collect()
    }

    #[test]
    fn one_shard_can_use_most_of_the_budget_and_uploads_never_block_a_listing() {
        for shards in [1, 2, 31, 96, 1024] {
            for budget in [8 * MIB / 3, 128 * MIB / 3, 1024 * MIB] {
                let node = NodeBuffers::new(budget, shards);
                let all: Vec<_> = (0..shards).map(|id| node.of_shard(ShardId(id))).collect();
                let mut uploads = take_all(&all[0], BODY_WINDOW_BYTES);
                assert!(uploads.len() as u64 >= budget * 3 / 4 / BODY_WINDOW_BYTES);
                uploads.extend(all.iter().flat_map(|it| take_all(it, BODY_WINDOW_BYTES)));
                let mut next = pin!(all[0].wait_for(BODY_WINDOW_BYTES));
                assert!(poll(next.as_mut()).is_pending());
                assert!(all.iter().all(|it| it.try_admit(SMALL_BYTES_MAX).is_some()));

                let small: Vec<_> = all.iter().flat_map(|it| take_all(it, 64 * KIB)).collect();
                let bytes =
                    uploads.len() as u64 * BODY_WINDOW_BYTES + small.len() as u64 * 64 * KIB;
                assert!(bytes <= budget, "{shards} shards hold {bytes} of {budget}");
                let mut listing = pin!(all[0].wait_for(SMALL_BYTES_MAX));
                assert!(poll(listing.as_mut()).is_pending());
                drop(small);
                assert!(poll(listing).is_ready(), "it overtakes the waiting upload");
                drop(uploads);
                assert!(poll(next).is_ready());
                assert_eq!(all[0].reserved_bytes(), 0);
            }
        }
    }

    #[test]
    fn bodies_beyond_the_budget_run_one_at_a_time_even_while_forms_hold_their_share() {
        let buffers = Buffers::new(3 * MIB);
        let _forms: Vec<_> = std::iter::from_fn(|| buffers.try_reserve_unproved(KIB)).collect();
        let first = poll(pin!(buffers.wait_for(8 * MIB)));
        let mut second = pin!(buffers.wait_for(8 * MIB));
        assert!(first.is_ready() && poll(second.as_mut()).is_pending());
        drop(first);
        assert!(poll(second).is_ready() && !buffers.is_waited_for());
    }

    #[test]
    fn write_allocate_memory_is_limited_and_counts_as_reserved() {
        let buffers = Buffers::new(400 * KIB);
        let first = buffers.try_set_aside(60 * KIB).expect("there is room");
        let second = buffers.try_set_aside(40 * KIB - 1).expect("there is room");
        assert_eq!(buffers.reserved_bytes(), 100 * KIB);
        assert!(buffers.try_set_aside(1).is_none(), "no more than a part");
        assert!(buffers.try_reserve(300 * KIB).is_some(), "the rest is for bodies on their way");
        drop((first, second));
        assert_eq!(buffers.reserved_bytes(), 0);
        assert!(buffers.try_set_aside(100 * KIB).is_some());
    }

    #[test]
    fn write_allocate_gets_no_memory_that_is_reserved_or_awaited() {
        let buffers = Buffers::new(400 * KIB);
        let reserved = buffers.try_reserve(350 * KIB);
        assert!(buffers.try_set_aside(60 * KIB).is_none());
        assert!(buffers.try_set_aside(50 * KIB).is_some());
        drop(reserved);
        let waiting = Waiting::new(&buffers.waiting);
        assert!(buffers.try_set_aside(1).is_none());
        drop(waiting);
        assert!(buffers.try_set_aside(1).is_some());
    }
}
