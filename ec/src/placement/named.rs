//! When a node takes a named log over, and with which replicas. Working owners and replicas are kept, because moving a
//! log interrupts its clients.

use std::iter::once;

use super::{Directory, Placement, Presence, Urgency, is_same_set};
use crate::layout::{LogEntry, Term};
use crate::{Holder, StreamId};

/// This node's interest in a named log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Interest {
    /// It writes the log and has all its records.
    Writer,
    /// A client wants the log here, and no live owner is busy.
    Requested,
    /// It takes the log over, so soon, if that has no working owner.
    Standby(Urgency),
}

impl Directory {
    /// Whether enough replicas are reachable to recover a log, or their loss is accepted.
    pub fn can_recover(&self, log: &LogEntry) -> bool {
        log.accepts_loss
            || log.active.as_ref().is_none_or(|active| {
                let reachable = active.replicas.iter().filter(|it| self.is_reachable(it));
                reachable.count() >= active.fences_needed()
            })
    }
}

impl Placement {
    /// Whether this node should take a named log over, and with which replicas.
    pub fn named_takeover(
        &self,
        stream: StreamId,
        log: &LogEntry,
        interest: Interest,
    ) -> Option<(Urgency, Vec<Holder>)> {
        let directory = &self.directory;
        let own = directory.nodes.iter().find(|node| node.is_self)?;
        let replicas = self.named_replicas(stream, log, own.holder()?)?;
        if interest != Interest::Writer && !directory.can_recover(log) {
            return None;
        }
        let urgency = match (interest, &log.active) {
            (Interest::Writer, Some(active)) => self.repair(log, active, &replicas)?,
            (_, Some(active)) if active.owner.store == replicas[0].store => Urgency::Now,
            _ if own.is_draining => return None,
            (Interest::Writer | Interest::Requested, _) => Urgency::Now,
            (Interest::Standby(urgency), None) => urgency,
            (Interest::Standby(urgency), Some(active)) => match directory.presence(&active.owner) {
                Presence::Present => return None,
                Presence::Offline if !log.accepts_loss => urgency,
                Presence::Offline | Presence::Draining | Presence::Lost => Urgency::Now,
            },
        };
        Some((urgency, replicas))
    }

    /// The replicas of a new term, the owner first; `None` if they would be too few for the log's tolerance.
    fn named_replicas(&self, stream: StreamId, log: &LogEntry, own: Holder) -> Option<Vec<Holder>> {
        let mut others = self.other_stores(stream);
        let current = log.active.as_ref().map_or(&[][..], |active| &active.replicas);
        others.sort_by_key(|other| current.iter().all(|it| it.store != other.store));
        let mut replicas = self.choose(log, once(own).chain(others));
        for reserve in &self.reserves {
            if replicas.len() <= log.tolerate.into() && !replicas.contains(reserve) {
                replicas.push(reserve.clone());
            }
        }
        (replicas.len() > log.tolerate.into()).then_some(replicas)
    }

    /// When the writer should start a term with `replicas`.
    fn repair(&self, log: &LogEntry, active: &Term, replicas: &[Holder]) -> Option<Urgency> {
        let has_tolerance = active.quorum == usize::from(log.tolerate) + 1;
        // A claim that was never activated may have fenced some replicas.
        if log.claim.is_some() || !has_tolerance || !self.directory.has_quorum(active) {
            return Some(Urgency::Now);
        }
        let are_present =
            active.replicas.iter().all(|it| self.directory.presence(it) == Presence::Present);
        let is_spread = self.zones.protect_term(active)
            || replicas.len() < active.replicas.len()
            || self.zones.largest_loss(replicas) >= self.zones.largest_loss(&active.replicas);
        let is_complete = are_present && is_spread && replicas.len() <= active.replicas.len();
        (!is_complete && !is_same_set(replicas, &active.replicas))
            .then(|| self.directory.replacement(active, replicas.len()))
    }
}
