//! A lane is [in doubt](nilas_ec::store::Marks) when its last batch may have been damaged after it was acknowledged. It
//! may then have forgotten two things. Its fences are made up for by the layout, since a term is claimed there before any
//! fence is raised. Its records are known to be complete again once their writer has none left to send.
//! The doubt is stored with every batch, and ends when no copy from before the start is left unverified.
//!
//! A store that has moved may be an outdated copy, so all its lanes are in doubt. Where it is a term's only replica, nothing
//! can verify it, and it counts as lost: the log waits for the original, or for the loss to be accepted.

use std::collections::BTreeSet;
use std::sync::atomic::Ordering;

use nilas_ec::StreamId;
use nilas_ec::layout::{Document, Term};
use nilas_ec::message::Refusal;
use nilas_ec::store::Key;

use super::Lane;
use crate::{Local, Node};

/// The copies of a lane in doubt that their writers have verified, by log and term.
pub(crate) type Verified = BTreeSet<(StreamId, u64)>;

impl Node {
    /// Says that the store is in another file or on another disk than at its last start. Only before the shards start.
    pub fn note_moved_store(&self) {
        assert!(self.first_revision.get().is_none(), "the doubt begins with the first layout");
        self.has_moved.store(true, Ordering::Relaxed);
    }

    /// Whether no log depends any more on what the store may have lacked at this start.
    pub fn is_store_verified(&self) -> bool {
        self.first_revision.get().is_some()
            && self.admission_problem().is_none()
            && self.doubts().is_empty()
            && !self.document().layout.logs.keys().any(|stream| self.is_unverifiable(*stream))
    }

    /// Whether the store has moved, and has been the only replica of a log since before that.
    pub(crate) fn is_unverifiable(&self, stream: StreamId) -> bool {
        if !self.has_moved.load(Ordering::Relaxed) {
            return false;
        }
        self.first_revision.get().is_none_or(|first| {
            self.document().layout.active(stream).is_some_and(|term| {
                term.term <= *first
                    && matches!(&term.replicas[..], [only] if only.store == self.superblock.store)
            })
        })
    }

    /// Whether its copy of a term may lack records that it has acknowledged.
    pub(crate) fn is_in_doubt(&self, stream: StreamId, term: u64) -> bool {
        let doubts = self.doubts();
        let Some(verified) = doubts.get(&stream.lane(self.superblock.lanes)) else { return false };
        self.first_revision.get().is_none_or(|first| term <= *first)
            && !verified.contains(&(stream, term))
    }

    /// The logs that may need a copy of which it is in doubt.
    pub(crate) fn doubted_logs(&self, document: &Document) -> Vec<StreamId> {
        if self.doubts().is_empty() {
            return Vec::new();
        }
        let is_doubted = |stream: StreamId, term: &Term| {
            term.replicas.iter().any(|replica| replica.store == self.superblock.store)
                && self.is_in_doubt(stream, term.term)
        };
        let logs = document.layout.logs.iter().filter(|(stream, log)| {
            let mut terms = log.active.iter().chain(document.fallback_term(**stream));
            terms.any(|term| is_doubted(**stream, term))
        });
        logs.map(|(stream, _)| *stream).collect()
    }
}

impl Local {
    /// Puts all lanes in doubt if the store has moved, or if the first layout since the start knows it under another
    /// node's name.
    pub(crate) fn doubt_if_renamed(&self, document: &Document) {
        let (own, has_moved) = (&self.node.superblock, self.node.has_moved.load(Ordering::Relaxed));
        let terms = document.layout.logs.values().filter_map(|log| log.active.as_ref());
        let mut replicas = terms.filter(|term| term.quorum > 1).flat_map(|term| &term.replicas);
        if self.node.first_revision.get().is_none()
            && replicas
                .any(|it| it.store == own.store && (has_moved || it.node != self.member_name()))
        {
            self.node.doubts().extend((0..own.lanes).map(|lane| (lane, Verified::new())));
            self.node.on_each_shard(|local| {
                local.lanes.borrow().values().for_each(|lane| lane.is_in_doubt.set(true));
            });
        }
    }
}

impl Lane {
    /// Refuses a writer that a forgotten fence may have excluded.
    pub(super) fn check_lost_fence(&self, stream: StreamId, term: u64) -> Result<(), Refusal> {
        if !self.is_in_doubt.get() {
            return Ok(());
        }
        self.node.first_revision.get().ok_or(Refusal::Unavailable)?;
        let layout = &self.node.document().layout;
        let claim = layout.logs.get(&stream).and_then(|log| log.claim.as_ref());
        if layout.active(stream).is_some_and(|active| term < active.term) {
            return Err(Refusal::Fenced);
        }
        // The claim may be the writer's own, or may never be activated.
        if claim.is_some_and(|claim| term < claim.term) {
            return Err(Refusal::Unavailable);
        }
        Ok(())
    }

    /// Records that a copy ends where its writer's does.
    pub(super) fn note_verified(&self, stream: StreamId, term: u64) {
        if self.is_in_doubt.get()
            && let Some(verified) = self.node.doubts().get_mut(&self.number)
        {
            verified.insert((stream, term));
        }
    }

    /// Ends the doubt if nothing depends on it, and stores the fences that the layout has stood in for.
    pub(super) fn review_doubt(&self, document: &Document) {
        if !self.is_in_doubt.get() {
            return;
        }
        let is_own = |stream: &StreamId| self.holds(*stream);
        let has_early_claim = document.layout.logs.iter().any(|(stream, log)| {
            is_own(stream)
                && log.claim.as_ref().is_some_and(|it| self.node.is_in_doubt(*stream, it.term))
        });
        if has_early_claim || self.node.doubted_logs(document).iter().any(is_own) {
            return;
        }
        let mut are_synced = true;
        for (stream, (replica, ticket)) in self.replicas.borrow_mut().iter_mut() {
            let active = document.layout.active(*stream).map_or(0, |active| active.term);
            if replica.fence < active {
                replica.fence = active;
                *ticket = self.put(Key::Replica(*stream), replica.header());
            }
            are_synced &= self.records.borrow().is_synced(*ticket);
        }
        if are_synced {
            self.node.doubts().remove(&self.number);
            self.is_in_doubt.set(false);
            self.is_tail_outdated.set(true);
            self.has_work.notify_one();
        }
    }
}
