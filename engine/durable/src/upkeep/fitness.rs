//! Judges whether this node can work, by what it has recently done: synced its store, read the layout, and
//! uploaded (`uploads`).
//! Times are sums of ticks, so a pause of the whole process is blamed on neither.

use std::cell::Ref;
use std::time::Duration;

use super::contact::Contact;
use crate::{Impairment, Local, View};

/// A write and sync that takes so long has hung. Requests to the store have timed out by then.
const STALL_MAX: Duration = Duration::from_secs(10);
/// A hung store works again after so long without a stall of half that limit.
const RECOVERY_TIME: Duration = Duration::from_secs(10);
/// How often an idle store is made to sync.
const PROBE_INTERVAL: Duration = Duration::from_secs(5);
/// The layout is read every 5 s, so a longer gap than this means that a read has failed.
const ORIGIN_GAP_MAX: Duration = Duration::from_secs(7);
/// How long this node must have missed the origin, and another member must have reached it without a gap. That is longer
/// than a read's time limit and interval, so all members notice the start and the end of an outage within it.
const ORIGIN_COMPARISON_TIME: Duration = Duration::from_secs(16);

/// A counter, and for how long it has not changed.
#[derive(Clone, Copy, Default)]
struct Progress {
    count: u64,
    unchanged_for: Duration,
}

impl Progress {
    fn observe(&mut self, count: u64, elapsed: Duration) {
        if count == self.count {
            self.unchanged_for += elapsed;
        } else {
            *self = Progress { count, unchanged_for: Duration::ZERO };
        }
    }
}

#[derive(Default)]
pub(super) struct Fitness {
    lanes: Vec<Progress>,
    /// How long the store must still work before it stops counting as hung.
    recovery_left: Duration,
    origin: Progress,
    origin_steady_for: Duration,
    lacks_origin: bool,
    cannot_upload: bool,
}

impl Fitness {
    pub(super) fn tick(
        &mut self,
        local: &Local,
        view: &View,
        contacts: &[Ref<'_, Contact>],
        elapsed: Duration,
    ) {
        if !local.node.is_recovered() {
            return;
        }
        let before = self.impairment();
        self.watch_store(local, view, elapsed);
        self.watch_origin(local, view, contacts, elapsed);
        self.cannot_upload = local.node.failed_uploads().is_own_fault;
        match self.impairment() {
            impairment if impairment == before => {}
            Some(impairment) => tracing::error!("{}", impairment.explanation()),
            None => tracing::info!("this node can hold write-back logs again"),
        }
    }

    pub(super) fn impairment(&self) -> Option<Impairment> {
        if !self.recovery_left.is_zero() {
            return Some(Impairment::HungStore);
        }
        (self.lacks_origin || self.cannot_upload).then_some(Impairment::NoOrigin)
    }

    pub(super) fn has_steady_origin(&self) -> bool {
        self.origin_steady_for >= ORIGIN_COMPARISON_TIME
    }

    /// Whether the last read of the layout has failed.
    pub(super) fn misses_origin(&self) -> bool {
        self.origin.unchanged_for > ORIGIN_GAP_MAX
    }

    fn watch_store(&mut self, local: &Local, view: &View, elapsed: Duration) {
        self.lanes.resize(local.node.lane_activity.len(), Progress::default());
        let mut longest_stall = Duration::ZERO;
        for (progress, activity) in self.lanes.iter_mut().zip(&local.node.lane_activity) {
            let (changes, is_busy) = activity.read();
            progress.observe(changes, elapsed);
            if is_busy {
                longest_stall = longest_stall.max(progress.unchanged_for);
            }
        }
        let limit = if self.recovery_left.is_zero() { STALL_MAX } else { STALL_MAX / 2 };
        self.recovery_left = match longest_stall >= limit {
            true => RECOVERY_TIME,
            false => self.recovery_left.saturating_sub(elapsed),
        };
        let is_idle = self.lanes.iter().all(|lane| lane.unchanged_for >= PROBE_INTERVAL);
        if is_idle && !view.layout.logs.is_empty() {
            local.lanes.borrow()[&0].request_sync();
        }
    }

    fn watch_origin(
        &mut self,
        local: &Local,
        view: &View,
        contacts: &[Ref<'_, Contact>],
        elapsed: Duration,
    ) {
        self.origin.observe(local.keeper.origin_responses.get(), elapsed);
        if !self.misses_origin() {
            self.origin_steady_for += elapsed;
            self.lacks_origin = false;
            return;
        }
        self.origin_steady_for = Duration::ZERO;
        let is_reached_by_others = contacts.iter().any(|contact| {
            contact.has_recent_answer(local.now())
                && contact.condition().is_some_and(|condition| condition.has_steady_origin)
        });
        let may_have_logs = !view.is_known || !view.layout.logs.is_empty();
        // This lasts until the node's own next success, so a later outage of the origin changes nothing.
        self.lacks_origin |= may_have_logs
            && is_reached_by_others
            && self.origin.unchanged_for >= ORIGIN_COMPARISON_TIME;
    }
}

impl Impairment {
    /// What it means for this node, and what to do.
    pub fn explanation(self) -> &'static str {
        match self {
            Impairment::HungStore => {
                "writes to the write-back store hang, so this node gives up its logs and is not \
                 ready; check the disk of write_back.path"
            }
            Impairment::NoOrigin => {
                "this node cannot read the write-back layout or cannot upload, although other \
                 members can, so it gives up its logs and is not ready; check its route to the \
                 origin, and that its credentials may read and write"
            }
        }
    }
}
