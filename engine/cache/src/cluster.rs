//! A node's membership in a cluster. [`Cluster`] is shared by the shards and the control runtime. It holds the members
//! (`membership`), the owner of each key (`placement`, `view`), the events that this node has sent (`event_log`) and
//! those it has applied (`received`). Its locks are taken on misses and writes, never on a hit.
//! Connections belong to shards: `link` and `handshake` for all of them, `client` for reads from peers. The tasks
//! that accept connections and exchange events are in `peer`.
//!
//! The cache needs no consensus: a disagreement about the members costs extra fills, never wrong bytes. Invalidations
//! go to all members, because tracking the copies would cost an entry per object and node. The price is the limit of
//! [`MEMBERS_MAX`] members.

mod admission;
pub(crate) mod client;
pub(crate) mod dial_watch;
pub(crate) mod event_log;
pub(crate) mod handshake;
mod layouts;
pub(crate) mod link;
mod local;
pub(crate) mod membership;
pub(crate) mod placement;
pub(crate) mod received;
pub(crate) mod refusal;
pub(crate) mod send_queue;
mod service;
mod spare_buffers;
mod status;
pub(crate) mod view;

pub use admission::too_old_message;
pub use local::ShardCluster;
pub(crate) use local::{Route, route};
pub use service::{CallError, LiveMember, PeerService, Place};
pub use status::MemberStatus;

use std::net::SocketAddr;
use std::ops::Deref;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use nilas_base::{Clock, Monotonic, Rng, UnixMillis};
use nilas_net::peer::{Control, Hint, MemberState};
use nilas_net::tls::PeerKeys;
use tokio::sync::{Notify, mpsc};

use crate::object::identity::Digest16;
use admission::Admissions;
use event_log::EventLog;
use layouts::Layouts;
use membership::Membership;
use received::Received;
use refusal::RefusalLog;
use view::View;

/// The maximum number of members. Every write is announced to all of them.
pub const MEMBERS_MAX: usize = 64;
/// The events that a node keeps for members that fall behind.
pub const EVENTS_KEPT_MAX: usize = 65_536;
/// Hints from peers that wait for the control runtime. More are dropped; the next poll finds their commits.
const HINTS_WAITING_MAX: usize = 256;

/// A node's cluster settings.
#[derive(Clone, Debug)]
pub struct ClusterSettings {
    /// Unique among the members; placement depends on it.
    pub name: String,
    /// Where peers reach this node. An unspecified IP address is replaced by the local address of the first
    /// connection with another node.
    pub advertise: SocketAddr,
    /// Its share of the keys, relative to the other members' weights.
    pub weight: u64,
    /// How long a peer may be silent before a read goes to the origin, or a write goes on without it.
    pub peer_timeout: Duration,
    /// How long a read waits for a peer that is alive and still working on it.
    pub request_timeout: Duration,
    /// How long new owners fetch from the previous ones, and a drained node keeps running for them.
    pub warm_window: Duration,
    /// [`EVENTS_KEPT_MAX`], or fewer in the simulator.
    pub events_kept_max: usize,
}

/// A node's cluster state; clones share it.
#[derive(Clone)]
pub struct Cluster(Arc<Shared>);

/// See [`Cluster`]. Where two locks are held, `membership` is taken first, and `layouts` before the rest.
pub struct Shared {
    pub settings: ClusterSettings,
    zone: Option<Arc<str>>,
    pub(crate) origin_id: Digest16,
    pub(crate) incarnation: u64,
    pub(crate) clock: Clock,
    pub(crate) started_at: Monotonic,
    started_at_wall: UnixMillis,
    /// `None` in the simulator, whose connections are not encrypted.
    keys: Mutex<Option<Arc<PeerKeys>>>,
    membership: Mutex<Membership>,
    /// A copy of the members that changes only when they do, so that reads do not contend with gossip.
    view: Mutex<Arc<View>>,
    log: Mutex<EventLog>,
    received: Mutex<Received>,
    refusals: Mutex<RefusalLog>,
    admissions: Mutex<Admissions>,
    layouts: Mutex<Layouts>,
    /// Wakes the task that runs the membership's timers and starts its connections.
    pub(crate) upkeep: Notify,
    /// Held while a purge is applied, so that all shards number purges alike.
    pub(crate) purge_turn: tokio::sync::Mutex<()>,
    pub(crate) is_ready: AtomicBool,
    pub(crate) hints: mpsc::Sender<Hint>,
    hint_receiver: Mutex<Option<mpsc::Receiver<Hint>>>,
}

impl Deref for Cluster {
    type Target = Shared;

    fn deref(&self) -> &Shared {
        &self.0
    }
}

impl Cluster {
    /// A cluster of this node alone. `seed` must differ at each start: the incarnation is drawn from it.
    pub fn new(
        settings: ClusterSettings,
        origin_id: Digest16,
        clock: Clock,
        keys: Option<PeerKeys>,
        seed: u64,
    ) -> Cluster {
        let mut rng = Rng::from_seed(seed);
        let incarnation = rng.next_u64();
        let membership = Membership::new(&settings, incarnation, clock.wall(), rng);
        let (hints, hint_receiver) = mpsc::channel(HINTS_WAITING_MAX);
        Cluster(Arc::new(Shared {
            zone: None,
            origin_id,
            incarnation,
            started_at: clock.now(),
            started_at_wall: clock.wall(),
            admissions: Mutex::default(),
            keys: Mutex::new(keys.map(Arc::new)),
            view: Mutex::new(membership.view()),
            membership: Mutex::new(membership),
            log: Mutex::new(EventLog::new(settings.events_kept_max, settings.peer_timeout)),
            received: Mutex::default(),
            refusals: Mutex::default(),
            layouts: Mutex::default(),
            upkeep: Notify::new(),
            purge_turn: tokio::sync::Mutex::default(),
            is_ready: AtomicBool::new(false),
            hints,
            hint_receiver: Mutex::new(Some(hint_receiver)),
            settings,
            clock,
        }))
    }

    /// Puts a new node into a zone. `None` and an empty name mean no zone.
    ///
    /// # Panics
    /// If the cluster has been cloned.
    #[must_use]
    pub fn with_zone(mut self, zone: Option<&str>) -> Cluster {
        let shared = Arc::get_mut(&mut self.0).expect("the zone is set before the node starts");
        shared.zone = zone.filter(|zone| !zone.is_empty()).map(Arc::from);
        self.update(|membership| membership.set_zone(self.incarnation, self.zone()));
        self
    }

    pub fn zone(&self) -> Option<&str> {
        self.0.zone.as_deref()
    }

    /// Replaces the keys. A connection whose peer they no longer accept is closed when it is next used.
    pub fn set_keys(&self, keys: PeerKeys) {
        *lock(&self.keys) = Some(Arc::new(keys));
    }

    /// Replaces the addresses that are dialled to find members.
    pub fn set_seeds(&self, seeds: Vec<SocketAddr>) {
        self.update(|membership| membership.set_seeds(seeds));
        self.upkeep.notify_one();
    }

    /// Whether the node has caught up with the members it found after its start, or has waited long enough for that.
    /// It never becomes false again.
    pub fn is_ready(&self) -> bool {
        self.is_ready.load(Ordering::Acquire)
    }

    /// This node's lifecycle state.
    pub fn state(&self) -> MemberState {
        self.view().own().member.state
    }

    /// Gives up this node's keys, which it then serves from its cache to their new owners.
    pub fn drain(&self) {
        self.advance(MemberState::Draining);
    }

    /// Like [`Cluster::drain`], for the start of a shutdown. The node stays a member for as long as it serves clients.
    pub fn begin_leaving(&self) {
        self.advance(MemberState::Leaving);
    }

    /// Tells the members that this node has stopped serving; see [`Cluster::has_left`].
    pub fn leave(&self) {
        self.begin_leaving();
        self.update(Membership::leave);
        self.view().peers().for_each(|peer| peer.wake.notify_one());
    }

    /// Whether every member has received this node's last events and its departure. Wait for it no longer than the
    /// peer timeout.
    pub fn has_left(&self) -> bool {
        self.view().peers().all(|peer| peer.is_finished())
    }

    /// Passes a commit hint on to all members, without a guarantee of delivery.
    pub fn send_hint(&self, hint: &Hint) {
        self.view().peers().for_each(|peer| peer.post(Control::Hint(hint.clone())));
    }

    /// The hints that other members pass on; `None` after the first call.
    pub fn take_hints(&self) -> Option<mpsc::Receiver<Hint>> {
        lock(&self.hint_receiver).take()
    }

    pub(crate) fn advance(&self, state: MemberState) {
        self.update(|membership| membership.advance(state, self.clock.wall()));
    }

    /// Works on the membership, then sends its gossip and publishes any change of the members.
    pub(crate) fn update<T>(&self, work: impl FnOnce(&mut Membership) -> T) -> T {
        let mut membership = lock(&self.membership);
        let result = work(&mut membership);
        let now = self.clock.now();
        let effects = membership.settle(now);
        if let Some(view) = effects.view {
            self.log().set_members(view.peers().map(|peer| peer.incarnation), now);
            *lock(&self.view) = Arc::clone(&view);
            self.review_layouts();
            view.peers().for_each(|peer| peer.wake.notify_one());
        }
        if effects.needs_upkeep {
            self.upkeep.notify_one();
        }
        result
    }

    pub(crate) fn view(&self) -> Arc<View> {
        Arc::clone(&lock(&self.view))
    }

    pub(crate) fn log(&self) -> MutexGuard<'_, EventLog> {
        lock(&self.log)
    }

    pub(crate) fn received(&self) -> MutexGuard<'_, Received> {
        lock(&self.received)
    }

    pub(crate) fn keys(&self) -> Option<Arc<PeerKeys>> {
        lock(&self.keys).clone()
    }

    pub(crate) fn uptime(&self) -> Duration {
        self.clock.now().since(self.started_at)
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

/// A duration in whole milliseconds, limited to 49 days.
pub(crate) fn millis(duration: Duration) -> u32 {
    u32::try_from(duration.as_millis()).unwrap_or(u32::MAX)
}
