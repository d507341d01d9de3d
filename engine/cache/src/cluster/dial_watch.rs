//! Closes the connections to a peer that accepts no new ones.
//!
//! A stateful firewall lets open connections live on after their rule is removed. Gossip and greetings would then show
//! a healthy link, while each shard that needs a new connection fails. Without the old connections, the link is broken
//! for everything alike, so it is routed around or the peer is declared dead.

use std::convert::Infallible;
use std::rc::Rc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use nilas_net::peer::Purpose;
use tokio::sync::Notify;

use super::handshake::dial;
use super::refusal::LinkError;
use super::view::Peer;
use crate::shard::Shard;

/// The further attempts that must fail, and the pause before each.
const PROBES: u32 = 3;
const PROBE_PAUSE: Duration = Duration::from_millis(500);

/// The outcome of all shards' attempts to connect to one peer.
#[derive(Debug, Default)]
pub(crate) struct DialWatch {
    is_failing: AtomicBool,
    failed: Notify,
    given_up: Notify,
}

impl DialWatch {
    pub(crate) fn note_success(&self) {
        self.is_failing.store(false, Ordering::Relaxed);
    }

    pub(crate) fn note_failure(&self) {
        self.is_failing.store(true, Ordering::Relaxed);
        self.failed.notify_one();
    }

    /// Completes when the open connections are to be closed.
    pub(crate) async fn given_up(&self) {
        self.given_up.notified().await;
    }
}

/// Checks after each failed attempt whether the failure lasts.
pub(crate) async fn watch(shard: &Rc<Shard>, peer: &Peer) -> Infallible {
    loop {
        peer.dials.failed.notified().await;
        if keeps_failing(shard, peer).await {
            peer.dials.given_up.notify_waiters();
        }
    }
}

async fn keeps_failing(shard: &Rc<Shard>, peer: &Peer) -> bool {
    for _ in 0..PROBES {
        shard.reactor.sleep(PROBE_PAUSE).await;
        let probe = dial(shard, peer.address, Some(&peer.name), Purpose::Data, Rc::default()).await;
        if !matches!(probe, Err(LinkError::Lost)) || !peer.dials.is_failing.load(Ordering::Relaxed)
        {
            return false;
        }
    }
    true
}
