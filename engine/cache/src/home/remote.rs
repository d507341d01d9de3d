//! What the writes of other nodes do to this node's mappings. Nothing here writes to the journal, because a member
//! trusts no mapping from before its start.

use std::sync::Arc;
use std::time::Duration;

use nilas_base::ShardId;
use nilas_net::peer::Scope;

use super::invalidate;
use crate::call::{Call, ClusterCall, WriteChange};
use crate::mutation::Mutation;
use crate::object::identity::NameRef;
use crate::shard::Shard;

/// Invalidates a scope at its home shards, and holds it for `hold` if that is given.
pub(crate) async fn invalidate(
    shard: &Shard,
    scope: Arc<Scope>,
    change: WriteChange,
    hold: Option<Duration>,
) {
    if let Some(hold) = hold {
        let cluster = &shard.member().shared;
        cluster.received().note_hold(&scope, cluster.clock.now().after(hold));
    }
    let geometry = &shard.geometry;
    let home =
        |key: &String| geometry.home(geometry.home_hash(NameRef { bucket: &scope.bucket, key }));
    let mut homes: Vec<u16> = match &scope.keys {
        Some(keys) => keys.iter().map(|key| home(key).0).collect(),
        None => (0..geometry.shards).collect(),
    };
    homes.sort_unstable();
    homes.dedup();
    for home in homes {
        let call = ClusterCall::Invalidate { scope: Arc::clone(&scope), change, hold };
        shard.call(ShardId(home), Box::new(Call::Cluster(call))).await;
    }
}

/// Handles [`Call::Cluster`].
pub(crate) fn serve(shard: &Shard, call: &ClusterCall) {
    match call {
        ClusterCall::Invalidate { scope, change, hold } => {
            invalidate_here(shard, scope, *change, *hold);
        }
        ClusterCall::Unconfirm => shard.unconfirm_all(),
        ClusterCall::Fence(purge) => shard.member().fences.borrow_mut().push(purge.clone()),
        ClusterCall::LiftFence(purge) => {
            let mut fences = shard.member().fences.borrow_mut();
            if let Some(index) = fences.iter().position(|fence| fence == purge) {
                fences.swap_remove(index);
            }
        }
    }
}

fn invalidate_here(shard: &Shard, scope: &Scope, change: WriteChange, hold: Option<Duration>) {
    let change = if Mutation::OpenWriteNotHeld.is_planted() { WriteChange::None } else { change };
    let (bucket, now) = (scope.bucket.as_str(), shard.reactor.clock().now());
    let Some(keys) = &scope.keys else {
        invalidate::all_of_bucket_here(shard, bucket);
        let mut holds = shard.home.holds.borrow_mut();
        match change {
            WriteChange::Begins => holds.open_bucket(bucket),
            WriteChange::Ends => holds.close_bucket(bucket),
            WriteChange::None => {}
        }
        hold.inspect(|hold| holds.hold_bucket(bucket, now, now.after(*hold)));
        return;
    };
    for key in keys {
        let hash = shard.geometry.home_hash(NameRef { bucket, key });
        if shard.geometry.home(hash) != shard.id {
            continue;
        }
        invalidate::key_here(shard, bucket, key);
        let mut holds = shard.home.holds.borrow_mut_for_dropped_key();
        match change {
            WriteChange::Begins => holds.open_key(hash),
            WriteChange::Ends => holds.close_key(hash),
            WriteChange::None => {}
        }
        drop(holds);
        if let Some(hold) = hold {
            // This may widen to the bucket.
            shard.home.holds.borrow_mut().hold_key(hash, bucket, now, now.after(hold));
        }
    }
}
