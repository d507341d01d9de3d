//! Keeps the writes of a connection that its client has given up from landing over those that it then sends on another.
//! Requests that were received start in order. But a connection without memory leaves requests in its socket, where
//! they hide even its end, and other connections have memory of their own. So a write waits until the same writer's
//! other connections have worked off such a backlog: any backlog if it is its connection's first, and otherwise one that
//! has stalled.

use std::cell::Cell;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};
use std::time::Duration;

use nilas_base::Monotonic;
use nilas_shards::Reactor;

use crate::device::Writer;

/// A connection that has not waited for so long has emptied its socket.
const QUIET_TIME: Duration = Duration::from_millis(250);
/// A connection that has been waiting for so long may have been given up.
const STALL_TIME: Duration = Duration::from_secs(1);
/// A connection that is served for so long and still has a backlog is alive, and merely busy. A closed one would have
/// been reset by the first reply.
const SERVED_TIME_MAX: Duration = Duration::from_secs(3);
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// The connections of a node.
#[derive(Default)]
pub(super) struct Backlogs {
    connections: Mutex<Vec<Weak<Connection>>>,
    /// How many of them are waiting. While none is, a write takes no lock.
    waiting: AtomicUsize,
}

struct Connection {
    export: String,
    writer: Writer,
    waits: Mutex<Waits>,
}

#[derive(Clone, Copy, Default)]
struct Waits {
    /// The start of the current one.
    since: Option<Monotonic>,
    last_end: Option<Monotonic>,
}

impl Waits {
    fn has_backlog(&self, now: Monotonic) -> bool {
        self.since.is_some() || self.last_end.is_some_and(|end| now < end.after(QUIET_TIME))
    }
}

/// One connection's part, until it is dropped.
pub(super) struct Backlog<'a> {
    all: &'a Backlogs,
    own: Arc<Connection>,
    /// The writer's connections from before this one, until its first write.
    earlier: Cell<Vec<Weak<Connection>>>,
    reactor: Reactor,
}

impl Backlogs {
    pub(super) fn add(&self, export: String, writer: Writer, reactor: &Reactor) -> Backlog<'_> {
        let own = Arc::new(Connection { export, writer, waits: Mutex::default() });
        let earlier = Cell::new(self.of_same_writer(&own, |_| true));
        let mut connections = lock(&self.connections);
        connections.retain(|connection| connection.strong_count() > 0);
        connections.push(Arc::downgrade(&own));
        Backlog { all: self, own, earlier, reactor: reactor.clone() }
    }

    fn of_same_writer(
        &self,
        own: &Connection,
        is_wanted: impl Fn(Waits) -> bool,
    ) -> Vec<Weak<Connection>> {
        let is_selected = |other: Arc<Connection>| {
            other.export == own.export
                && other.writer == own.writer
                && is_wanted(*lock(&other.waits))
        };
        let connections = lock(&self.connections);
        connections.iter().filter(|it| it.upgrade().is_some_and(is_selected)).cloned().collect()
    }
}

impl Backlog<'_> {
    /// Runs a wait during which the connection does not read its socket. If it is cancelled, the connection must end.
    pub(super) async fn during<T>(&self, wait: impl Future<Output = T>) -> T {
        lock(&self.own.waits).since = Some(self.reactor.clock().now());
        self.all.waiting.fetch_add(1, Ordering::Relaxed);
        let result = wait.await;
        *lock(&self.own.waits) = Waits { since: None, last_end: Some(self.reactor.clock().now()) };
        self.all.waiting.fetch_sub(1, Ordering::Relaxed);
        result
    }

    /// Waits until a write may be received.
    pub(super) async fn wait_for_others(&self) {
        let mut others = self.earlier.take();
        if self.all.waiting.load(Ordering::Relaxed) > 0 {
            let now = self.reactor.clock().now();
            // A write from this connection's own backlog may be the older one.
            if !lock(&self.own.waits).has_backlog(now) {
                let is_stalled = |it: Waits| it.since.is_some_and(|it| now >= it.after(STALL_TIME));
                others.extend(self.all.of_same_writer(&self.own, is_stalled));
            }
        }
        for other in others {
            let (started, mut served_since) = (self.reactor.clock().now(), None);
            while let Some(waits) = other.upgrade().map(|other| *lock(&other.waits)) {
                let now = self.reactor.clock().now();
                served_since = served_since.or(waits.last_end.filter(|end| *end > started));
                let is_alive = served_since.is_some_and(|it| now >= it.after(SERVED_TIME_MAX));
                if is_alive || !waits.has_backlog(now) {
                    break;
                }
                self.reactor.sleep(POLL_INTERVAL).await;
            }
        }
    }
}

impl Drop for Backlog<'_> {
    fn drop(&mut self) {
        if lock(&self.own.waits).since.is_some() {
            self.all.waiting.fetch_sub(1, Ordering::Relaxed);
        }
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
