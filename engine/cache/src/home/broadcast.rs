//! Announces this node's writes and purges to the other members. Without a cluster, nothing here has an effect.

use std::time::Duration;

use nilas_net::peer::{Event, PurgeTarget, Scope};

use super::invalidate::{Touched, Write};
use crate::call::{Stage, WriteId};
use crate::cluster::Cluster;
use crate::metrics::PeerCount;
use crate::mutation::Mutation;
use crate::object::purge_log::{Purge, PurgeScope};
use crate::shard::Shard;

/// Bytes of keys in one event, so that it fits into a frame. A bulk delete may need several.
const EVENT_KEY_BYTES_MAX: usize = 64 << 10;
/// A key's size in an event, in addition to its text.
const KEY_OVERHEAD_BYTES: usize = 8;
/// How long a purge waits for the members at least. They must make it durable.
const PURGE_TIME_MIN: Duration = Duration::from_secs(5);
const PURGE_POLL_INTERVAL: Duration = Duration::from_millis(2);

/// Announces a write, and waits until the members hold its keys or have missed the peer timeout.
pub(crate) async fn begin(shard: &Shard, write: &Write<'_>) {
    let Some(local) = shard.cluster.as_deref() else { return };
    let cluster = &local.shared;
    let announce = |scope: Scope| (publish(cluster, Event::BeginWrite(scope.clone())), scope);
    let events: Vec<(u64, Scope)> = scopes(&write.touched).into_iter().map(announce).collect();
    let Some(last) = events.last().map(|(number, _)| *number) else { return };
    local.writes.borrow_mut().insert(write.id, events);
    if Mutation::RelayBeforeAck.is_planted() {
        return;
    }
    let acknowledged = cluster.log().wait_for(last, cluster.clock.now());
    // A write never fails because of a peer.
    let _ = shard.reactor.timeout(cluster.settings.peer_timeout, acknowledged).await;
    let missing = cluster.log().missing_acknowledgements(last);
    shard.counters.peer_count(PeerCount::Unacknowledged, missing);
}

/// Announces the end of a write, if `stage` is one. The members hold its keys until they hear of it.
pub(crate) fn end(shard: &Shard, write: WriteId, stage: Stage) {
    let (Some(local), Stage::Settled | Stage::Unknown) = (shard.cluster.as_deref(), stage) else {
        return;
    };
    let (cluster, is_ambiguous) = (&local.shared, stage == Stage::Unknown);
    let events = local.writes.borrow_mut().remove(&write);
    for (begin, scope) in events.into_iter().flatten() {
        if is_ambiguous {
            let until = cluster.clock.now().after(shard.settings.ambiguous_write_hold);
            cluster.received().note_hold(&scope, until);
        }
        publish(cluster, Event::EndWrite { begin, scope, is_ambiguous });
    }
}

/// Sends a purge to all members. Returns the names of those that did not confirm it.
pub(crate) async fn purge(shard: &Shard, what: &Purge) -> Vec<String> {
    let (cluster, clock) = (&shard.member().shared, shard.reactor.clock());
    let key_bytes = match &what.scope {
        PurgeScope::Key(text) | PurgeScope::Prefix(text) => text.len(),
        PurgeScope::Bucket => 0,
    };
    if what.bucket.len() + key_bytes > EVENT_KEY_BYTES_MAX {
        // No cached object has so long a name.
        return Vec::new();
    }
    let view = cluster.view();
    let begin = publish(cluster, Event::BeginPurge(what.bucket.clone(), (&what.scope).into()));
    let deadline = clock.now().after(PURGE_TIME_MIN.max(cluster.settings.peer_timeout));
    let (mut waiting, mut failed): (Vec<_>, Vec<String>) = (view.peers().collect(), Vec::new());
    while !waiting.is_empty() && clock.now() < deadline {
        shard.reactor.sleep(PURGE_POLL_INTERVAL).await;
        waiting.retain(|peer| {
            let cursor = cluster.log().cursor(peer.incarnation).filter(|_| !peer.is_finished());
            if cursor.is_none_or(|cursor| cursor.failed_purge == begin) {
                failed.push(peer.name.clone());
                return false;
            }
            cursor.is_some_and(|cursor| cursor.acknowledged < begin)
        });
    }
    publish(cluster, Event::EndPurge(begin));
    failed.extend(waiting.into_iter().map(|peer| peer.name.clone()));
    failed.sort_unstable();
    failed
}

fn publish(cluster: &Cluster, event: Event) -> u64 {
    let number = cluster.log().append(event, cluster.clock.now());
    cluster.view().peers().for_each(|peer| peer.wake.notify_one());
    number
}

/// The scopes of the events that announce a write.
fn scopes(touched: &Touched<'_>) -> Vec<Scope> {
    let (bucket, keys): (&str, Vec<&str>) = match touched {
        Touched::Nothing => return Vec::new(),
        Touched::Bucket(bucket) => return vec![Scope { bucket: (*bucket).to_owned(), keys: None }],
        Touched::Key(name) => (name.bucket, vec![name.key]),
        Touched::Keys(bucket, keys) => (bucket, keys.iter().map(String::as_str).collect()),
    };
    let (mut groups, mut room): (Vec<Vec<String>>, usize) = (Vec::new(), 0);
    // A longer key cannot be cached: no request head has room for it.
    for key in keys.into_iter().filter(|key| key.len() < EVENT_KEY_BYTES_MAX) {
        let bytes = key.len() + KEY_OVERHEAD_BYTES;
        match groups.last_mut() {
            Some(group) if bytes <= room => group.push(key.to_owned()),
            _ => {
                groups.push(vec![key.to_owned()]);
                room = EVENT_KEY_BYTES_MAX;
            }
        }
        room = room.saturating_sub(bytes);
    }
    groups.into_iter().map(|keys| Scope { bucket: bucket.to_owned(), keys: Some(keys) }).collect()
}

impl From<&PurgeScope> for PurgeTarget {
    fn from(scope: &PurgeScope) -> PurgeTarget {
        match scope {
            PurgeScope::Key(key) => PurgeTarget::Key(key.clone()),
            PurgeScope::Prefix(prefix) => PurgeTarget::Prefix(prefix.clone()),
            PurgeScope::Bucket => PurgeTarget::Bucket,
        }
    }
}

impl From<PurgeTarget> for PurgeScope {
    fn from(target: PurgeTarget) -> PurgeScope {
        match target {
            PurgeTarget::Key(key) => PurgeScope::Key(key),
            PurgeTarget::Prefix(prefix) => PurgeScope::Prefix(prefix),
            PurgeTarget::Bucket => PurgeScope::Bucket,
        }
    }
}
