//! Purges, by which an operator removes a key, a prefix or a bucket from the cache, including its bytes. Each shard
//! records one number, whatever the size of the scope; `object/purge_log` explains why that is enough. `port/purge` is
//! the interface for callers outside the shards.

use std::rc::Rc;

use nilas_shards::Delivered;

use crate::call::{Call, ClusterCall, PurgeCall};
use crate::home::persist::NotDurable;
use crate::home::{broadcast, invalidate};
use crate::object::identity::{HomeHash, NameRef};
use crate::object::purge_log::{Era, Purge, PurgeScope, Purged};
use crate::shard::Shard;

/// Purges on every shard. Later requests see nothing that was cached before.
///
/// # Errors
/// If a shard cannot make the purge durable. It then applies only until the node stops.
pub async fn purge(shard: &Rc<Shard>, what: &Purge) -> Result<(), NotDurable> {
    shard.counters.purged(what.scope.kind());
    let mut is_passing = false;
    let call = || Call::Purge(PurgeCall { what: what.clone(), is_passing: false });
    let note = |told: &Call| is_passing |= matches!(told, Call::Purge(it) if it.is_passing);
    shard.call_all_then(call, note).await;
    if is_passing { Err(NotDurable) } else { Ok(()) }
}

/// Purges on this node and on all other members. Returns the names of the members that did not confirm it, too.
pub(crate) async fn purge_everywhere(
    shard: &Rc<Shard>,
    what: &Purge,
) -> (Result<(), NotDurable>, Vec<String>) {
    if shard.cluster.is_none() {
        return (purge(shard, what).await, Vec::new());
    }
    let purged = fence_and_purge(shard, what).await;
    let unconfirmed = broadcast::purge(shard, what).await;
    lift_fence(shard, what).await;
    (purged, unconfirmed)
}

/// Purges on a member. Until [`lift_fence`] it takes nothing in that scope from peers, which may not have purged yet.
pub(crate) async fn fence_and_purge(shard: &Rc<Shard>, what: &Purge) -> Result<(), NotDurable> {
    shard.call_all(|| Call::Cluster(ClusterCall::Fence(what.clone()))).await;
    if let Some(uploads) = shard.uploads() {
        uploads.node.discard_all();
    }
    let _turn = shard.member().shared.purge_turn.lock().await;
    purge(shard, what).await
}

pub(crate) async fn lift_fence(shard: &Shard, what: &Purge) {
    shard.call_all(|| Call::Cluster(ClusterCall::LiftFence(what.clone()))).await;
}

/// Handles [`Call::Purge`]. With a journal, replies once the purge is durable.
pub(crate) fn serve_here(shard: &Rc<Shard>, mut delivered: Delivered<Call>) {
    let Call::Purge(call) = &*delivered else { return };
    if shard.home.persist.is_none() {
        purge_here(shard, &call.what);
        return delivered.reply();
    }
    let purging = Rc::clone(shard);
    shard.spawn(async move {
        if let (Call::Purge(call), Some(persist)) = (&mut *delivered, &purging.home.persist) {
            // The purge's era must follow the recovered ones.
            persist.known().await;
            let PurgeCall { what, is_passing } = call;
            let (era, at_home) = purge_here(&purging, what);
            let purged = Purged::of(&what.bucket, &what.scope, at_home);
            *is_passing = match purged {
                Some(purged) => persist.purge(era, purged).await.is_err(),
                None => false,
            };
        }
        delivered.reply();
    });
}

/// Purges on this shard. Returns the era, and the hash of a single purged key if this shard is its home.
fn purge_here(shard: &Shard, what: &Purge) -> (Era, Option<HomeHash>) {
    let Purge { bucket, scope } = what;
    let at_home = match scope {
        PurgeScope::Key(key) => {
            let hash = shard.geometry.home_hash(NameRef { bucket, key });
            (shard.geometry.home(hash) == shard.id).then_some(hash)
        }
        PurgeScope::Prefix(_) | PurgeScope::Bucket => None,
    };
    let era = shard.home.purges.borrow_mut().note(bucket, scope, at_home);
    shard.home.judge.borrow_mut().forget_roots(bucket, scope);
    match (scope, at_home) {
        (PurgeScope::Key(key), Some(_)) => invalidate::key_here(shard, bucket, key),
        (PurgeScope::Key(_), None) => {}
        // Later readers must not join an origin request that was sent before the purge.
        (PurgeScope::Prefix(_) | PurgeScope::Bucket, _) => shard
            .home
            .flights
            .borrow_mut()
            .retain(|name, _| !(*name.bucket == **bucket && scope.contains(&name.key))),
    }
    (era, at_home)
}
