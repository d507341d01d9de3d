//! Lets go of stores that a log no longer needs. A short term drops its fallback's copies once the origin has all that it
//! inherited. The takeover loop runs that, so it does not race with this node's own claims.

use std::rc::Rc;

use futures_util::future::join_all;
use nilas_ec::StreamId;
use nilas_ec::layout::{Fallback, LogEntry};

use super::{LayoutError, Takeovers};
use crate::fleet::Stage;
use crate::{Local, Log};

impl Local {
    /// Whether a log has a copy in this node's store that may be needed, or may get one there. Only for the first shard.
    pub fn has_logs(&self) -> bool {
        let (view, own) = (self.node.view(), self.node.superblock.store);
        // A claim may still be activated, and does not name its replicas.
        let is_here = |log: &LogEntry| {
            let is_live = |owner| view.directory.is_reachable(owner);
            log.claim.as_ref().is_some_and(|it| it.owner.store == own || is_live(&it.owner))
                || log.active.iter().flat_map(|term| &term.replicas).any(|it| it.store == own)
        };
        // The fragments that a fallback names may be in any store.
        let document = self.node.document();
        !view.is_known
            || view.layout.revision < self.node.peer_revision.get()
            || self.takeovers.get() == Takeovers::UnderWay
            || view.layout.logs.values().any(is_here)
            || !self.node.own_deposits().is_empty()
            || document.guards.fallbacks.values().any(|fallback| fallback.copies().is_some())
    }

    /// Keeps this node from ever getting a log or a replica again, unless it [has logs](Local::has_logs). Returns whether
    /// it did. Only for the first shard.
    pub fn end_takeovers(&self) -> bool {
        if self.takeovers.get() != Takeovers::Ended {
            // Refused first, so that any append that got in before has reported its revision.
            self.node.set_retired(true);
            if self.has_logs() {
                self.node.set_retired(false);
                return false;
            }
            self.takeovers.set(Takeovers::Ended);
            self.node.advance(Stage::Retired);
        }
        true
    }
}

/// The logs of all shards that `select` picks, with their terms.
async fn collect_logs(local: &Local, select: fn(&Local, &Log) -> bool) -> Vec<(StreamId, u64)> {
    let shards = (0..local.node.mailboxes.shards()).map(|shard| {
        local.node.mailboxes.run(shard, move |local| async move {
            let logs: Vec<Rc<Log>> = local.logs.borrow().values().cloned().collect();
            let selected = logs.iter().filter(|log| !log.is_closed() && select(&local, log));
            selected.map(|log| (log.stream(), log.term().term)).collect::<Vec<_>>()
        })
    });
    join_all(shards).await.into_iter().flatten().flatten().collect()
}

/// Records which short terms have nothing left that the origin lacks.
pub(super) async fn release_fallbacks(local: &Local) -> Result<(), LayoutError> {
    let document = local.node.document();
    let needs_release = |(stream, log): (&StreamId, &LogEntry)| {
        log.active.as_ref().is_some_and(|active| active.is_short(log.tolerate))
            && document.guards.fallbacks.get(stream) != Some(&Fallback::Empty)
    };
    if !document.layout.logs.iter().any(needs_release) {
        return Ok(());
    }
    let clean = collect_logs(local, |_, log| log.is_clean_for_good()).await;
    let releasing = local.update_document(|layout, guards| {
        for (stream, term) in &clean {
            // A claimant may have read the fallback, and would write it back.
            let log = layout.logs.get(stream).filter(|log| log.claim.is_none());
            if log.and_then(|log| log.active.as_ref()).is_some_and(|it| it.term == *term) {
                guards.fallbacks.insert(*stream, Fallback::Empty);
            }
        }
    });
    releasing.await.map(drop)
}
