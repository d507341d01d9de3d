//! The live members at one moment, and which of them owns a key or owned it before. A view is replaced as a whole,
//! while the state of each [`Peer`] in it carries over to the next.
//!
//! A node with a zone places keys on the members of that zone, and a node without one on all members. The two kinds
//! work together, because the member with the highest score of all also has the highest in its zone.

use std::cmp::Reverse;
use std::collections::{BTreeSet, VecDeque};
use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use arrayvec::ArrayVec;
use nilas_base::UnixMillis;
use nilas_net::peer::{Control, Member, MemberState};
use tokio::sync::Notify;
use xxhash_rust::xxh3::Xxh3;

use super::dial_watch::DialWatch;
use super::lock;
use super::placement::KeyHash;
use crate::source::Breaker;

/// The maximum number of previous owners that are tried for a key. Several nodes may have joined at once.
const DONORS_MAX: usize = 3;
/// Gossip and hints that wait for a peer's connection; one more replaces the oldest.
const OUTBOX_MAX: usize = 256;

/// The previous owners of a key, the most recent first.
pub(crate) type Donors = ArrayVec<Arc<Peer>, DONORS_MAX>;

/// The live members, this node among them, ordered by name.
#[derive(Debug)]
pub(crate) struct View {
    pub entries: Vec<Entry>,
    /// A digest of the names and weights that decide ownership. It leaves out the zones, which gossip does not carry.
    pub placement: u64,
    /// This node's zone.
    zone: Option<Arc<str>>,
}

/// One live member.
#[derive(Debug)]
pub(crate) struct Entry {
    pub member: Member,
    /// `None` for this node.
    pub peer: Option<Arc<Peer>>,
    /// `None` also until the first connection with it.
    pub zone: Option<Arc<str>>,
}

/// Another node, from when it becomes a live member until it stops being one.
#[derive(Debug)]
pub(crate) struct Peer {
    pub name: String,
    pub incarnation: u64,
    pub address: SocketAddr,
    /// Wakes the task that sends to it on the control connection.
    pub wake: Notify,
    /// Whether it is to be sent this node's holds and progress again.
    pub needs_summary: AtomicBool,
    pub dials: DialWatch,
    outbox: Mutex<VecDeque<Control>>,
    breaker: Mutex<Breaker>,
    is_finished: AtomicBool,
    finished: Notify,
}

impl Peer {
    pub(crate) fn new(member: &Member) -> Peer {
        Peer {
            name: member.name.clone(),
            incarnation: member.incarnation,
            address: member.address,
            wake: Notify::new(),
            needs_summary: AtomicBool::new(false),
            dials: DialWatch::default(),
            outbox: Mutex::default(),
            breaker: Mutex::new(Breaker::new()),
            is_finished: AtomicBool::new(false),
            finished: Notify::new(),
        }
    }

    /// Queues a message that may be lost.
    pub(crate) fn post(&self, message: Control) {
        let mut outbox = lock(&self.outbox);
        if outbox.len() == OUTBOX_MAX {
            outbox.pop_front();
        }
        outbox.push_back(message);
        self.wake.notify_one();
    }

    pub(crate) fn take_posted(&self) -> VecDeque<Control> {
        std::mem::take(&mut lock(&self.outbox))
    }

    /// The circuit breaker of reads from it.
    pub(crate) fn breaker(&self) -> MutexGuard<'_, Breaker> {
        lock(&self.breaker)
    }

    /// Permanently ends the control connection to the peer.
    pub(crate) fn finish(&self) {
        self.is_finished.store(true, Ordering::Release);
        self.finished.notify_one();
    }

    pub(crate) fn is_finished(&self) -> bool {
        self.is_finished.load(Ordering::Acquire)
    }

    /// Completes after [`Peer::finish`], for one waiter.
    pub(crate) async fn finished(&self) {
        self.finished.notified().await;
    }
}

impl Entry {
    /// The weight with which it takes part in placement.
    pub(crate) fn weight(&self) -> u64 {
        if self.member.state == MemberState::Active { self.member.weight } else { 0 }
    }
}

impl View {
    pub(crate) fn new(mut entries: Vec<Entry>) -> View {
        entries.sort_unstable_by(|one, other| one.member.name.cmp(&other.member.name));
        let mut placement = Xxh3::new();
        for entry in entries.iter().filter(|entry| entry.weight() > 0) {
            placement.update(format!("{}\0{}\0", entry.member.name, entry.weight()).as_bytes());
        }
        let zone = entries.iter().find(|it| it.peer.is_none()).and_then(|own| own.zone.clone());
        View { entries, placement: placement.digest(), zone }
    }

    pub(crate) fn own(&self) -> &Entry {
        self.entries.iter().find(|entry| entry.peer.is_none()).expect("a node is its own member")
    }

    pub(crate) fn peers(&self) -> impl Iterator<Item = &Arc<Peer>> {
        self.entries.iter().filter_map(|entry| entry.peer.as_ref())
    }

    pub(crate) fn named(&self, name: &str) -> Option<&Entry> {
        let found = self.entries.binary_search_by(|entry| entry.member.name.as_str().cmp(name));
        found.ok().map(|index| &self.entries[index])
    }

    pub(crate) fn has_incarnation(&self, incarnation: u64) -> bool {
        self.entries.iter().any(|entry| entry.member.incarnation == incarnation)
    }

    /// The members among which a node in `zone` places keys.
    pub(crate) fn serving(&self, zone: Option<&str>) -> impl Iterator<Item = &Entry> {
        self.entries.iter().filter(move |entry| zone.is_none() || entry.zone.as_deref() == zone)
    }

    /// The owner for this node's reads. `None` while no member in its zone has a weight: the origin costs less than
    /// another zone.
    pub(crate) fn owner(&self, key: KeyHash) -> Option<&Entry> {
        self.owner_in(self.zone.as_deref(), key)
    }

    /// The owners of a key for all members' reads, by name.
    pub(crate) fn all_owners(&self, key: KeyHash) -> Vec<&Entry> {
        let zones: BTreeSet<_> = self.entries.iter().map(|entry| entry.zone.as_deref()).collect();
        let mut owners: Vec<_> =
            zones.into_iter().filter_map(|it| self.owner_in(it, key)).collect();
        owners.sort_unstable_by_key(|owner| &owner.member.name);
        owners.dedup_by_key(|owner| owner.member.incarnation);
        owners
    }

    fn owner_in(&self, zone: Option<&str>, key: KeyHash) -> Option<&Entry> {
        let weights = self.serving(zone).map(|entry| (entry.member.name.as_str(), entry.weight()));
        self.named(super::placement::owner(key, weights)?)
    }

    /// The members that may have cached a key which this node owns now: those that outrank it and are draining, and
    /// those that owned the key before a member joined within `warm_window`.
    pub(crate) fn donors(&self, key: KeyHash, now: UnixMillis, warm_window: Duration) -> Donors {
        let is_recent =
            |since_ms: u64| u128::from(now.0.saturating_sub(since_ms)) < warm_window.as_millis();
        let own = &self.own().member;
        let is_draining = |entry: &Entry| entry.member.state > MemberState::Active;
        let mut donors = Donors::new();
        if !is_recent(own.active_since_ms) && !self.entries.iter().any(is_draining) {
            return donors;
        }
        let has_owned =
            |entry: &&Entry| entry.member.active_since_ms > 0 && entry.member.weight > 0;
        let mut ranking: Vec<&Entry> =
            self.serving(self.zone.as_deref()).filter(has_owned).collect();
        ranking.sort_by_cached_key(|it| Reverse(key.claim(&it.member.name, it.member.weight)));
        // Below this node in the ranking, a member has owned the key only if it was active before all above it.
        let mut oldest_above = None;
        for Entry { member, peer, .. } in ranking {
            let Some(peer) = peer else {
                oldest_above = Some(member.active_since_ms);
                continue;
            };
            match oldest_above {
                Some(since_ms) if !is_recent(since_ms) => break,
                Some(since_ms) if member.active_since_ms >= since_ms => continue,
                Some(_) => oldest_above = Some(member.active_since_ms),
                None => {}
            }
            if donors.try_push(Arc::clone(peer)).is_err() {
                break;
            }
        }
        donors
    }
}
