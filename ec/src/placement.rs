//! Where logs and fragments belong among the nodes that one node knows, and when it should take a log over. Nodes may
//! disagree about this; that costs takeovers, never safety.

mod named;

pub use named::Interest;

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

    /// The replicas that a log should have, its owner first.
    pub fn wanted_replicas(&self, stream: StreamId, log: &LogEntry) -> Vec<Holder> {
        let ranked = self.ranked(stream.0);
        ranked.into_iter().take(replica_count(log)).filter_map(Node::holder).collect()
    }

    /// Whether a log is where it should be.
    pub fn is_settled(&self, stream: StreamId, log: &LogEntry) -> bool {
        let wanted = self.wanted_replicas(stream, log);
        log.claim.is_none()
            && log.active.as_ref().is_some_and(|active| {
                wanted.first().is_some_and(|owner| owner.store == active.owner.store)
                    && is_same_set(&wanted, &active.replicas)
            })
    }

    /// Whether this node should take a partition over, and with which replicas. `is_open` says that it is its writer.
    pub fn takeover(
        &self,
        stream: StreamId,
        log: &LogEntry,
        is_open: bool,
    ) -> Option<(Urgency, Vec<Holder>)> {
        let own = self.nodes.iter().find(|node| node.is_self)?.holder()?;
        let wanted = self.wanted_replicas(stream, log);
        let is_first = wanted.first() == Some(&own);
        let others = self.ranked(stream.0).into_iter().filter(|it| !it.is_self && it.is_responsive);
        let replicas = [own.clone()].into_iter().chain(others.filter_map(Node::holder));
        let replicas: Vec<Holder> = replicas.take(replica_count(log)).collect();
        if replicas.len() < wanted.len().min(usize::from(log.tolerate) + 1) {
            return None;
        }
        let Some(active) = &log.active else { return is_first.then_some((Urgency::Now, replicas)) };
        if !self.can_recover(log) {
            return None;
        }
        let urgency = match (active.owner.store == own.store, is_first) {
            (true, _) if !is_open => Urgency::Now,
            (true, _) if is_same_set(&replicas, &active.replicas) => return None,
            (true, _) if !self.has_quorum(active) => Urgency::Now,
            (true, true) if !is_same_set(&wanted, &active.replicas) => {
                self.replacement(active, replicas.len())
            }
            (false, true) if self.presence(&active.owner) != Presence::Present => Urgency::Now,
            (false, true) => self.replacement(active, replicas.len()),
            _ => return None,
        };
        Some((urgency, replicas))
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
