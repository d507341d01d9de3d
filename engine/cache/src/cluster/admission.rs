//! Keeps a node out of the cluster while its connections work in one direction only.
//!
//! Gossip travels from the node that dials to the node that accepts, so a member must be able to do both. Before two
//! nodes become each other's members, the acceptor therefore dials back. If that fails, they stay apart as in a split
//! of the network, and the dialer tries the acceptor's other members. One member that admits it is enough, because
//! gossip then introduces it to the rest. So a single broken link keeps nobody out.
//!
//! Unlike in a split, each of the two knows that the other is running. They exchange a [`Profile`] at every attempt,
//! from which both conclude the same about which of them is outside the cluster and should get no requests. The profile
//! also says how many writes a node has announced, so that the other revalidates its cache when it has missed some.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::Duration;

use nilas_base::Monotonic;
use nilas_net::peer::{Member, Progress};
use serde::{Deserialize, Serialize};

use super::membership::Contact;
use super::refusal::LinkError;
use super::{Cluster, MEMBERS_MAX, lock};
use crate::metrics::PeerRefusal;

/// How long a failed attempt is remembered. The next one ends within three seconds.
const ATTEMPT_KEPT_TIME: Duration = Duration::from_secs(6);
/// The failed attempts from which a link counts as one-way. A single one may have met a restart or a lost packet.
const FAILURES_MIN: u32 = 2;
/// The failed attempts after which a node that has members may yield. The other node may just have lost its members,
/// and needs some seconds to notice.
const GROUP_FAILURES_MIN: u32 = 10;
/// The most nodes outside the cluster that are remembered.
const OUTSIDERS_MAX: usize = 2 * MEMBERS_MAX;

/// What a node says about itself in a handshake, beside its [`Member`]. It is sent as JSON, so that it can grow.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Profile {
    pub zone: Option<String>,
    /// The members that it is in contact with, including itself.
    members: usize,
    /// When it last received gossip, in milliseconds since 1970; zero if it never did.
    heard_at_ms: u64,
    started_at_ms: u64,
    /// The number of its latest event.
    last_event: u64,
    /// From the acceptor: it could not dial back, and does not admit the dialer.
    pub has_dial_back_failed: bool,
}

/// Two running nodes that are not each other's members, because one cannot connect to the other.
#[derive(Clone, Debug, Serialize)]
pub struct OneWayLink {
    /// The node whose connections fail.
    pub from: String,
    /// The node that cannot be reached.
    pub to: String,
    /// The address that `to` advertises.
    pub address: SocketAddr,
}

/// The recent attempts that have failed.
#[derive(Default)]
pub(super) struct Admissions {
    /// By the other node's name.
    failed: BTreeMap<String, Failed>,
    /// The members that may admit this node, and when each was last named.
    candidates: BTreeMap<Contact, Monotonic>,
    /// The name of the last node that was refused as older than 0.3.0, and when.
    too_old: Option<(String, Monotonic)>,
}

struct Failed {
    link: OneWayLink,
    profile: Profile,
    at: Monotonic,
    count: u32,
}

impl Profile {
    /// Whether this node is the one outside the cluster. That never holds for both ends of a link.
    fn yields_to(&self, other: &Profile, is_undialable: bool) -> bool {
        if self.members > 1 {
            return is_undialable && self.members <= other.members;
        }
        // Of two single nodes, the one that was in a cluster more recently stays, or else the one that started first.
        let seniority = |it: &Profile| (it.members, it.heard_at_ms, Reverse(it.started_at_ms));
        seniority(self) < seniority(other)
    }
}

impl OneWayLink {
    fn advice(&self) -> String {
        let OneWayLink { from, to, address } = self;
        format!(
            "{from} cannot connect to {to} at {address}, although the other direction works; allow \
             connections to that peer port in the firewalls of both, or correct cluster.advertise \
             or cluster.listen on {to}"
        )
    }
}

/// The error message about nodes that are older than 0.3.0.
pub fn too_old_message(names: &str) -> String {
    format!(
        "a release older than 0.3.0 runs on {names}; upgrade every node to 0.3.0 first, or stop \
         all nodes and start them with this release"
    )
}

impl Cluster {
    /// Why this node is kept out of its cluster and should get no requests.
    pub fn unready_reason(&self) -> Option<String> {
        let own = self.profile();
        // Alone, this node would miss the writes through the old cluster. One old node must not stop a new cluster.
        if own.members == 1
            && let Some((name, _)) = &lock(&self.admissions).too_old
        {
            return Some(format!("this node cannot join the cluster: {}", too_old_message(name)));
        }
        let count_min = if own.members > 1 { GROUP_FAILURES_MIN } else { FAILURES_MIN };
        let (link, _) = self
            .failures(count_min)
            .into_iter()
            .find(|(link, profile)| own.yields_to(profile, link.to == self.settings.name))?;
        Some(format!("this node cannot join the cluster: {}", link.advice()))
    }

    /// Whether the members that seem unreachable may be healthy, so that this node must take nothing over from them.
    pub fn doubts_itself(&self) -> bool {
        let has_doubts = lock(&self.membership).has_doubts(self.clock.now());
        has_doubts || self.unready_reason().is_some()
    }

    /// The one-way links between this node and nodes that are not its members.
    pub fn one_way_links(&self) -> Vec<OneWayLink> {
        self.failures(FAILURES_MIN).into_iter().map(|(link, _)| link).collect()
    }

    fn failures(&self, count_min: u32) -> Vec<(OneWayLink, Profile)> {
        let (view, now) = (self.view(), self.clock.now());
        // In a large cluster, a node that receives no gossip takes long to declare all members dead.
        let hears_nobody = lock(&self.membership).hears_nobody(now);
        let admissions = lock(&self.admissions);
        let lasting = admissions.failed.iter().filter(|(name, failed)| {
            failed.count >= count_min && (hears_nobody || view.named(name).is_none())
        });
        lasting.map(|(_, failed)| (failed.link.clone(), failed.profile.clone())).collect()
    }

    pub(super) fn profile(&self) -> Profile {
        let membership = lock(&self.membership);
        let has_doubts = membership.has_doubts(self.clock.now());
        Profile {
            zone: self.zone().map(str::to_owned),
            members: if has_doubts { 1 } else { membership.view().entries.len() },
            heard_at_ms: membership.heard_at_wall().0,
            started_at_ms: self.started_at_wall.0,
            last_event: self.log().head(),
            has_dial_back_failed: false,
        }
    }

    /// Records that the acceptor of a connection could not dial back. `profile` is that of the other node.
    pub(super) fn note_one_way(&self, acceptor: &Member, dialer: &Member, profile: Profile) {
        let now = self.clock.now();
        let other = if dialer.incarnation == self.incarnation { acceptor } else { dialer };
        let mut admissions = lock(&self.admissions);
        let count =
            admissions.failed.remove(&other.name).map_or(1, |it| it.count.saturating_add(1));
        let link = OneWayLink {
            from: acceptor.name.clone(),
            to: dialer.name.clone(),
            address: dialer.address,
        };
        if count == FAILURES_MIN {
            tracing::warn!("two nodes cannot become each other's members: {}", link.advice());
        }
        let last_event = profile.last_event;
        if admissions.failed.len() < OUTSIDERS_MAX {
            admissions.failed.insert(other.name.clone(), Failed { link, profile, at: now, count });
        }
        drop(admissions);
        // Events that do not arrive soon after such a report are treated as a gap.
        let progress = Progress { incarnation: other.incarnation, number: last_event, age_ms: 0 };
        self.received().note_progress(progress, now, self.uptime());
    }

    /// Records that a node is older than 0.3.0, and returns the error that ends its connection.
    pub(super) fn refuse_old(&self, name: &str) -> LinkError {
        lock(&self.admissions).too_old = Some((name.to_owned(), self.clock.now()));
        LinkError::Refused(PeerRefusal::Version, too_old_message(name))
    }

    pub(super) fn note_two_way(&self, name: &str) {
        lock(&self.admissions).failed.remove(name);
    }

    /// Adds members from which this node also requests admission.
    pub(super) fn add_candidates(&self, members: impl Iterator<Item = Member>) {
        let candidates = &mut lock(&self.admissions).candidates;
        for member in members {
            let contact = Contact { address: member.address, name: Some(member.name) };
            if candidates.len() < OUTSIDERS_MAX || candidates.contains_key(&contact) {
                candidates.insert(contact, self.clock.now());
            }
        }
    }

    /// Forgets old attempts, and returns the addresses to dial for more members.
    pub(crate) fn contacts(&self) -> Vec<Contact> {
        let (view, now) = (self.view(), self.clock.now());
        let mut contacts = lock(&self.membership).contacts(now);
        let mut admissions = lock(&self.admissions);
        admissions.failed.retain(|_, failed| now.since(failed.at) < ATTEMPT_KEPT_TIME);
        admissions.too_old.take_if(|(_, met_at)| now.since(*met_at) >= ATTEMPT_KEPT_TIME);
        admissions.candidates.retain(|_, named_at| now.since(*named_at) < ATTEMPT_KEPT_TIME);
        for candidate in admissions.candidates.keys() {
            let is_member = candidate.name.as_ref().is_some_and(|name| view.named(name).is_some());
            if !is_member && contacts.iter().all(|it| it.address != candidate.address) {
                contacts.push(candidate.clone());
            }
        }
        contacts
    }
}
