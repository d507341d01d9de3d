//! Tracks the write-back layout that each member uses. A member without the layout of a policy cannot tell which keys
//! are dirty. It therefore must not trust the origin for any key, and other members must not trust its responses.

use nilas_net::peer::LayoutUse;

use super::{Cluster, lock};

/// This node's layout, and the layout that it lacks.
#[derive(Default)]
pub(super) struct Layouts {
    own: Option<LayoutUse>,
    /// A layout with a policy that this node does not use.
    missing: Option<[u8; 16]>,
}

impl Layouts {
    /// Updates `missing` from the reports of the live peers. Dirty keys outlast the members that reported their policy,
    /// so a layout stays missing until the report of a live member supersedes it.
    fn review(&mut self, reports: &[LayoutUse]) {
        let is_foreign = |report: &&LayoutUse| {
            report.has_policy == Some(true) && self.own.is_none_or(|own| own.id != report.id)
        };
        let is_superseded = |id: &[u8; 16]| {
            let mut all = reports.iter().chain(&self.own);
            all.any(|it| it.has_policy.is_some_and(|has_policy| has_policy || it.id == *id))
        };
        let reported = reports.iter().find(is_foreign).map(|report| report.id);
        self.missing = reported.or(self.missing.filter(|id| !is_superseded(id)));
    }

    /// Whether a peer knows of every key that this node knows may be dirty.
    fn are_shared_by(&self, report: Option<LayoutUse>) -> bool {
        self.own.is_none_or(|own| {
            own.has_policy == Some(false) || report.is_some_and(|report| report.id == own.id)
        })
    }
}

impl Cluster {
    /// Whether other members have a write-back policy in a layout that this node does not use.
    pub fn is_write_back_missing(&self) -> bool {
        lock(&self.layouts).missing.is_some()
    }

    /// Sets this node's layout, and tells the members.
    pub fn set_layout(&self, layout: LayoutUse) {
        let before = lock(&self.layouts).own.replace(layout);
        if before != Some(layout) {
            self.review_layouts();
            self.view().peers().for_each(|peer| peer.wake.notify_one());
        }
    }

    pub(crate) fn layout(&self) -> Option<LayoutUse> {
        lock(&self.layouts).own
    }

    /// Whether a peer's mappings and refusals take account of dirty keys.
    pub(crate) fn shares_layout_with(&self, incarnation: u64) -> bool {
        let report = self.received().layout(incarnation);
        lock(&self.layouts).are_shared_by(report)
    }

    /// To be called when the members or their reports have changed.
    pub(crate) fn review_layouts(&self) {
        let mut layouts = lock(&self.layouts);
        let (view, received) = (self.view(), self.received());
        let reports = view.peers().filter_map(|peer| received.layout(peer.incarnation));
        layouts.review(&reports.collect::<Vec<_>>());
    }
}

#[cfg(test)]
mod tests;
