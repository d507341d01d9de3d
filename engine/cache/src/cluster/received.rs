//! The events that this node has received from other incarnations: the last event of each, their open writes and
//! purges, and the holds left by writes with an unknown outcome. This module detects gaps; `peer/apply` acts on the
//! cache.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use nilas_base::Monotonic;
use nilas_net::peer::{Control, LayoutUse, Progress, Scope};
use tokio::sync::{Mutex, Notify};

use super::millis;
use crate::object::purge_log::Purge;

/// Incarnations that are remembered; one more replaces the one that was heard from longest ago.
const SENDERS_MAX: usize = 4096;
/// Keys of open writes that are tracked one by one. A further write holds its whole bucket.
const OPEN_KEYS_MAX: usize = 65_536;
/// Keys whose holds are passed on one by one. A further hold is passed on for its whole bucket.
const HELD_KEYS_MAX: usize = 4096;
/// How long an event that a third node has seen may take to arrive from its sender, before it counts as missed.
const REPORT_GRACE: Duration = Duration::from_secs(1);

/// The state of all senders, and the holds to pass on.
#[derive(Default)]
pub(crate) struct Received {
    /// By incarnation.
    senders: BTreeMap<u64, Sender>,
    open_keys: usize,
    /// The expiry time of each hold. A key of `None` stands for the bucket.
    holds: BTreeMap<(String, Option<String>), Monotonic>,
}

/// A write or purge of another node that has not ended.
#[derive(Clone, Debug)]
pub(crate) enum Open {
    Write(Arc<Scope>),
    Purge(Purge),
}

/// One other incarnation.
#[derive(Default)]
pub(crate) struct Sender {
    /// The last event that was applied or given up; `None` before the first contact.
    pub seen: Option<u64>,
    /// The event at which the current connection has caught up; `None` without one.
    pub catches_up_at: Option<u64>,
    /// Held by the task that applies its events.
    pub turn: Arc<Mutex<()>>,
    /// Tells that task to stop.
    pub stop: Option<Arc<Notify>>,
    /// Whether it has connected since its open writes were last turned into holds.
    pub is_active: bool,
    /// The digest of its placement, as it last reported it.
    pub placement: Option<u64>,
    /// Its write-back layout, as it last reported it.
    pub layout: Option<LayoutUse>,
    open: BTreeMap<u64, Open>,
    /// The highest number that other nodes have reported.
    reported: u64,
    /// The reported number that was missing first, and since when.
    awaited: Option<(u64, Monotonic)>,
    /// Missed events up to this one have been treated as a gap.
    covered: u64,
    /// When its latest known event was received, in milliseconds of this node's clock; negative if before its start.
    heard_at_ms: i64,
}

impl Sender {
    /// Records that an event has been applied.
    pub(crate) fn advance(&mut self, number: u64, now: Monotonic) {
        if self.seen.is_none_or(|seen| number > seen) {
            (self.seen, self.heard_at_ms) = (Some(number), clock_ms(now));
        }
    }

    pub(crate) fn open_numbers(&self) -> Vec<u64> {
        self.open.keys().copied().collect()
    }

    fn known(&self) -> u64 {
        self.seen.unwrap_or(0).max(self.covered)
    }
}

fn clock_ms(now: Monotonic) -> i64 {
    (now.0 / 1_000_000) as i64
}

impl Received {
    pub(crate) fn sender(&mut self, incarnation: u64) -> &mut Sender {
        if self.senders.len() >= SENDERS_MAX
            && !self.senders.contains_key(&incarnation)
            && let Some((_, oldest)) = self.oldest_inactive()
        {
            self.senders.remove(&oldest);
        }
        self.senders.entry(incarnation).or_default()
    }

    fn oldest_inactive(&self) -> Option<(i64, u64)> {
        let inactive = self.senders.iter().filter(|(_, sender)| !sender.is_active);
        inactive.map(|(incarnation, sender)| (sender.heard_at_ms, *incarnation)).min()
    }

    /// The incarnations whose open writes and purges are in force.
    pub(crate) fn active(&self) -> Vec<u64> {
        self.senders.iter().filter(|(_, it)| it.is_active).map(|(id, _)| *id).collect()
    }

    /// Whether an incarnation is connected, and all that it had logged before has been applied.
    pub(crate) fn has_caught_up(&self, incarnation: u64) -> bool {
        let sender = self.senders.get(&incarnation);
        sender.is_some_and(|it| it.catches_up_at.is_some() && it.seen >= it.catches_up_at)
    }

    pub(crate) fn placement(&self, incarnation: u64) -> Option<u64> {
        self.senders.get(&incarnation)?.placement
    }

    pub(crate) fn layout(&self, incarnation: u64) -> Option<LayoutUse> {
        self.senders.get(&incarnation)?.layout
    }

    /// Records the start of a write or purge. Returns what to hold, or `None` if it is already open.
    pub(crate) fn begin(&mut self, incarnation: u64, number: u64, mut open: Open) -> Option<Open> {
        if self.sender(incarnation).open.contains_key(&number) {
            return None;
        }
        if let Open::Write(scope) = &mut open {
            if self.open_keys + key_count(scope) > OPEN_KEYS_MAX {
                *scope = Arc::new(Scope { bucket: scope.bucket.clone(), keys: None });
            }
            self.open_keys += key_count(scope);
        }
        self.sender(incarnation).open.insert(number, open.clone());
        Some(open)
    }

    /// Removes an open write or purge, and returns what it held.
    pub(crate) fn end(&mut self, incarnation: u64, number: u64) -> Option<Open> {
        let open = self.sender(incarnation).open.remove(&number)?;
        if let Open::Write(scope) = &open {
            self.open_keys -= key_count(scope);
        }
        Some(open)
    }

    /// How many writes and purges of other nodes are open.
    pub(crate) fn open_count(&self) -> usize {
        self.senders.values().map(|sender| sender.open.len()).sum()
    }

    /// Records a hold, to pass it on.
    pub(crate) fn note_hold(&mut self, scope: &Scope, until: Monotonic) {
        let mut extend = |key: Option<&String>| {
            let key = key.filter(|_| self.holds.len() < HELD_KEYS_MAX);
            if self.holds.len() < 2 * HELD_KEYS_MAX {
                let held = self.holds.entry((scope.bucket.clone(), key.cloned())).or_insert(until);
                *held = until.max(*held);
            }
        };
        match &scope.keys {
            Some(keys) => keys.iter().for_each(|key| extend(Some(key))),
            None => extend(None),
        }
    }

    /// What another node needs in case it missed events of a third: the holds, and how far each incarnation got.
    pub(crate) fn summary(&self, now: Monotonic) -> Vec<Control> {
        let holds = self.holds.iter().filter(|(_, until)| now < **until);
        let holds = holds.map(|((bucket, key), until)| {
            let scope = Scope { bucket: bucket.clone(), keys: key.clone().map(|key| vec![key]) };
            Control::Hold(scope, millis(until.since(now)).saturating_add(1))
        });
        let heard = self.senders.iter().filter(|(_, sender)| sender.known() > 0);
        let progress = heard.map(|(incarnation, sender)| Progress {
            incarnation: *incarnation,
            number: sender.known(),
            age_ms: clock_ms(now).saturating_sub(sender.heard_at_ms).max(0) as u64,
        });
        holds.chain([Control::Progress(progress.collect())]).collect()
    }

    /// Records the last event of an incarnation that another node has received.
    pub(crate) fn note_progress(&mut self, report: Progress, now: Monotonic, uptime: Duration) {
        let age_ms = i64::try_from(report.age_ms).unwrap_or(i64::MAX);
        let heard_at_ms = clock_ms(now).saturating_sub(age_ms);
        // Nothing that was learnt before this node's start is trusted. The eighth allows for clock drift.
        let is_before_start = Duration::from_millis(report.age_ms) > uptime + uptime / 8;
        let is_forgotten = self.senders.len() >= SENDERS_MAX
            && !self.senders.contains_key(&report.incarnation)
            && self.oldest_inactive().is_none_or(|(oldest_ms, _)| heard_at_ms <= oldest_ms);
        if is_before_start || is_forgotten {
            return;
        }
        let sender = self.sender(report.incarnation);
        if report.number > sender.known().max(sender.reported) {
            (sender.reported, sender.heard_at_ms) = (report.number, heard_at_ms);
            sender.awaited.get_or_insert((report.number, now));
        }
    }

    /// Drops expired holds, and says whether reported events have not arrived in time. They are then given up.
    pub(crate) fn find_gap(&mut self, now: Monotonic) -> bool {
        self.holds.retain(|_, until| now < *until);
        let mut has_gap = false;
        for sender in self.senders.values_mut() {
            let Some((number, since)) = sender.awaited else { continue };
            if sender.known() >= number {
                sender.awaited =
                    (sender.reported > sender.known()).then_some((sender.reported, now));
            } else if now.since(since) >= REPORT_GRACE {
                (sender.covered, sender.awaited, has_gap) = (sender.reported, None, true);
            }
        }
        has_gap
    }

    /// Whether another node has reported an event that has neither arrived nor been given up.
    pub(crate) fn awaits_events(&self) -> bool {
        self.senders.values().any(|sender| sender.reported > sender.known())
    }
}

fn key_count(scope: &Scope) -> usize {
    scope.keys.as_ref().map_or(0, Vec::len)
}

#[cfg(test)]
mod tests;
