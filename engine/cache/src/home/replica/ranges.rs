//! Replicas of the mappings of large objects, with which a shard asks the owners of any range directly. That saves the call
//! to the home, which would otherwise take part in every read of a hot file.
//!
//! The home still sees all that its read-ahead (`open/ahead`) depends on. It starts to follow a reader only at a read that
//! begins in one of its own blocks, where the previous read ended; so reads that begin or end there go to the home. It
//! then revokes the replicas, and permits none of this kind until it has stopped following.

use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use nilas_base::{HashMap, Monotonic};
use nilas_net::peer::Lifetime;
use nilas_net::range::Resolved;
use nilas_origin::{IdentityId, Signer};
use nilas_shards::store::Leases;

use super::{Replica, ask_home, weight_bytes};
use crate::call::{Found, OpenWant, Permit};
use crate::object::hot::RequestCounts;
use crate::object::identity::{HomeHash, NameRef};
use crate::object::mapping::Mapping;
use crate::shard::Shard;

/// Such a replica costs one call instead of four, so a quarter of the reads make an object hot.
const HOT_READS_DIVISOR: u32 = 4;
/// How long an unread replica stays. Each of many shards sees only a few of an object's reads.
const IDLE_TIME_MAX: Duration = Duration::from_secs(10);
/// Replicas on one shard, all of which are checked once a second.
const REPLICAS_MAX: usize = 8192;

/// One shard's replicas of this kind.
#[derive(Debug, Default)]
pub(super) struct RangeReplicas {
    counts: RequestCounts,
    /// By the hash of the name.
    slots: HashMap<u64, Slot>,
}

#[derive(Debug)]
struct Slot {
    replica: Replica,
    last_read: Monotonic,
    /// If set, the replica is not used, and the home is not asked again before then.
    read_ahead_until: Option<Monotonic>,
}

/// Opens an object without any of its bytes.
pub(super) fn find(
    shard: &Shard,
    (name, hash): (NameRef<'_>, HomeHash),
    want: &OpenWant,
    signer: &Signer,
) -> Option<Found> {
    let mut ranges = shard.home.replicas.ranges.borrow_mut();
    let Slot { replica, last_read, read_ahead_until } = ranges.slots.get_mut(&hash.0)?;
    if read_ahead_until.is_some()
        || !replica.serves(shard, name, want, signer)
        || !may_bypass_home(shard, &replica.mapping, want)
    {
        return None;
    }
    *last_read = shard.reactor.clock().now();
    Some(Found {
        mapping: Arc::clone(&replica.mapping),
        leases: Leases::new(),
        waited: false,
        is_from_peer: false,
        is_replica: false,
        lifetime: Lifetime::default(),
    })
}

fn may_bypass_home(shard: &Shard, mapping: &Mapping, want: &OpenWant) -> bool {
    let Resolved::Slice(slice) = want.range.resolve(mapping.length) else { return false };
    let (geometry, hash) = (&shard.geometry, mapping.home_hash);
    let is_at_home = |at| geometry.owner(hash, geometry.block_index(at)) == geometry.home(hash);
    !is_at_home(slice.start) && !is_at_home(slice.end)
}

/// Counts a read that went to the home, and asks for a replica once the object is hot.
pub(crate) fn note(shard: &Rc<Shard>, mapping: &Arc<Mapping>, want: &OpenWant, signer: &Signer) {
    if !may_bypass_home(shard, mapping, want) {
        return;
    }
    let (replicas, key) = (&shard.home.replicas, mapping.home_hash.0);
    let mut ranges = replicas.ranges.borrow_mut();
    let is_due = match ranges.slots.get(&key) {
        // It was hot when its replica ended.
        Some(slot) => slot.read_ahead_until.is_none_or(|it| it <= shard.reactor.clock().now()),
        None => {
            let reads_min = replicas.hot_reads_min.div_ceil(HOT_READS_DIVISOR);
            ranges.counts.add(key).is_some_and(|reads| *reads >= reads_min)
                && ranges.slots.len() < REPLICAS_MAX
                // The rest is left to hot small reads, which gain more.
                && shard.home.mappings.borrow().has_ample_room_for_replicas()
        }
    };
    if is_due
        && let Some(identity) = signer.identity()
        && !replicas.is_replicating.replace(true)
    {
        if let Some(reads) = ranges.counts.add(key) {
            *reads = 0;
        }
        let (own, mapping, signer) = (Rc::clone(shard), Arc::clone(mapping), signer.clone());
        shard.spawn(async move {
            if let Some(permit) = ask_home(&own, &mapping, signer).await {
                install(&own, permit, identity);
            }
            own.home.replicas.is_replicating.set(false);
        });
    }
}

fn install(shard: &Shard, permit: Permit, identity: IdentityId) {
    let slots = &mut shard.home.replicas.ranges.borrow_mut().slots;
    let (name, key) = (permit.mapping.name.as_ref().as_ref(), permit.mapping.home_hash.0);
    let (last_read, read_ahead_until) = (shard.reactor.clock().now(), permit.read_ahead_until);
    // A replica that is still valid was so when the permit was issued, so both are of the same entry.
    if let Some(slot) = slots.get_mut(&key).filter(|slot| slot.replica.is_of(shard, name)) {
        slot.replica.allow(shard, identity, permit.until);
        (slot.last_read, slot.read_ahead_until) = (last_read, read_ahead_until);
        return;
    }
    if let Some(void) = slots.remove(&key) {
        shard.home.mappings.borrow_mut().release_replica(weight_bytes(&void.replica.mapping));
    }
    if shard.reserve_for_replica(weight_bytes(&permit.mapping)) {
        let replica = Replica::new(permit, identity);
        slots.insert(key, Slot { replica, last_read, read_ahead_until });
    }
}

/// Drops the replicas that are no longer read. Called once a second.
pub(super) fn sweep(shard: &Shard) {
    let mut ranges = shard.home.replicas.ranges.borrow_mut();
    let RangeReplicas { counts, slots } = &mut *ranges;
    let now = shard.reactor.clock().now();
    counts.clear();
    for (_, idle) in slots.extract_if(|_, slot| now.since(slot.last_read) > IDLE_TIME_MAX) {
        shard.home.mappings.borrow_mut().release_replica(weight_bytes(&idle.replica.mapping));
    }
    slots.shrink_to(2 * slots.len());
}
