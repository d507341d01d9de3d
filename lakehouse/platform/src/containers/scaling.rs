//! Decides which replicas start, drain, sleep and stop. [`Situation::next_step`] is a pure function.
//!
//! A new stateless version starts beside the previous one, with its own `replicas_max`. The previous one keeps its
//! replicas meanwhile. It gets further ones only if the new version fails or is slow to start.
//!
//! A stateful instance starts only when the container has no replica at all.

#[cfg(test)]
mod tests;

use std::cmp::Reverse;
use std::time::Duration;

use tokio::time::Instant;

use super::fleet::{Fleet, Mode, Phase, Replica, is_stateful, settings};
use super::version::Version;
use crate::shared::record::{OnIdle, Placement};
use crate::shared::services::capacity::Resources;

/// How long a replica of a replaced version may keep its requests and WebSockets.
const DRAIN_MAX: Duration = Duration::from_secs(15 * 60);
/// The same after a pause or undeploy, and if other requests wait for it to end. They wait for twice as long.
const URGENT_DRAIN_MAX: Duration = Duration::from_secs(30);
/// The same at the end of a term, when the gateway has waited for the requests already.
const CLOSING_DRAIN_MAX: Duration = Duration::from_millis(500);
/// How long a surplus replica waits for the next request of a session. Long polling sends that at once.
const SESSION_PAUSE_MAX: Duration = Duration::from_secs(10);
/// How long a pause or the end of a term waits for an instance that is waking, so that it can be suspended again.
const WAKE_WAIT_MAX: Duration = Duration::from_secs(30);
/// A new version that takes longer to start leaves the waiting requests to the previous one.
const TAKEOVER_WAIT_MAX: Duration = Duration::from_secs(30);
/// How long a new version waits for room before a replica of the previous one is stopped for it.
const ROOM_WAIT_MAX: Duration = Duration::from_secs(1);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Step {
    Start { version: i64 },
    Move { replica: u64, to: Phase },
}

/// Takes steps until none is left, and returns the numbers of the new replicas.
pub(super) fn settle(
    fleet: &mut Fleet,
    waiting: usize,
    shortfall: Resources,
    now: Instant,
) -> Vec<u64> {
    // A replica moves at most three times, and each of two versions starts at most what is wanted.
    let steps_max = 3 * fleet.replicas.len() + 2 * fleet.wanted;
    let mut added = Vec::new();
    for _ in 0..steps_max {
        match (Situation { fleet, waiting, shortfall, now }).next_step() {
            Some(Step::Start { version }) => added.push(fleet.add(version, now)),
            Some(Step::Move { replica, to }) => {
                fleet.find(replica).expect("a step names a replica of the fleet").enter(to, now);
            }
            None => break,
        }
    }
    added
}

struct Situation<'a> {
    fleet: &'a Fleet,
    /// The requests that have no replica yet.
    waiting: usize,
    /// What the allocation lacks for a replica of the latest version.
    shortfall: Resources,
    now: Instant,
}

impl Situation<'_> {
    fn next_step(&self) -> Option<Step> {
        let replicas = &self.fleet.replicas;
        let retirement = replicas.iter().filter(|it| self.is_obsolete(it)).find_map(retire);
        retirement
            .or_else(|| if self.is_single() { self.steer_instance() } else { self.scale() })
            .or_else(|| replicas.iter().find_map(|it| self.finish_draining(it)))
    }

    fn is_single(&self) -> bool {
        is_stateful(&self.fleet.latest.revision)
            || self.fleet.replicas.iter().any(|it| is_stateful(&it.revision))
    }

    fn is_obsolete(&self, replica: &Replica) -> bool {
        let Fleet { mode, latest, previous, .. } = self.fleet;
        let is_previous = previous.as_ref().is_some_and(|it| it.number == replica.version);
        *mode == Mode::Undeployed
            || replica.is_evicted
            || (replica.version != latest.number && !is_previous)
    }

    fn keeps_memory(&self, replica: &Replica) -> bool {
        !self.is_obsolete(replica) && settings(&replica.revision).on_idle == OnIdle::Suspend
    }

    fn replicas(&self, version: &Version) -> impl Iterator<Item = &Replica> {
        let number = version.number;
        self.fleet.replicas.iter().filter(move |it| it.version == number && !it.is_evicted)
    }

    fn active(&self, version: &Version) -> impl Iterator<Item = &Replica> {
        self.replicas(version).filter(|it| it.phase.is_active())
    }

    fn steer_instance(&self) -> Option<Step> {
        let Fleet { mode, latest, replicas, wanted, .. } = self.fleet;
        let is_wanted = *wanted > 0;
        if replicas.is_empty() && is_wanted && !latest.is_backing_off(self.now) {
            return Some(Step::Start { version: latest.number });
        }
        let instance = self.replicas(latest).next()?;
        let is_kept = match instance.phase {
            Phase::Frozen | Phase::Idle if is_wanted => return move_to(instance, Phase::Starting),
            Phase::Draining if is_wanted => return move_to(instance, Phase::Ready),
            Phase::Frozen => self.keeps_memory(instance) && *mode != Mode::Closing,
            Phase::Idle => self.keeps_memory(instance) && *mode == Mode::Active,
            // Stopping it because its client has left would lose the memory that is being restored.
            Phase::Starting | Phase::Unhealthy if *mode == Mode::Active => true,
            Phase::Starting => {
                self.keeps_memory(instance)
                    && (latest.has_served || *mode == Mode::Paused)
                    && self.now - instance.phase_since < WAKE_WAIT_MAX
            }
            _ => is_wanted,
        };
        if is_kept { None } else { retire(instance) }
    }

    fn scale(&self) -> Option<Step> {
        let Fleet { latest, previous, wanted, .. } = self.fleet;
        self.approach(latest, *wanted).or_else(|| {
            let previous = previous.as_ref()?;
            let is_slow =
                self.active(latest).any(|it| self.now - it.created_at >= TAKEOVER_WAIT_MAX);
            if is_slow || latest.error().is_some() {
                return self.approach(previous, *wanted);
            }
            let given_up = usize::from(self.must_make_room(previous));
            let kept = self.active(previous).count().saturating_sub(given_up);
            self.approach(previous, kept.min(*wanted))
        })
    }

    /// One step towards `count` active replicas of a version.
    fn approach(&self, version: &Version, count: usize) -> Option<Step> {
        let replicas_max = settings(&version.revision).replicas_max as usize;
        let (active, count) = (self.active(version).count(), count.min(replicas_max));
        if active > count {
            // The oldest has come furthest, and may be installing the packages that the others wait for.
            let worth = |it: &&Replica| (it.phase, it.in_flight, Reverse(it.number));
            return retire(self.active(version).min_by_key(worth)?);
        }
        if active == count {
            return None;
        }
        if let Some(draining) = self.replicas(version).find(|it| it.phase == Phase::Draining) {
            return move_to(draining, Phase::Ready);
        }
        // After a failure, one replica has to become healthy before more are started.
        let is_on_trial =
            version.error().is_some() && self.active(version).any(|it| it.phase <= Phase::Starting);
        let is_full = self.replicas(version).count() >= replicas_max;
        if is_on_trial || is_full || version.is_backing_off(self.now) {
            return None;
        }
        Some(Step::Start { version: version.number })
    }

    /// Whether the latest version can start only in the room that the previous one takes.
    fn must_make_room(&self, previous: &Version) -> bool {
        let latest = &self.fleet.latest;
        let is_stuck =
            |it: &Replica| it.phase == Phase::Queued && self.now - it.phase_since >= ROOM_WAIT_MAX;
        let held = self.replicas(previous).fold(Resources::default(), |sum, it| sum + it.reserved);
        previous.revision.record.placement == Placement::Local
            && self.replicas(latest).next().is_some()
            && self.replicas(latest).all(is_stuck)
            && self.replicas(previous).all(|it| it.phase.is_active())
            && self.shortfall.fits_in(held)
    }

    fn finish_draining(&self, replica: &Replica) -> Option<Step> {
        let awaits_session = self.fleet.keeps_sessions(replica)
            && replica.session_used_at.is_some_and(|at| self.now - at < SESSION_PAUSE_MAX);
        if replica.phase != Phase::Draining || awaits_session {
            return None;
        }
        if replica.in_flight == 0 {
            let to = if self.keeps_memory(replica) { Phase::Suspending } else { Phase::Stopping };
            return move_to(replica, to);
        }
        let is_in_the_way = self.is_single() || self.fleet.count(Phase::Queued) > 0;
        let limit = match self.fleet.mode {
            Mode::Closing => CLOSING_DRAIN_MAX,
            Mode::Paused | Mode::Undeployed => URGENT_DRAIN_MAX,
            Mode::Active if replica.version == self.fleet.latest.number => return None,
            Mode::Active if is_in_the_way && self.waiting > 0 => URGENT_DRAIN_MAX,
            Mode::Active => DRAIN_MAX,
        };
        if self.now - replica.phase_since < limit {
            None
        } else {
            move_to(replica, Phase::Stopping)
        }
    }
}

/// The step that takes a replica out of service, unless it is on its way out.
fn retire(replica: &Replica) -> Option<Step> {
    match replica.phase {
        Phase::Ready | Phase::Unhealthy => move_to(replica, Phase::Draining),
        Phase::Queued | Phase::Starting | Phase::Frozen | Phase::Idle => {
            move_to(replica, Phase::Stopping)
        }
        Phase::Draining | Phase::Suspending | Phase::Stopping => None,
    }
}

fn move_to(replica: &Replica, to: Phase) -> Option<Step> {
    Some(Step::Move { replica: replica.number, to })
}
