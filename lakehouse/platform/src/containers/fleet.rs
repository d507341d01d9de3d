//! What is known about one container: its versions, its replicas and its demand. There is no I/O here.
//!
//! ```text
//! Queued ◀─▶ Starting ─▶ Ready ◀─▶ Draining ─▶ Stopping
//!               ▲          ↕          └─▶ Suspending ─▶ Frozen, Idle, or a snapshot without a replica
//!               │      Unhealthy                          │
//!               └─────────────────────────────────────────┘
//! ```

use std::sync::Arc;

use serde::Serialize;
use tokio::time::Instant;

use super::peak::Peak;
use super::service::Endpoint;
use super::version::Version;
use crate::shared::record::{Container, Placement, Shape};
use crate::shared::registry::{Revision, State};
use crate::shared::services::capacity::Resources;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Mode {
    Active,
    Paused,
    Undeployed,
    /// The leader's term is ending.
    Closing,
}

impl Mode {
    pub(crate) fn of(revision: &Revision) -> Mode {
        match (&revision.record.container, revision.state) {
            (Some(_), State::Active) => Mode::Active,
            (Some(_), State::Paused) => Mode::Paused,
            _ => Mode::Undeployed,
        }
    }
}

/// The first four are in the order in which surplus replicas are given up.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Phase {
    /// It waits for room in the allocation.
    Queued,
    /// It is being started, restored or thawed.
    Starting,
    /// It was ready, and gets no requests until it passes a health check.
    Unhealthy,
    Ready,
    /// It finishes its requests, and gets no more, except those of [sessions](Fleet::keeps_sessions).
    Draining,
    Suspending,
    Frozen,
    /// It could not be suspended, and keeps running.
    Idle,
    Stopping,
}

impl Phase {
    /// Whether it takes requests, or is expected to.
    pub(crate) fn is_active(self) -> bool {
        self <= Phase::Ready
    }
}

pub(super) struct Replica {
    pub number: u64,
    /// Its name in logs and credentials. It is empty until the replica's task has chosen it.
    pub id: String,
    /// The number of its [`Version`].
    pub version: i64,
    /// The newest revision of that version.
    pub revision: Arc<Revision>,
    pub phase: Phase,
    pub phase_since: Instant,
    pub created_at: Instant,
    pub in_flight: usize,
    /// When its last request with session affinity ended.
    pub session_used_at: Option<Instant>,
    /// Whether it has passed its last health check, and has refused no connection since.
    is_healthy: bool,
    pub reserved: Resources,
    /// Requests wait for new ceilings, since they may need the memory.
    pub is_resizing: bool,
    /// The cluster is ending its Pod, so it needs a replacement and never serves again.
    pub is_evicted: bool,
    /// Why its last health check failed.
    pub problem: Option<String>,
    /// Set before it is first ready.
    pub endpoint: Option<Arc<Endpoint>>,
}

impl Replica {
    pub(crate) fn enter(&mut self, phase: Phase, now: Instant) {
        (self.phase, self.phase_since) = (phase, now);
    }
}

pub(super) struct Fleet {
    pub mode: Mode,
    pub latest: Version,
    /// The stateless version that serves until `latest` is healthy.
    pub previous: Option<Version>,
    pub replicas: Vec<Replica>,
    /// How many replicas the demand called for when it was last measured.
    pub wanted: usize,
    demand: Peak,
    used_at: Option<Instant>,
    replicas_created: u64,
}

impl Fleet {
    pub(crate) fn new(revision: &Arc<Revision>) -> Fleet {
        Fleet {
            mode: Mode::of(revision),
            latest: Version::new(revision),
            previous: None,
            replicas: Vec::new(),
            wanted: 0,
            demand: Peak::default(),
            used_at: None,
            replicas_created: 0,
        }
    }

    /// Takes the name's latest revision, which may be known already or of another kind.
    pub(crate) fn revise(&mut self, revision: &Arc<Revision>) {
        let was_undeployed = self.mode == Mode::Undeployed;
        self.mode = Mode::of(revision);
        if self.mode == Mode::Undeployed || revision.revision == self.latest.revision.revision {
            return;
        }
        if was_undeployed {
            (self.latest, self.previous) = (Version::new(revision), None);
        } else if let Some(rolled_back) = self.previous.take_if(|it| it.includes(revision)) {
            self.latest = rolled_back;
        } else if !self.latest.includes(revision) {
            let replaced = std::mem::replace(&mut self.latest, Version::new(revision));
            if replaced.has_served && !is_stateful(&replaced.revision) {
                self.previous = Some(replaced);
            }
        }
        if self.mode == Mode::Paused || is_stateful(revision) {
            self.previous = None;
        }
        self.latest.adopt(revision);
        for replica in self.replicas.iter_mut().filter(|it| it.version == self.latest.number) {
            replica.is_resizing |= revision.record.placement == Placement::Local
                && ceilings(revision) != ceilings(&replica.revision);
            replica.revision = Arc::clone(revision);
        }
    }

    pub(crate) fn close(&mut self) {
        self.mode = Mode::Closing;
    }

    /// Sets `wanted`. `requests` is the most that were in flight or waiting at once since the last call.
    pub(crate) fn measure(&mut self, requests: usize, now: Instant) {
        if requests > 0 {
            self.used_at = Some(now);
        }
        let idle = settings(&self.latest.revision).idle();
        if self.mode == Mode::Active && self.used_at.is_some_and(|at| now - at < idle) {
            let peak = self.demand.record(now, requests as u64);
            self.wanted = self.replicas_for(peak as usize);
        } else {
            (self.wanted, self.demand, self.used_at) = (0, Peak::default(), None);
        }
    }

    pub(crate) fn replicas_for(&self, requests: usize) -> usize {
        let settings = settings(&self.latest.revision);
        let count = requests.div_ceil(settings.requests_per_replica as usize);
        count.clamp(1, settings.replicas_max as usize)
    }

    pub(crate) fn in_flight(&self) -> usize {
        self.replicas.iter().map(|it| it.in_flight).sum()
    }

    pub(crate) fn count(&self, phase: Phase) -> usize {
        self.replicas.iter().filter(|it| it.phase == phase).count()
    }

    /// The replica for the next request.
    pub(crate) fn choose(&mut self) -> Option<&mut Replica> {
        self.available().min_by_key(|it| it.in_flight)
    }

    /// The replica of a client's session, if it still takes requests.
    pub(crate) fn choose_again(&mut self, id: &str) -> Option<&mut Replica> {
        match self.replicas.iter().position(|it| it.id == id && self.keeps_sessions(it)) {
            Some(index) => self.replicas.get_mut(index),
            None => {
                self.available().find(|it| it.id == id && settings(&it.revision).session_affinity)
            }
        }
    }

    /// Whether a replica drains only because there is less load, and so still serves the clients that are bound to it.
    pub(crate) fn keeps_sessions(&self, replica: &Replica) -> bool {
        let is_surplus = replica.phase == Phase::Draining
            && replica.version == self.latest.number
            && self.wanted > 0;
        is_surplus
            && replica.is_healthy
            && !replica.is_evicted
            && settings(&replica.revision).session_affinity
    }

    fn available(&mut self) -> impl Iterator<Item = &mut Replica> {
        let (latest, previous) = (self.latest.number, self.previous.as_ref().map(|it| it.number));
        let serves = move |it: &Replica| it.version == latest || Some(it.version) == previous;
        let ready =
            self.replicas.iter_mut().filter(move |it| it.phase == Phase::Ready && serves(it));
        ready.filter(|it| !it.is_resizing && !it.is_evicted)
    }

    pub(crate) fn find(&mut self, number: u64) -> Option<&mut Replica> {
        self.replicas.iter_mut().find(|it| it.number == number)
    }

    pub(crate) fn version(&mut self, number: i64) -> Option<&mut Version> {
        self.previous.iter_mut().chain([&mut self.latest]).find(|it| it.number == number)
    }

    /// Adds a replica of the latest or previous version, and returns its number.
    pub(crate) fn add(&mut self, version: i64, now: Instant) -> u64 {
        let revision = Arc::clone(&self.version(version).expect("no other is started").revision);
        assert!(self.replicas.is_empty() || !is_stateful(&revision), "a second stateful instance");
        self.replicas_created += 1;
        self.replicas.push(Replica {
            number: self.replicas_created,
            id: String::new(),
            version,
            revision,
            phase: Phase::Starting,
            phase_since: now,
            created_at: now,
            in_flight: 0,
            session_used_at: None,
            is_healthy: false,
            reserved: Resources::default(),
            is_resizing: false,
            is_evicted: false,
            problem: None,
            endpoint: None,
        });
        self.replicas_created
    }

    /// Notes a passed health check. The first one of the latest version makes it take over.
    pub(crate) fn mark_healthy(&mut self, number: u64, now: Instant) {
        let Some(replica) = self.find(number) else { return };
        (replica.problem, replica.is_healthy) = (None, true);
        if !matches!(replica.phase, Phase::Starting | Phase::Unhealthy) {
            return;
        }
        replica.enter(Phase::Ready, now);
        let version = replica.version;
        if version == self.latest.number {
            self.previous = None;
        }
        if let Some(version) = self.version(version) {
            version.mark_healthy(now);
        }
    }

    /// Keeps further requests from a replica.
    pub(crate) fn mark_unhealthy(&mut self, number: u64, now: Instant) {
        let Some(replica) = self.find(number) else { return };
        replica.is_healthy = false;
        if replica.phase == Phase::Ready {
            replica.enter(Phase::Unhealthy, now);
        }
    }

    /// Forgets a replica whose processes have ended, with the cause if it failed.
    pub(crate) fn remove(&mut self, number: u64, failure: Option<String>, now: Instant) {
        let index = self.replicas.iter().position(|it| it.number == number);
        let replica = self.replicas.remove(index.expect("a replica ends once"));
        if let (Some(cause), Some(version)) = (failure, self.version(replica.version)) {
            version.fail(&replica, cause, now);
        }
        // They get time to take the freed room, before more is made for them.
        for queued in self.replicas.iter_mut().filter(|it| it.phase == Phase::Queued) {
            queued.phase_since = now;
        }
    }
}

pub(super) fn settings(revision: &Revision) -> &Container {
    revision.record.container.as_ref().expect("a fleet has only revisions of containers")
}

pub(super) fn is_stateful(revision: &Revision) -> bool {
    settings(revision).shape == Shape::Stateful
}

pub(super) fn ceilings(revision: &Revision) -> Resources {
    Resources::of(&revision.record)
}
