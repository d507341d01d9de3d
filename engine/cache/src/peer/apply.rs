//! Applies the events of other nodes to this node's cache. Callers hold the sender's `turn` lock.

use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use nilas_net::peer::{Event, Scope};

use crate::call::{Call, ClusterCall, WriteChange};
use crate::cluster::received::Open;
use crate::home::persist::NotDurable;
use crate::home::{purge, remote};
use crate::metrics::PeerCount;
use crate::mutation::Mutation;
use crate::object::purge_log::Purge;
use crate::shard::Shard;

/// Applies an event. A start that is already in force has no effect.
///
/// # Errors
/// If it is a purge that cannot be made durable. It holds until this node stops.
pub(super) async fn event(
    shard: &Rc<Shard>,
    incarnation: u64,
    number: u64,
    event: Event,
) -> Result<(), NotDurable> {
    let open = match event {
        Event::BeginWrite(scope) => Open::Write(Arc::new(scope)),
        Event::BeginPurge(bucket, target) => Open::Purge(Purge { bucket, scope: target.into() }),
        Event::EndWrite { begin, scope, is_ambiguous } => {
            if !end(shard, incarnation, begin, is_ambiguous).await {
                invalidate(shard, Arc::new(scope), WriteChange::None, is_ambiguous).await;
            }
            return Ok(());
        }
        Event::EndPurge(begin) => {
            end(shard, incarnation, begin, false).await;
            return Ok(());
        }
    };
    let begun = shard.member().shared.received().begin(incarnation, number, open);
    match begun {
        Some(Open::Write(scope)) => invalidate(shard, scope, WriteChange::Begins, false).await,
        Some(Open::Purge(what)) => purge::fence_and_purge(shard, &what).await?,
        None => {}
    }
    Ok(())
}

/// Ends the write or purge that started with event `begin`; false if it is not open.
pub(super) async fn end(shard: &Shard, incarnation: u64, begin: u64, is_ambiguous: bool) -> bool {
    let open = shard.member().shared.received().end(incarnation, begin);
    match open {
        Some(Open::Write(scope)) => invalidate(shard, scope, WriteChange::Ends, is_ambiguous).await,
        Some(Open::Purge(what)) => purge::lift_fence(shard, &what).await,
        None => return false,
    }
    true
}

async fn invalidate(shard: &Shard, scope: Arc<Scope>, change: WriteChange, is_ambiguous: bool) {
    let hold = is_ambiguous.then_some(shard.settings.ambiguous_write_hold);
    remote::invalidate(shard, scope, change, hold).await;
}

/// Applies a hold that another node has passed on.
pub(super) async fn hold(shard: &Shard, scope: Scope, remaining_ms: u32) {
    let remaining = Duration::from_millis(remaining_ms.into());
    remote::invalidate(shard, Arc::new(scope), WriteChange::None, Some(remaining)).await;
}

/// Handles events that cannot be replayed. Any key may have been written, so all mappings must be revalidated.
pub(super) async fn gap(shard: &Shard, is_reported: bool) {
    if Mutation::GapIgnored.is_planted() {
        return;
    }
    if is_reported {
        shard.counters.peer_count(PeerCount::Gaps, 1);
        tracing::warn!(
            "this node missed invalidations that cannot be replayed; it keeps its cached data, and \
             revalidates each object at its next read"
        );
    }
    shard.call_all(|| Call::Cluster(ClusterCall::Unconfirm)).await;
}

/// Cleans up after an incarnation that is no longer a member. Its open writes may still take effect, so they
/// become holds. The other members are told how far it got, in case they missed its last events.
pub(super) async fn retire(shard: &Shard, incarnation: u64) {
    let cluster = &shard.member().shared;
    let turn = {
        let mut received = cluster.received();
        let sender = received.sender(incarnation);
        sender.stop.take().inspect(|stop| stop.notify_one());
        Arc::clone(&sender.turn)
    };
    // If its connection is still closing, the next tick tries again.
    let Ok(_turn) = turn.try_lock() else { return };
    let open = {
        let mut received = cluster.received();
        let sender = received.sender(incarnation);
        // A new connection may have started to wait for the lock in the meantime.
        sender.is_active = sender.stop.is_some();
        sender.open_numbers()
    };
    for number in open {
        end(shard, incarnation, number, true).await;
    }
    for peer in cluster.view().peers() {
        peer.needs_summary.store(true, Ordering::Release);
        peer.wake.notify_one();
    }
}
