//! Decides which request goes to an origin next. All shards share one scheduler for each origin. A
//! request holds a [`Place`] from before it is sent until its response body has ended.
//!
//! Writes, and reads of heavily throttled folders, can hold a place for a long time, so each of
//! these two kinds is limited to a share of the places. Each share is a separate queue, which a
//! request passes first. A request that waits there delays no other kind.
//!
//! A heavily throttled read is rejected, not queued, when its share is full. A queued read would
//! hold memory that other tables need, only to be throttled later. Backoff and retry budgets are
//! not enough, because they bound the node's retries but not the clients'.
//!
//! No adaptive window limits reads. With one window for the node, throttled tables would starve the
//! others. Any window also mistakes a steady share of throttled requests, which S3 returns while it
//! splits a prefix, for overload, and then admits far fewer reads than a direct client gets.

mod cost;
mod mutation;
mod queue;
mod throttling;
mod ticket;

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use nilas_base::Monotonic;
use nilas_shards::Reactor;
use tokio::sync::oneshot;

pub(crate) use self::cost::{Cost, Transport, buffer_bytes_max};
pub use self::mutation::SchedulerMutation;
use self::queue::{Amount, Entry, Queue};
use self::throttling::ThrottledFolders;
pub use self::throttling::{Feedback, Throttling};
pub use self::ticket::{Class, Ticket};
use crate::{OriginError, OriginRequest, PortLimits};

/// How often a waiting request checks its time limit.
const TICK: Duration = Duration::from_secs(1);
/// How long a client's request may be the next in its lane, and how long a speculative one may wait at all.
pub(crate) const QUEUE_TIME_MAX: Duration = Duration::from_secs(5);
/// How long a background request may be the next in its lane. Long uploads may hold the whole share.
const BACKGROUND_QUEUE_TIME_MAX: Duration = Duration::from_secs(60);
/// The sixteenths of both limits that writes may hold. The copy of a large object takes minutes.
const WRITE_SIXTEENTHS: usize = 12;
/// The sixteenths that reads of heavily throttled folders may hold. With the writes, that leaves an
/// eighth for other reads.
const THROTTLED_SIXTEENTHS: usize = 2;

/// Clones are the same scheduler.
#[derive(Clone, Debug)]
pub(crate) struct Scheduler(Arc<Mutex<State>>);

#[derive(Debug)]
struct State {
    /// Indexed by [`Stage`].
    queues: [Queue<oneshot::Sender<()>>; 3],
    throttled: ThrottledFolders,
}

/// The queues. A request passes at most one of the shares, and then [`Stage::All`].
#[derive(Clone, Copy, Debug)]
enum Stage {
    /// The share of writes.
    Writes,
    /// The share of heavily throttled reads. Nothing waits for it.
    Throttled,
    /// The configured limits.
    All,
}

/// A permit for one request in flight. Dropping it releases the permit.
#[derive(Debug)]
pub struct Place {
    _slot: Slot,
    /// Boxed, because every response's body contains a place.
    _share: Option<Box<Slot>>,
}

/// A request in one queue, waiting or admitted.
#[derive(Debug)]
struct Slot {
    scheduler: Scheduler,
    stage: Stage,
    entry: Entry,
}

impl Drop for Slot {
    fn drop(&mut self) {
        self.scheduler.change(|state| state.queues[self.stage as usize].leave(self.entry));
    }
}

impl Scheduler {
    pub(crate) fn new(limits: PortLimits) -> Scheduler {
        let limit = Amount { requests: limits.in_flight_max, bytes: limits.bytes_max };
        let all = Queue::new(limit, limits.queue_max);
        let queues = [all.share(WRITE_SIXTEENTHS), all.share(THROTTLED_SIXTEENTHS), all];
        Scheduler(Arc::new(Mutex::new(State { queues, throttled: ThrottledFolders::default() })))
    }

    /// Scales the limit on speculative bytes to the number of shards.
    pub(crate) fn set_shards(&self, shards: u16) {
        self.change(|state| state.queues.iter_mut().for_each(|queue| queue.set_shards(shards)));
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Applies a change, and admits the requests that fit afterwards.
    fn change<T>(&self, change: impl FnOnce(&mut State) -> T) -> T {
        let mut state = self.state();
        let result = change(&mut state);
        let mut admitted = Vec::new();
        for queue in &mut state.queues {
            while let Some(waiter) = queue.admit_next() {
                admitted.push(waiter);
            }
        }
        // Release the lock first, because waking another shard is a system call.
        drop(state);
        for waiter in admitted {
            // A cancelled waiter releases its slot by dropping it.
            let _ = waiter.send(());
        }
        result
    }

    /// A place, if nothing waits, the request fits and its folder is not heavily throttled.
    pub(crate) fn try_admit(
        &self,
        request: &OriginRequest,
        class: Class,
        cost: Cost,
        now: Monotonic,
    ) -> Option<Place> {
        let share = match cost.is_write {
            true => Some(Box::new(self.try_pass(Stage::Writes, class, cost)?)),
            false if self.is_heavily_throttled(request, now) => return None,
            false => None,
        };
        Some(Place { _slot: self.try_pass(Stage::All, class, cost)?, _share: share })
    }

    /// Waits for a place. It is `Busy` if the lane is full, after the class's time limit, or if the request is a read
    /// of a heavily throttled folder and their share is full.
    pub(crate) async fn admit(
        &self,
        reactor: &Reactor,
        request: &OriginRequest,
        class: Class,
        cost: Cost,
    ) -> Result<Place, OriginError> {
        let share_if_throttled = || {
            if !self.is_heavily_throttled(request, reactor.clock().now()) {
                return Ok(None);
            }
            self.try_pass(Stage::Throttled, Class::Demand, cost).map(Some).ok_or(OriginError::Busy)
        };
        let mut share = match cost.is_write {
            true => Some(self.pass(reactor, Stage::Writes, class, cost).await?),
            false => share_if_throttled()?,
        };
        let slot = self.pass(reactor, Stage::All, class, cost).await?;
        // The throttling may have begun during the wait. Without this check, a queued burst would
        // bypass the share and delay all other reads.
        if share.is_none() {
            share = share_if_throttled()?;
        }
        Ok(Place { _slot: slot, _share: share.map(Box::new) })
    }

    /// Waits for a place outside the shards, without a time limit.
    pub(crate) async fn admit_unsharded(&self, cost: Cost) -> Result<Place, OriginError> {
        let share = match cost.is_write {
            true => Some(Box::new(self.pass_unsharded(Stage::Writes, cost).await?)),
            false => None,
        };
        Ok(Place { _slot: self.pass_unsharded(Stage::All, cost).await?, _share: share })
    }

    fn is_heavily_throttled(&self, request: &OriginRequest, now: Monotonic) -> bool {
        self.throttling(&request.bucket, &request.folder(), now) == Throttling::Heavy
    }

    fn try_pass(&self, stage: Stage, class: Class, cost: Cost) -> Option<Slot> {
        let entry = self.state().queues[stage as usize].try_admit(class, cost)?;
        Some(Slot { scheduler: self.clone(), stage, entry })
    }

    async fn pass_unsharded(&self, stage: Stage, cost: Cost) -> Result<Slot, OriginError> {
        let (slot, admitted) = self.join(stage, Class::Demand, cost)?;
        admitted.await.map_err(|_| OriginError::Closed)?;
        Ok(slot)
    }

    fn join(
        &self,
        stage: Stage,
        class: Class,
        cost: Cost,
    ) -> Result<(Slot, oneshot::Receiver<()>), OriginError> {
        let (waiter, admitted) = oneshot::channel();
        let entry = self.change(|state| state.queues[stage as usize].join(class, cost, waiter));
        let entry = entry.ok_or(OriginError::Busy)?;
        Ok((Slot { scheduler: self.clone(), stage, entry }, admitted))
    }

    async fn pass(
        &self,
        reactor: &Reactor,
        stage: Stage,
        class: Class,
        cost: Cost,
    ) -> Result<Slot, OriginError> {
        let (slot, mut admitted) = self.join(stage, class, cost)?;
        let mut time_left = match class {
            Class::Demand | Class::Speculative => QUEUE_TIME_MAX,
            Class::Background => BACKGROUND_QUEUE_TIME_MAX,
        };
        while reactor.timeout(TICK, &mut admitted).await.is_err() {
            let is_next = self.state().queues[stage as usize].is_next(slot.entry);
            if is_next || class == Class::Speculative {
                time_left = time_left.saturating_sub(TICK);
            }
            if time_left.is_zero() {
                return Err(OriginError::Busy);
            }
        }
        Ok(slot)
    }

    /// Records the outcome of a read.
    pub(crate) fn report(&self, feedback: &Feedback<'_>, now: Monotonic) {
        self.state().throttled.report(feedback, now);
    }

    pub(crate) fn throttling(&self, bucket: &str, folder: &str, now: Monotonic) -> Throttling {
        self.state().throttled.level(bucket, folder, now)
    }

    pub(crate) fn is_mostly_free(&self) -> bool {
        let queue = &self.state().queues[Stage::All as usize];
        let (used, limit) = (queue.in_flight(), queue.limit());
        used.requests < limit.requests / 2 && used.bytes < limit.bytes / 2
    }

    pub(crate) fn has_queued_speculation(&self) -> bool {
        self.state().queues.iter().any(Queue::has_speculation)
    }

    /// The reserved memory and its limit, in bytes.
    pub(crate) fn reserved_bytes(&self) -> (u64, u64) {
        let queue = &self.state().queues[Stage::All as usize];
        (queue.in_flight().bytes, queue.limit().bytes)
    }
}
