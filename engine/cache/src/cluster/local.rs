//! One shard's part of the cluster state, and the choice of where a miss goes.

use std::cell::{Cell, OnceCell, RefCell};
use std::rc::{Rc, Weak};
use std::sync::Arc;
use std::time::Duration;

use nilas_base::{HashMap, HashSet, Monotonic, Rng};
use nilas_net::peer::Scope;

use super::client::Connection;
use super::placement::KeyHash;
use super::spare_buffers::SpareBuffers;
use super::view::{Donors, Peer};
use super::{Cluster, PeerService};
use crate::call::{Requester, WriteId};
use crate::mutation::Mutation;
use crate::object::identity::{HomeHash, NameRef};
use crate::object::purge_log::Purge;
use crate::shard::Shard;

/// The maximum number of keys that are individually marked for revalidation.
const DOUBTS_MAX: usize = 16_384;
/// How long all keys need revalidation after that limit is exceeded.
const DOUBT_ALL_TIME: Duration = Duration::from_secs(600);

/// A shard's own cluster state, beside the shared [`Cluster`].
pub struct ShardCluster {
    /// The state that all shards share.
    pub shared: Cluster,
    /// This shard's data connections, by the peer's incarnation.
    pub(crate) connections: RefCell<HashMap<u64, Rc<Connection>>>,
    /// The open writes of this shard's clients, with the events that announced them.
    pub(crate) writes: RefCell<HashMap<WriteId, Vec<(u64, Scope)>>>,
    /// The purges in progress. Nothing in their scope is taken from peers.
    pub(crate) fences: RefCell<Vec<Purge>>,
    /// Requests of peers that this shard is serving.
    pub(crate) serving: Cell<usize>,
    /// Large receive buffers that no connection is using.
    pub(crate) spare_buffers: SpareBuffers,
    pub(crate) service: OnceCell<Weak<dyn PeerService>>,
    pub(crate) rng: RefCell<Rng>,
    doubts: RefCell<HashSet<u64>>,
    doubts_all_until: Cell<Monotonic>,
}

/// The nodes that are tried for a key before the origin.
pub(crate) enum Route {
    /// The key's owner node.
    Owner(Arc<Peer>),
    /// The key's previous owners, possibly none, which serve only from their caches.
    Donors(Donors),
}

impl ShardCluster {
    pub fn new(shared: Cluster, rng: Rng) -> ShardCluster {
        ShardCluster {
            shared,
            connections: RefCell::default(),
            writes: RefCell::default(),
            fences: RefCell::default(),
            serving: Cell::new(0),
            spare_buffers: SpareBuffers::default(),
            service: OnceCell::new(),
            rng: RefCell::new(rng),
            doubts: RefCell::default(),
            doubts_all_until: Cell::new(Monotonic(0)),
        }
    }

    /// The owner of a key, if that is another node.
    pub(crate) fn remote_owner(&self, name: NameRef<'_>) -> Option<Arc<Peer>> {
        self.shared.view().owner(KeyHash::of(name))?.peer.clone()
    }

    /// Records that a key may have been replaced at the origin, so that the owner must revalidate its mapping too.
    pub(crate) fn doubt(&self, hash: HomeHash) {
        let mut doubts = self.doubts.borrow_mut();
        if doubts.len() == DOUBTS_MAX {
            doubts.clear();
            self.doubts_all_until.set(self.shared.clock.now().after(DOUBT_ALL_TIME));
        }
        doubts.insert(hash.0);
    }

    pub(crate) fn is_doubted(&self, hash: HomeHash) -> bool {
        self.doubts.borrow().contains(&hash.0)
            || self.shared.clock.now() < self.doubts_all_until.get()
    }

    /// Records that the origin has confirmed a key's mapping.
    pub(crate) fn clear_doubt(&self, hash: HomeHash) {
        self.doubts.borrow_mut().remove(&hash.0);
    }

    /// Whether a purge of the key has yet to reach all members.
    pub(crate) fn is_fenced(&self, name: NameRef<'_>) -> bool {
        let covers = |purge: &Purge| purge.bucket == name.bucket && purge.scope.contains(name.key);
        self.fences.borrow().iter().any(covers) && !Mutation::RefillDuringPurge.is_planted()
    }
}

impl Shard {
    /// The cluster state of a shard that runs cluster tasks.
    pub(crate) fn member(&self) -> &ShardCluster {
        self.cluster.as_deref().expect("only the shards of a member run cluster tasks")
    }
}

/// Where a miss goes first. A peer's request is never forwarded to another owner.
pub(crate) fn route(shard: &Shard, name: NameRef<'_>, requester: Requester) -> Route {
    let origin = Route::Donors(Donors::new());
    let Some(local) = shard.cluster.as_deref() else { return origin };
    if requester == Requester::Donee || local.is_fenced(name) {
        return origin;
    }
    let (cluster, key) = (&local.shared, KeyHash::of(name));
    let view = cluster.view();
    match view.owner(key).map(|owner| &owner.peer) {
        Some(Some(peer)) if requester == Requester::Local => Route::Owner(Arc::clone(peer)),
        Some(None) => {
            Route::Donors(view.donors(key, cluster.clock.wall(), cluster.settings.warm_window))
        }
        Some(Some(_)) | None => origin,
    }
}
