//! The port through which the control runtime requests purges: a bounded queue to the first shard, with a reply channel
//! for each request. Purges run one at a time, so that every shard sees them in the same order.

use std::rc::Rc;

use tokio::sync::{mpsc, oneshot};

use crate::object::purge_log::Purge;
use crate::shard::Shard;

/// The capacity of the queue. Further purges are rejected.
pub(crate) const PURGES_WAITING_MAX: usize = 64;

/// A purge, and the channel for its outcome.
pub type Order = (Purge, oneshot::Sender<PurgeOutcome>);

#[derive(Debug)]
pub struct PurgeOutcome {
    pub result: Result<(), PurgeError>,
    /// The names of the members that did not confirm the purge.
    pub unconfirmed: Vec<String>,
}

/// Submits purges; clones reach the same node.
#[derive(Clone, Debug)]
pub struct PurgePort {
    orders: mpsc::Sender<Order>,
}

/// The shards' side of a [`PurgePort`].
#[derive(Debug)]
pub struct PurgeQueue {
    orders: mpsc::Receiver<Order>,
}

/// Why a purge may not have taken full effect.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum PurgeError {
    /// The queue is full.
    #[error(
        "{PURGES_WAITING_MAX} purges are already queued; try again, and purge by prefix or bucket \
         instead of key by key"
    )]
    Busy,
    /// The shards have stopped.
    #[error("the node is stopping; if it has a cache device, repeat the purge after it restarts")]
    Stopping,
    /// The shards have purged their memory, but at least one could not make the purge durable.
    #[error(
        "purged from memory, but the purge cannot be written to the cache device, so the purged \
         objects may be served again after a restart. Restart the node without that device or \
         with an empty one"
    )]
    Passing,
    /// This node has purged, and some other members may not have.
    #[error(
        "not every member confirmed the purge, so the purged objects may be served again; repeat \
         it once they respond or are declared dead"
    )]
    Unconfirmed,
}

impl PurgePort {
    /// A port and the queue behind it.
    pub fn pair() -> (PurgePort, PurgeQueue) {
        let (sender, orders) = mpsc::channel(PURGES_WAITING_MAX);
        (PurgePort { orders: sender }, PurgeQueue { orders })
    }

    /// Purges, and waits until every shard has finished. Works on any executor.
    pub async fn purge(&self, what: Purge) -> PurgeOutcome {
        let failed = |error| PurgeOutcome { result: Err(error), unconfirmed: Vec::new() };
        let (acknowledge, acknowledged) = oneshot::channel();
        match self.orders.try_send((what, acknowledge)) {
            Ok(()) => acknowledged.await.unwrap_or_else(|_| failed(PurgeError::Stopping)),
            Err(mpsc::error::TrySendError::Full(_)) => failed(PurgeError::Busy),
            Err(mpsc::error::TrySendError::Closed(_)) => failed(PurgeError::Stopping),
        }
    }
}

impl PurgeQueue {
    /// The next purge and its reply channel; `None` once all ports are dropped.
    pub async fn next(&mut self) -> Option<Order> {
        self.orders.recv().await
    }
}

/// Runs the queued purges until all ports are dropped.
pub async fn serve(shard: Rc<Shard>, mut queue: PurgeQueue) {
    while let Some((what, acknowledge)) = queue.next().await {
        let (purged, unconfirmed) = crate::home::purge::purge_everywhere(&shard, &what).await;
        let result = match purged {
            Err(_) => Err(PurgeError::Passing),
            Ok(()) if unconfirmed.is_empty() => Ok(()),
            Ok(()) => Err(PurgeError::Unconfirmed),
        };
        // The purge has taken effect even if the caller has stopped waiting.
        let _ = acknowledge.send(PurgeOutcome { result, unconfirmed });
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::object::purge_log::PurgeScope;

    #[tokio::test]
    async fn a_full_queue_reports_busy_and_a_closed_one_stopping() {
        let (port, queue) = PurgePort::pair();
        let what = || Purge { bucket: "lake".to_owned(), scope: PurgeScope::Bucket };
        let waiting: Vec<_> = (0..PURGES_WAITING_MAX)
            .map(|_| {
                let port = port.clone();
                tokio::spawn(async move { port.purge(what()).await.result })
            })
            .collect();
        while port.orders.capacity() > 0 {
            tokio::task::yield_now().await;
        }
        assert_eq!(port.purge(what()).await.result, Err(PurgeError::Busy));
        drop(queue);
        for purge in waiting {
            assert_eq!(purge.await.expect("no panic"), Err(PurgeError::Stopping));
        }
        assert_eq!(port.purge(what()).await.result, Err(PurgeError::Stopping));
    }
}
