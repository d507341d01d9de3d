//! Gives named logs the cluster's tolerance.
//!
//! A log's tolerance is a number in the layout. Changing that number is always safe: a takeover judges the old term by the
//! term's own quorum. A writer that sees a higher number confirms nothing more until it has started a term with enough
//! replicas. So all that is left to decide is when to change it, and any member may do that:
//!
//! - It **rises** as soon as enough members work, up to the cluster's tolerance.
//! - It **falls** if the cluster's tolerance does, or if too few members would remain after a drain. Only a drain says that
//!   a member will not come back. One that is dead or was stopped may, so the log waits for it instead of risking writes.
//!
//! A `quorum` log never falls below one, and a `local` one stays at zero. The layout tells a `local` log from one that is
//! only waiting for a second member by [`Guards::following`].

use std::collections::BTreeSet;

use nilas_ec::layout::{Guards, Layout, LogEntry};
use nilas_ec::{Durability, Holder, StreamId};

use super::LayoutError;
use crate::{Local, View};

impl Local {
    /// Records what the user has chosen for a log of `layout`. `None` leaves it to the cluster.
    pub(crate) fn apply_choice(
        &self,
        (layout, guards): (&mut Layout, &mut Guards),
        stream: StreamId,
        choice: Option<Durability>,
    ) {
        let log = layout.logs.get_mut(&stream).expect("the caller has found or added the log");
        log.tolerate = match choice {
            Some(Durability::Quorum) => log.tolerate.max(1),
            None if self.shard.cluster.is_some() => log.tolerate,
            Some(Durability::Local) | None => 0,
        };
        match choice {
            Some(_) => guards.following.remove(&stream),
            None => guards.following.insert(stream),
        };
        self.adjust_tolerances(layout, guards);
    }

    /// The named logs whose tolerance should change, each with the new one.
    fn due_tolerances(&self, layout: &Layout, guards: &Guards) -> Vec<(StreamId, u8)> {
        let (view, goal) = (self.node.view(), layout.tolerance());
        let due = layout.logs.iter().filter(|(stream, _)| stream.is_named());
        let due = due.filter_map(|(stream, log)| {
            let is_following = guards.following.contains(stream);
            if log.tolerate == 0 && !is_following {
                return None;
            }
            let wanted = self.wanted_tolerance(&view, log, goal).max(u8::from(!is_following));
            (wanted != log.tolerate).then_some((*stream, wanted))
        });
        due.collect()
    }

    fn wanted_tolerance(&self, view: &View, log: &LogEntry, goal: u8) -> u8 {
        let tolerance_of = |stores: usize| u8::try_from(stores.saturating_sub(1)).unwrap_or(goal);
        let staying = view.directory.ranked(0).into_iter().filter(|node| !node.is_draining);
        let working = staying.clone().filter(|node| node.is_responsive).count();
        // A policy with a tolerance of zero takes nothing away from a log.
        let raised = log.tolerate.min(goal.max(1)).max(goal.min(tolerance_of(working)));
        let replicas = log.active.iter().flat_map(|term| &term.replicas);
        let (drained, others): (Vec<&Holder>, _) = replicas.partition(|it| self.is_drained(it));
        let staying = staying.filter_map(|node| node.holder()).map(|holder| holder.store);
        let remaining: BTreeSet<_> = others.iter().map(|it| it.store).chain(staying).collect();
        match drained.is_empty() || working == 0 {
            true => raised,
            false => raised.min(tolerance_of(remaining.len())),
        }
    }

    fn adjust_tolerances(&self, layout: &mut Layout, guards: &Guards) {
        for (stream, tolerate) in self.due_tolerances(layout, guards) {
            assert!(
                tolerate <= layout.tolerance().max(1),
                "no log exceeds the cluster's tolerance"
            );
            layout.logs.entry(stream).and_modify(|log| log.tolerate = tolerate);
        }
    }
}

/// Runs in the takeover loop before its plans, so that a new log's first term has the right replicas.
pub(super) async fn follow_cluster(local: &Local) -> Result<(), LayoutError> {
    let document = local.node.document();
    if local.due_tolerances(&document.layout, &document.guards).is_empty() {
        return Ok(());
    }
    local.update_document(|layout, guards| local.adjust_tolerances(layout, guards)).await.map(drop)
}
