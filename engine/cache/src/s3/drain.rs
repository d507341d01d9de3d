//! A shard's part of a graceful shutdown. First responses say `Connection: close` while the listeners
//! stay open; then the listeners are emptied and closed, and so are connections that stay idle.
//! The node moves all shards from stage to stage; see `Node::stop`.

use std::cell::Cell;
use std::io;
use std::rc::Rc;
use std::time::Duration;

use nilas_base::Monotonic;
use nilas_shards::{Listener, Socket};
use tokio::sync::watch;

use crate::shard::Shard;
use crate::telemetry::RequestId;

/// A listener that refuses new connections is closed once none has arrived for this long. That is many round trips
/// within a region, so handshakes in progress can finish.
const BACKLOG_QUIET: Duration = Duration::from_millis(25);
/// The listener is closed after this long in any case, for kernels that cannot refuse new connections.
const BACKLOG_TIME_MAX: Duration = Duration::from_secs(2);

/// How far the shutdown has come.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Stage {
    /// The shutdown has not begun.
    #[default]
    Serving,
    /// Everything is served, but no connection is kept alive.
    Announced,
    /// No new connections are accepted, and those that are idle for this long are closed.
    Closing(Duration),
}

/// One shard's state.
#[derive(Default)]
pub(crate) struct Drain {
    closes_from: Cell<Option<u64>>,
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

/// Follows the node's stages. Dropping `stages` tells the node that this shard's listeners are closed.
pub async fn follow(shard: Rc<Shard>, mut stages: watch::Receiver<Stage>) {
    let idle_timeout = loop {
        if stages.changed().await.is_err() {
            return;
        }
        shard.s3.drain.closes_from.update(|first| first.or_else(|| Some(shard.next_request_id())));
        if let Stage::Closing(idle_timeout) = *stages.borrow() {
            break idle_timeout;
        }
    };
    shard.s3.drain.is_closing.send_replace(true);
    shard.s3.drain.is_closing.closed().await;
    drop(stages);
    loop {
        // Any request now ends its connection, so one that is idle twice was idle in between.
        let idle = shard.s3.links.borrow().idle();
        shard.reactor.sleep(idle_timeout).await;
        idle.iter().filter_map(|link| link.upgrade()).for_each(|link| link.close_if_idle());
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
