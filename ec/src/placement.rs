//! Where logs and fragments belong among the nodes that one node knows, and when it should take a log over. Nodes may
//! disagree about this; that costs takeovers, never safety.

mod named;
mod partition;
mod zones;

pub use named::Interest;
pub use zones::Zones;

use std::cmp::Reverse;

use xxhash_rust::xxh3::xxh3_64_with_seed;

use crate::layout::{LogEntry, Term};
use crate::message::Report;
use crate::{Holder, StoreId, StreamId};

/// What a live member has said about itself since it started.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Heard {
    /// Nothing yet.
    Nothing,
    /// It lacks the settings, or names another layout object.
    NotConfigured,
    /// Its last report.
    Report(Report),
}

/// A live member.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Node {
    /// Its name.
    pub name: String,
    /// Whether it is this node.
    pub is_self: bool,
    /// Whether it wants to be rid of its data.
    pub is_draining: bool,
    /// Whether it has answered recently.
    pub is_responsive: bool,
    /// What it has said.
    pub heard: Heard,
}

impl Node {
    /// Its last report.
    pub fn report(&self) -> Option<&Report> {
        match &self.heard {
            Heard::Report(report) => Some(report),
            Heard::Nothing | Heard::NotConfigured => None,
        }
    }

    /// Its store, if that works.
    pub fn holder(&self) -> Option<Holder> {
        self.store().map(|store| Holder { store, node: self.name.clone() })
    }

    fn store(&self) -> Option<StoreId> {
        self.report().filter(|report| !report.is_failed).map(|report| report.store)
    }
}

/// What has become of a store.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Presence {
    /// It works, or its node has not reported yet.
    Present,
    /// It works, and is to be emptied.
    Draining,
    /// Its node is dead, and may come back.
    Offline,
    /// It has failed, or its node has come back without it.
    Lost,
}

/// When a change is due.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Urgency {
    /// At once.
    Now,
    /// Once the need has lasted for the repair delay.
    Later,
}

/// The live members, by name.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Directory {
    /// This node is among them.
    pub nodes: Vec<Node>,
}

/// All that decides where logs belong.
#[derive(Clone, Debug)]
pub struct Placement {
    /// The live members.
    pub directory: Directory,
    /// Their zones.
    pub zones: Zones,
    /// Stores of members that must own nothing, but can be replicas of a named log that would otherwise have too few.
    pub reserves: Vec<Holder>,
}

impl Placement {
    /// One without reserves.
    pub fn new(directory: Directory, zones: Zones) -> Placement {
        Placement { directory, zones, reserves: Vec::new() }
    }

    /// The other members' stores that can become replicas now, in a log's rendezvous order.
    fn other_stores(&self, stream: StreamId) -> Vec<Holder> {
        let ranked = self.directory.ranked(stream.0).into_iter();
        ranked.filter(|it| !it.is_self && it.is_responsive).filter_map(Node::holder).collect()
    }

    /// A log's replicas among these stores. The first stays first, and becomes the owner.
    fn choose(&self, log: &LogEntry, stores: impl Iterator<Item = Holder>) -> Vec<Holder> {
        let mut replicas = self.zones.spread(&[], stores.collect());
        replicas.truncate(replica_count(log));
        replicas
    }
}

impl Directory {
    /// The node that has a store. A failed store is still asked for its fragments.
    pub fn find(&self, store: StoreId) -> Option<&Node> {
        self.nodes.iter().find(|node| node.report().is_some_and(|report| report.store == store))
    }

    /// What has become of a store.
    pub fn presence(&self, holder: &Holder) -> Presence {
        match (self.find(holder.store), self.nodes.iter().find(|it| it.name == holder.node)) {
            (Some(node), _) if node.store().is_none() => Presence::Lost,
            (Some(node), _) if node.is_draining => Presence::Draining,
            (Some(_), _) | (None, Some(Node { heard: Heard::Nothing, .. })) => Presence::Present,
            (None, Some(_)) => Presence::Lost,
            (None, None) => Presence::Offline,
        }
    }

    /// Whether a store works and has answered recently.
    pub fn is_reachable(&self, holder: &Holder) -> bool {
        self.find(holder.store).is_some_and(|node| node.is_responsive && node.store().is_some())
    }

    /// The nodes that take data, in rendezvous order. Draining nodes do so only if there are no others.
    pub fn ranked(&self, seed: u64) -> Vec<&Node> {
        // Of two nodes with copies of one store file, only the first counts.
        let is_first = |node: &Node| node.store().and_then(|it| self.find(it)) == Some(node);
        let mut ranked: Vec<&Node> = self.nodes.iter().filter(|node| is_first(node)).collect();
        if ranked.iter().any(|node| !node.is_draining) {
            ranked.retain(|node| !node.is_draining);
        }
        ranked.sort_by_key(|node| Reverse(xxh3_64_with_seed(node.name.as_bytes(), seed)));
        ranked
    }

    /// Whether a log has no working owner, and a takeover is under way or will be once that owner is declared dead.
    pub fn awaits_takeover(&self, log: &LogEntry) -> bool {
        let is_claimed = log.claim.as_ref().is_some_and(|claim| self.is_reachable(&claim.owner));
        is_claimed
            || log.active.as_ref().is_some_and(|active| {
                let reachable = active.replicas.iter().filter(|it| self.is_reachable(it));
                !self.is_reachable(&active.owner) && reachable.count() >= active.fences_needed()
            })
    }

    fn has_quorum(&self, term: &Term) -> bool {
        let works =
            |it: &&Holder| matches!(self.presence(it), Presence::Present | Presence::Draining);
        term.replicas.iter().filter(works).count() >= term.quorum
    }

    /// Only a dead node that may come back, or a better placement, is worth waiting for.
    fn replacement(&self, term: &Term, available: usize) -> Urgency {
        let is_gone =
            |it: &Holder| matches!(self.presence(it), Presence::Lost | Presence::Draining);
        match available > term.replicas.len() || term.replicas.iter().any(is_gone) {
            true => Urgency::Now,
            false => Urgency::Later,
        }
    }
}

fn replica_count(log: &LogEntry) -> usize {
    if log.tolerate == 0 { 1 } else { usize::from(log.tolerate) + 2 }
}

fn is_same_set(one: &[Holder], other: &[Holder]) -> bool {
    one.len() == other.len() && one.iter().all(|it| other.iter().any(|to| to.store == it.store))
}
