//! One shard's idle connections to one origin. Each has a receive in flight, so a task can close it as soon as the
//! origin does, or sends something that no request asked for.

use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::future::poll_fn;
use std::pin::Pin;
use std::rc::Rc;
use std::task::{Poll, Waker};
use std::time::Duration;

use nilas_base::Monotonic;
use nilas_shards::Reactor;
use tokio::sync::{Semaphore, SemaphorePermit};

use super::Connection;
use crate::Endpoint;
use crate::s3_relay::pool::{IDLE_CONNECTIONS_MAX, IDLE_TIME_MAX};

/// The minimum of a shard's share of the idle connections: two read-ahead windows. With TLS they
/// take about 1 MiB.
const IDLE_CONNECTIONS_PER_SHARD_MIN: usize = 32;
/// Dropped bodies that are being read to their end. They no longer count as requests in flight.
const DRAINS_MAX: usize = 8;

/// Clones are the same pool.
#[derive(Clone)]
pub(crate) struct ShardPool(Rc<Inner>);

struct Inner {
    reactor: Reactor,
    /// The connections and their expiry times, with the most recently used last.
    idle: RefCell<VecDeque<(Connection, Monotonic)>>,
    idle_max: usize,
    /// Wakes the [`Sweeper`], while there is one.
    sweeper: RefCell<Option<Waker>>,
    drains: Semaphore,
    /// The first-byte and body-idle timeouts, which override the relay's.
    timeouts: Cell<Option<(Duration, Duration)>>,
}

impl ShardPool {
    pub(crate) fn new(reactor: &Reactor, shard_count: u16) -> ShardPool {
        let share = IDLE_CONNECTIONS_MAX / usize::from(shard_count);
        ShardPool(Rc::new(Inner {
            reactor: reactor.clone(),
            idle: RefCell::default(),
            idle_max: share.max(IDLE_CONNECTIONS_PER_SHARD_MIN),
            sweeper: RefCell::default(),
            drains: Semaphore::new(DRAINS_MAX),
            timeouts: Cell::default(),
        }))
    }

    pub(crate) fn set_timeouts(&self, first_byte: Duration, body_idle: Duration) {
        self.0.timeouts.set(Some((first_byte, body_idle)));
    }

    pub(super) fn timeouts(&self) -> Option<(Duration, Duration)> {
        self.0.timeouts.get()
    }

    pub(super) fn reactor(&self) -> &Reactor {
        &self.0.reactor
    }

    /// The idle connection to `endpoint` that was used last.
    pub(super) fn take(&self, endpoint: &Endpoint) -> Option<Connection> {
        let mut idle = self.0.idle.borrow_mut();
        loop {
            let at = idle.iter().rposition(|(connection, _)| connection.endpoint == *endpoint)?;
            let (mut connection, _) = idle.remove(at)?;
            if connection.stream.is_quiet(Waker::noop()) {
                return Some(connection);
            }
        }
    }

    /// Takes back a connection whose response has been read to its end.
    pub(super) fn give_back(&self, mut connection: Connection) {
        let mut sweeper = self.0.sweeper.borrow_mut();
        let waker = sweeper.get_or_insert_with(|| {
            self.reactor().spawn(Sweeper(self.clone()).run());
            Waker::noop().clone()
        });
        if !connection.stream.is_quiet(waker) {
            return;
        }
        let mut idle = self.0.idle.borrow_mut();
        if idle.len() == self.0.idle_max {
            idle.pop_front();
        }
        idle.push_back((connection, self.reactor().clock().now().after(IDLE_TIME_MAX)));
    }

    /// Permission to drain a body, unless too many are being drained.
    pub(super) fn begin_drain(&self) -> Option<SemaphorePermit<'_>> {
        self.0.drains.try_acquire().ok()
    }
}

/// The task that closes idle connections. It runs while there are any, and drops them when the
/// shard stops.
struct Sweeper(ShardPool);

impl Sweeper {
    async fn run(self) {
        let pool = &*self.0.0;
        let mut timer = None;
        poll_fn(|context| {
            pool.sweeper.replace(Some(context.waker().clone()));
            let mut idle = pool.idle.borrow_mut();
            loop {
                let now = pool.reactor.clock().now();
                idle.retain_mut(|(connection, closes_at)| {
                    now < *closes_at && connection.stream.is_quiet(context.waker())
                });
                let Some((_, closes_at)) = idle.front() else { return Poll::Ready(()) };
                let sleep = timer.insert(pool.reactor.sleep_until(*closes_at));
                std::task::ready!(Pin::new(sleep).poll(context));
            }
        })
        .await;
    }
}

impl Drop for Sweeper {
    fn drop(&mut self) {
        self.0.0.sweeper.take();
        self.0.0.idle.take();
    }
}
