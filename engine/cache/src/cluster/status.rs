//! The cluster as this node sees it, for the admin port. Each node has its own view, so two nodes can differ while
//! a change spreads; `agrees` shows that.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::net::SocketAddr;

use foca::State;
use nilas_net::peer::{Member, MemberState};
use serde::Serialize;

use super::placement::KeyHash;
use super::view::{Entry, View};
use super::{Cluster, millis};
use crate::object::identity::NameRef;

/// The members, and whether this node is in step with them.
#[derive(Clone, Debug, Serialize)]
pub struct ClusterStatus {
    /// This node's name.
    pub name: String,
    /// A digest of the names and weights that decide ownership. Nodes that agree on all owners have the same.
    pub placement: String,
    /// Whether this node has applied the invalidations that it missed, and exchanges them with every live member.
    pub is_caught_up: bool,
    /// Writes and purges in progress anywhere in the cluster.
    pub open_writes: usize,
    /// All members by name, including this node and the dead ones.
    pub members: Vec<MemberStatus>,
}

#[derive(Clone, Debug, Serialize)]
pub struct MemberStatus {
    pub name: String,
    /// Hexadecimal; changes at each start.
    pub incarnation: String,
    /// Where it accepts peer connections.
    pub address: SocketAddr,
    /// One of [`MemberStatus::STATES`].
    pub state: &'static str,
    /// Its weight in placement: zero unless it is active or suspect.
    pub weight: u64,
    /// The fraction of all keys that it owns, within its zone if it has one.
    pub share: f64,
    /// Whether it is this node.
    pub is_self: bool,
    /// Whether it acknowledges this node's invalidations on an open connection.
    pub is_connected: bool,
    /// Whether it last reported the same placement as this node has.
    pub agrees: bool,
    /// This node's invalidations that it has not acknowledged.
    pub lag_events: u64,
    /// The age of the oldest of them.
    pub lag_ms: u32,
    /// Whether reads skip it because it has failed.
    pub is_breaker_open: bool,
}

impl MemberStatus {
    /// A suspect member has missed a probe, and keeps its keys until it is declared dead.
    pub const STATES: [&str; 6] = ["starting", "active", "draining", "leaving", "suspect", "dead"];
}

/// A member's place in the ranking of a key.
#[derive(Clone, Debug, Serialize)]
pub struct Ranked {
    pub name: String,
    /// Where it accepts peer connections.
    pub address: SocketAddr,
    /// Its score for the key.
    pub score: f64,
}

impl Cluster {
    /// The members and their state.
    pub fn status(&self) -> ClusterStatus {
        let (view, mut members) = self.update(|membership| {
            let view = membership.view();
            let all = membership.others().chain([(membership.own(), State::Alive)]);
            let members = all.map(|(member, state)| self.member_status(&view, member, state));
            let members: Vec<MemberStatus> = members.collect();
            (view, members)
        });
        members.sort_unstable_by(|one, other| one.name.cmp(&other.name));
        let own_writes = self.log().open_count();
        let open_writes = own_writes + self.received().open_count();
        ClusterStatus {
            name: self.settings.name.clone(),
            placement: format!("{:016x}", view.placement),
            is_caught_up: self.is_caught_up(),
            open_writes,
            members,
        }
    }

    /// The members that have a weight, in the order in which they would own a key. With a zone, only those in it.
    pub fn locate(&self, bucket: &str, key: &str) -> Vec<Ranked> {
        let (view, key) = (self.view(), KeyHash::of(NameRef { bucket, key }));
        let weighted = view.serving(self.zone()).filter(|entry| entry.weight() > 0);
        let mut claims: Vec<_> = weighted
            .map(|it| (key.claim(&it.member.name, it.weight()), it.member.address))
            .collect();
        claims.sort_unstable_by_key(|(claim, _)| Reverse(*claim));
        let ranked = claims.into_iter();
        ranked
            .map(|(it, address)| Ranked { name: it.name.into(), address, score: it.score })
            .collect()
    }

    /// The name of a key's owner in each zone, by zone.
    pub fn zone_owners(&self, bucket: &str, key: &str) -> BTreeMap<String, String> {
        let view = self.view();
        let owners = view.all_owners(KeyHash::of(NameRef { bucket, key })).into_iter();
        owners.filter_map(|it| Some((it.zone.as_deref()?.into(), it.member.name.clone()))).collect()
    }

    /// The zones of the members that are known to have one, by name. It includes this node and the dead members.
    pub fn member_zones(&self) -> BTreeMap<String, String> {
        self.update(|membership| {
            let all = membership.others().map(|(member, _)| member).chain([membership.own()]);
            all.filter_map(|it| Some((it.name.clone(), membership.zone_of(it)?.to_string())))
                .collect()
        })
    }

    /// See [`ClusterStatus::is_caught_up`].
    pub fn is_caught_up(&self) -> bool {
        let is_in_step = |incarnation: u64| {
            let is_connected = self.log().cursor(incarnation).is_some_and(|it| it.is_connected);
            is_connected && self.received().has_caught_up(incarnation)
        };
        self.view().peers().all(|peer| is_in_step(peer.incarnation))
            && !self.received().awaits_events()
    }

    fn member_status(&self, view: &View, member: &Member, state: State) -> MemberStatus {
        let entry = view.named(&member.name);
        let weight = entry.map_or(0, Entry::weight);
        let zone = entry.and_then(|entry| entry.zone.as_deref());
        let total: f64 = view.serving(zone).map(|entry| entry.weight() as f64).sum();
        let peer = entry.and_then(|entry| entry.peer.as_ref());
        let is_self = member.incarnation == self.incarnation;
        let agrees =
            is_self || self.received().placement(member.incarnation) == Some(view.placement);
        let log = self.log();
        let cursor = log.cursor(member.incarnation);
        MemberStatus {
            name: member.name.clone(),
            incarnation: format!("{:016x}", member.incarnation),
            address: member.address,
            state: match (state, member.state) {
                (State::Down, _) => "dead",
                (State::Suspect, _) => "suspect",
                (State::Alive, MemberState::Starting) => "starting",
                (State::Alive, MemberState::Active) => "active",
                (State::Alive, MemberState::Draining) => "draining",
                (State::Alive, MemberState::Leaving) => "leaving",
            },
            weight,
            share: weight as f64 / total.max(1.0),
            is_self,
            is_connected: is_self || cursor.is_some_and(|cursor| cursor.is_connected),
            agrees,
            lag_events: cursor.map_or(0, |cursor| log.head() - cursor.acknowledged),
            lag_ms: cursor.map_or(0, |cursor| millis(log.lag(&cursor, self.clock.now()))),
            is_breaker_open: peer.is_some_and(|peer| !peer.breaker().is_closed()),
        }
    }
}
