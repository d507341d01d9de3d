//! Closes a named log clean when its stores are going away and it cannot move to others.
//!
//! A node that stops may lose its disk. Usually its logs move to members that stay. If too few do, or none wants the log,
//! the bucket has to take the place of the stores:
//!
//! 1. The writer **seals** the log, so that nothing more is acknowledged.
//! 2. The log's user **uploads** all that was acknowledged.
//! 3. The writer **removes the active term** from the layout, unless a later one was activated meanwhile. The log then
//!    needs no store, and any nodes can start its next term.
//!
//! Until step 3 the replicas keep every acknowledged record, so a crash at any point loses nothing.
//!
//! The layout notes who has closed the log ([`ClosedLog`]), until the next term is activated. A writer that stays keeps the
//! sealed log in memory, and its clients wait. If the note is still its own when enough nodes are back, nobody else has
//! written to the log, and it continues as after any change of replicas.
//!
//! If the log is open nowhere, as after its owner's death, one store that has a copy claims a term, and fences and reads the
//! copies as in a takeover. It then goes through the same steps, and never activates that term, so it needs no second node.
//!
//! The takeover loop runs all this, so it does not race with this node's own claims.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::join_all;
use nilas_base::Monotonic;
use nilas_ec::layout::{ClosedLog, LogEntry, Term};
use nilas_ec::placement::{Presence, Urgency};
use nilas_ec::{Holder, StreamId};

use super::LayoutError;
use crate::{Local, Log, View};

/// How long an uploaded log is left to a staying node that is taking it over. A close would make that node start again.
const TAKEOVER_WAIT: Duration = Duration::from_secs(2);

/// What this node has to do for a named log that depends on a store that is going away.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Duty {
    /// Start a term on nodes that stay.
    Move,
    /// Close it clean.
    Close,
}

/// A sealed log whose acknowledged records are all in the bucket.
struct Uploaded {
    stream: StreamId,
    term: Term,
    records: Vec<Bytes>,
}

impl Local {
    /// `is_open` says whether the log is open on this node.
    pub(super) fn duty(
        &self,
        view: &View,
        (stream, entry): (StreamId, &LogEntry),
        is_open: bool,
    ) -> Option<Duty> {
        let active = entry.active.as_ref().filter(|_| entry.name.is_some())?;
        let mut deposits = self.node.deposits_of(stream);
        deposits.retain(|(_, copy)| copy.term == active.term);
        let recipients = deposits.iter().filter_map(|(it, _)| view.directory.find(*it)?.holder());
        let holders: Vec<Holder> = active.replicas.iter().cloned().chain(recipients).collect();
        let own = holders.iter().find(|it| it.store == self.node.superblock.store)?;
        let is_broken = self.node.is_failed() || self.node.condition().is_hung();
        // The records of a broken store are still in the writer's memory, and for a `local` log nowhere else.
        if is_open && active.replicas.len() == 1 && is_broken {
            return Some(Duty::Close);
        }
        let has_left = |replica: &Holder| {
            !view.directory.is_reachable(replica)
                && deposits.iter().any(|(_, copy)| copy.store == replica.store)
        };
        if !active.replicas.iter().any(|it| self.has_finished_serving(it) || has_left(it)) {
            return None;
        }
        // The owner is the first replica.
        let works = |it: &&Holder| {
            matches!(view.directory.presence(it), Presence::Present | Presence::Draining)
                && self.impairment_of(&it.node).is_none()
        };
        if !is_open && holders.iter().find(works) != Some(own) {
            return None;
        }
        let can_move = !self.has_finished_serving(own) && self.can_hand_over(entry);
        Some(if can_move { Duty::Move } else { Duty::Close })
    }

    /// The takeover of a log that this node has to close and does not have open, if it can be recovered.
    pub(super) fn takeover_for_upload(
        &self,
        view: &View,
        stream: StreamId,
        entry: &LogEntry,
    ) -> Option<(Urgency, Vec<Holder>)> {
        let own = view.directory.find(self.node.superblock.store)?.holder()?;
        let can_upload = self.user(entry.name.as_ref()).is_some() && self.node.can_recover(stream);
        can_upload.then(|| (Urgency::Now, vec![own]))
    }

    /// Whether this node has uploaded a named log, and only has yet to change the layout. Only for the first shard.
    pub fn is_ready_to_close(&self, stream: StreamId) -> bool {
        self.closer.uploaded_since.borrow().contains_key(&stream)
    }

    /// How soon a node that stands by with some urgency takes a log over. A log that is not urgent, such as a device's,
    /// has clients that a takeover would cut off.
    pub(super) fn standby_urgency(
        &self,
        stream: StreamId,
        entry: &LogEntry,
        urgency: Urgency,
    ) -> Option<Urgency> {
        let is_other = |holder: &Holder| holder.store != self.node.superblock.store;
        if let Some(Term { owner, .. }) = &entry.active {
            let is_drained = (self.is_drained(owner) || self.is_listed_as_draining(owner))
                && self.impairment_of(&owner.node).is_none();
            let is_serving = is_other(owner)
                && (is_drained || self.is_leaving(owner))
                && !self.has_finished_serving(owner);
            return (urgency == Urgency::Now || !is_serving).then_some(urgency);
        }
        let (document, view) = (self.node.document(), self.node.view());
        let Some(owner) = document.last_writer(stream) else {
            return Some(urgency);
        };
        let may_continue =
            is_other(owner) && view.directory.find(owner.store).is_some_and(|it| !it.is_draining);
        Some(if may_continue { urgency } else { Urgency::Now })
    }

    /// Seals this shard's logs that have to be closed, and returns those that are ready for it.
    fn seal_logs(self: &Rc<Self>, due: &[StreamId]) -> Vec<Uploaded> {
        for log in due.iter().filter_map(|stream| self.open_log(*stream)) {
            log.seal(self);
        }
        let uploaded = |log: &Rc<Log>| {
            let records = log.closing_records()?;
            Some(Uploaded { stream: log.stream(), term: (*log.term()).clone(), records })
        };
        self.logs.borrow().values().filter(|log| !log.is_closed()).filter_map(uploaded).collect()
    }
}

/// The first shard's state of the closes.
#[derive(Default)]
pub(crate) struct Closer {
    /// Since when each log has been ready to be closed.
    uploaded_since: RefCell<BTreeMap<StreamId, Monotonic>>,
}

impl Closer {
    /// Takes each log as far through the steps as it can go now.
    pub(super) async fn advance(&self, local: &Local) -> Result<(), LayoutError> {
        if !local.node.view().layout.has_named_logs() {
            return Ok(());
        }
        let uploaded = self.find_ready(local).await;
        let is_abandoned = |entry: &LogEntry| {
            let claimant = entry.claim.as_ref().map(|claim| &claim.owner);
            let own = claimant.filter(|it| it.store == local.node.superblock.store);
            entry.name.is_some()
                && entry.active.is_none()
                && own.is_some_and(|own| local.is_leaving(own) || !local.can_hand_over(entry))
        };
        if uploaded.is_empty() && !local.node.view().layout.logs.values().any(is_abandoned) {
            return Ok(());
        }
        let closing = local.update_document(|layout, guards| {
            for Uploaded { stream, term, records } in &uploaded {
                let Some(entry) = layout.logs.get_mut(stream) else { continue };
                // The sealed log has every record that was acknowledged up to its own term.
                if entry.active.take_if(|active| active.term <= term.term).is_some() {
                    // A claimant may be reading the copies, which the stores now drop.
                    entry.claim = None;
                    entry.accepts_loss = false;
                    let closed = ClosedLog {
                        owner: Some(term.owner.clone()),
                        records: records.iter().map(|record| record.to_vec()).collect(),
                        ..ClosedLog::default()
                    };
                    guards.closed.insert(*stream, closed);
                }
            }
            // A claim names no replicas, so it keeps every stopping node waiting.
            for entry in layout.logs.values_mut().filter(|entry| is_abandoned(entry)) {
                entry.claim = None;
            }
        });
        closing.await.map(drop)
    }

    async fn find_ready(&self, local: &Local) -> Vec<Uploaded> {
        let view = local.node.view();
        let logs = view.layout.logs.iter();
        let due =
            logs.filter(|(it, entry)| local.duty(&view, (**it, entry), true) == Some(Duty::Close));
        let due: Vec<StreamId> = due.map(|(stream, _)| *stream).collect();
        let shards = (0..local.node.mailboxes.shards()).map(|shard| {
            let due = due.clone();
            local.node.mailboxes.run(shard, move |local| async move { local.seal_logs(&due) })
        });
        let mut uploaded: Vec<_> = join_all(shards).await.into_iter().flatten().flatten().collect();
        let (earlier, now) = (self.uploaded_since.take(), local.now());
        uploaded.retain(|Uploaded { stream, .. }| {
            let entry = view.layout.logs.get(stream).filter(|entry| entry.active.is_some());
            let Some(entry) = entry else { return false };
            let since = earlier.get(stream).copied().unwrap_or(now);
            self.uploaded_since.borrow_mut().insert(*stream, since);
            let is_moving = entry.claim.as_ref().is_some_and(|claim| {
                claim.owner.store != local.node.superblock.store
                    && view.directory.presence(&claim.owner) == Presence::Present
            });
            !is_moving || now.since(since) >= TAKEOVER_WAIT
        });
        uploaded
    }
}
