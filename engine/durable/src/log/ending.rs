//! How a partition's log ends without a fault: by a planned close, or for a short term by having nothing left that
//! needs its fallback.

use std::time::Duration;

use nilas_ec::layout::Document;

use super::{Log, RETRY_INTERVAL_MAX};
use crate::Local;

impl Log {
    /// Whether its term is short, and the layout still names the copies of an earlier one as its fallback. Nothing may be
    /// done meanwhile that would make it wrong to continue from those.
    pub fn has_fallback_copies(&self) -> bool {
        self.has_fallback_copies.get()
    }

    /// Says that its term is short, that the origin has all its versions, and that a confirmed record shows this. The
    /// layout then lets the fallback's copies go.
    pub fn note_clean_for_good(&self) {
        self.is_clean_for_good.set(true);
    }

    /// Whether that was said.
    pub fn is_clean_for_good(&self) -> bool {
        self.is_clean_for_good.get()
    }

    pub(super) fn follow_fallback(&self, document: &Document) {
        // A newer layout speaks of another term's fallback.
        match document.layout.active(self.stream) {
            Some(active) if active.term == self.term().term => {
                self.has_fallback_copies.set(document.fallback_term(self.stream).is_some());
            }
            _ => self.has_fallback_copies.set(true),
        }
    }

    /// Whether it takes no more calls.
    pub(crate) fn is_finishing(&self) -> bool {
        self.is_finishing.get()
    }

    /// Takes no more calls, and closes once its records are confirmed. Without a quorum, its own replica must do.
    pub(crate) async fn finish(&self, local: &Local, limit: Duration) {
        self.is_finishing.set(true);
        let (ticket, deadline) = (self.ticket(), local.now().after(limit));
        let is_settled = || {
            let (view, term) = (local.view(), self.term());
            let reachable = term.replicas.iter().filter(|it| view.directory.is_reachable(it));
            self.writer().has_quorum(ticket)
                || (reachable.count() < term.quorum && self.writer().has(0, ticket))
        };
        while !self.is_closed() && !is_settled() && local.now() < deadline {
            let _ = self.reactor.timeout(RETRY_INTERVAL_MAX, self.has_progress.notified()).await;
        }
        self.close();
    }
}
