//! A shard's part of a graceful shutdown. The node moves all shards from [`Stage`] to stage.
//!
//! The listeners stay open while the connections from before the shutdown finish, however long one of those takes. So
//! clients are turned away only while the last, later requests end.
//!
//! A response to `Range: bytes=N-` is not waited for. Java's readers keep such a response open, unread, for as long as
//! their task runs, and request the rest after a reset. It is reset only once the listeners are closed, so that its
//! reader resumes on the next process or on another node.

use std::cell::Cell;
use std::io;
use std::rc::{Rc, Weak};
use std::time::Duration;

use nilas_base::Monotonic;
use nilas_shards::{Listener, Socket, Transport};
use tokio::sync::watch;

use crate::s3::client::Link;
use crate::shard::Shard;
use crate::telemetry::RequestId;

/// A listener that refuses new connections is closed once none has arrived for this long. That is many round trips
/// within a region, so handshakes in progress can finish.
const BACKLOG_QUIET: Duration = Duration::from_millis(25);
/// The listener is closed after this long in any case, for kernels that cannot refuse new connections.
const BACKLOG_TIME_MAX: Duration = Duration::from_secs(2);
/// An open-ended response gets one to two times this to end by itself, as the last part of a download does.
const OPEN_ENDED_GRACE: Duration = Duration::from_millis(250);
/// How often a stopping node checks whether its connections have ended.
pub const POLL_INTERVAL: Duration = Duration::from_millis(5);

/// How far the shutdown has come.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum Stage {
    /// The shutdown has not begun.
    #[default]
    Serving,
    /// Everything is served, but no connection is kept alive.
    Announced,
    /// Idle connections are closed too, and the node waits for the connections that were open when this stage began.
    Finishing,
    /// No new connections are accepted. Those that are left of the previous stage's are reset, and so are open-ended
    /// responses.
    Closing,
}

/// What the node tells its shards about its shutdown.
#[derive(Clone, Copy, Debug, Default)]
pub struct Shutdown {
    pub stage: Stage,
    /// `server.drain_idle_timeout`.
    pub idle_timeout: Duration,
    /// Whether the TCP listeners outlive the process, so that their queues are left to the next one.
    pub are_listeners_kept: bool,
}

/// One shard's state.
#[derive(Default)]
pub(crate) struct Drain {
    closes_from: Cell<Option<u64>>,
    are_listeners_kept: Cell<bool>,
    /// Each open listener holds a receiver.
    is_closing: watch::Sender<bool>,
}

impl Drain {
    /// Whether a request is its connection's last. The result never changes during a request, so a response that
    /// promised keep-alive is not followed by a close.
    pub(crate) fn closes_after(&self, request: RequestId) -> bool {
        self.closes_from.get().is_some_and(|first| request.0 >= first)
    }
}

/// Follows the node's stages. Dropping `finishing` tells the node that this shard's earlier connections have ended,
/// and dropping `shutdown` that its listeners are closed.
pub async fn follow(
    shard: Rc<Shard>,
    mut shutdown: watch::Receiver<Shutdown>,
    finishing: watch::Receiver<()>,
) {
    let drain = &shard.s3.drain;
    let Some(_) = reach(&mut shutdown, Stage::Announced).await else { return };
    drain.closes_from.set(Some(shard.next_request_id()));

    let Some(settings) = reach(&mut shutdown, Stage::Finishing).await else { return };
    // Any request now ends its connection, so one that is idle twice was idle in between.
    shard.spawn(sweep(Rc::clone(&shard), settings.idle_timeout, Link::is_idle, Link::close));
    let mut earlier = shard.s3.links.borrow().select(|_| true);
    loop {
        earlier.retain(|link| link.upgrade().is_some_and(|link| !link.is_open_ended()));
        if earlier.is_empty() || shutdown.borrow().stage == Stage::Closing {
            break;
        }
        shard.reactor.sleep(POLL_INTERVAL).await;
    }
    drop(finishing);

    let Some(settings) = reach(&mut shutdown, Stage::Closing).await else { return };
    drain.are_listeners_kept.set(settings.are_listeners_kept);
    drain.is_closing.send_replace(true);
    drain.is_closing.closed().await;
    // These have used up `server.drain_timeout`. An idle one may still be delivering a complete response.
    for link in earlier.iter().filter_map(Weak::upgrade) {
        if link.is_idle() { link.close() } else { link.disconnect() }
    }
    shard.spawn(sweep(Rc::clone(&shard), OPEN_ENDED_GRACE, Link::is_open_ended, Link::disconnect));
}

/// Waits for `stage` or a later one. `None` if the node has gone.
async fn reach(shutdown: &mut watch::Receiver<Shutdown>, stage: Stage) -> Option<Shutdown> {
    shutdown.wait_for(|it| it.stage >= stage).await.ok().map(|it| *it)
}

/// Keeps ending the connections for which `applies` holds both before and after an `interval`.
async fn sweep(shard: Rc<Shard>, interval: Duration, applies: fn(&Link) -> bool, end: fn(&Link)) {
    loop {
        let links = shard.s3.links.borrow().select(applies);
        shard.reactor.sleep(interval).await;
        links
            .iter()
            .filter_map(Weak::upgrade)
            .filter(|link| applies(link))
            .for_each(|link| end(&link));
    }
}

/// A listener that ends without resetting the connections in its backlog.
pub(crate) struct DrainingListener {
    listener: Listener,
    is_closing: watch::Receiver<bool>,
    deadline: Option<Monotonic>,
}

impl DrainingListener {
    /// Registers a listener with its shard.
    pub(crate) fn new(shard: &Shard, listener: Listener) -> DrainingListener {
        DrainingListener {
            listener,
            is_closing: shard.s3.drain.is_closing.subscribe(),
            deadline: None,
        }
    }

    /// The next connection; `None` after the last.
    pub(crate) async fn accept(&mut self, shard: &Shard) -> Option<io::Result<Socket>> {
        if self.deadline.is_none() {
            tokio::select! {
                biased;
                _ = self.is_closing.wait_for(|is_closing| *is_closing) => {}
                accepted = self.listener.accept() => return Some(accepted),
            }
            if shard.s3.drain.are_listeners_kept.get()
                && self.listener.transport() == Transport::Tcp
            {
                return self.listener.accept_remaining().await;
            }
            if let Err(error) = self.listener.refuse_new_connections() {
                tracing::warn!(%error, "connections made while the listener closes may be reset");
            }
        }
        let now = shard.reactor.clock().now();
        if now > *self.deadline.get_or_insert(now.after(BACKLOG_TIME_MAX)) {
            return None;
        }
        // Twice: a shard that was descheduled may not have asked the kernel the first time.
        for _ in 0..2 {
            if let Ok(accepted) = shard.reactor.timeout(BACKLOG_QUIET, self.listener.accept()).await
            {
                return Some(accepted);
            }
        }
        None
    }
}
