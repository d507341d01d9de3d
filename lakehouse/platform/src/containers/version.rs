//! Groups a container's revisions into versions, and keeps the backoff of each.

use std::sync::Arc;
use std::time::Duration;

use nilas_base::doubled;
use nilas_launcher::Suspension;
use tokio::time::Instant;

use super::fleet::{Phase, Replica, ceilings, is_stateful, settings};
use crate::shared::registry::Revision;

/// The pause after a failure. It doubles with each further one.
const BACKOFF_MIN: Duration = Duration::from_secs(1);
const BACKOFF_MAX: Duration = Duration::from_secs(30);
/// Earlier failures are forgotten after this much time in good health.
const STABLE_AFTER: Duration = Duration::from_secs(10);

/// Revisions that the same replicas can serve, such as two that differ only in `idle`.
pub(super) struct Version {
    /// That of its first revision.
    pub number: i64,
    /// The newest.
    pub revision: Arc<Revision>,
    /// How its instance was last suspended, which may be worse than what the machine offers.
    pub suspension: Option<Suspension>,
    /// Whether a replica has ever been ready.
    pub has_served: bool,
    failure: Option<Failure>,
}

struct Failure {
    cause: String,
    /// Of the failures in a row.
    count: u32,
    at: Instant,
    retry_at: Instant,
    /// When a replica next became healthy.
    recovered_at: Option<Instant>,
}

impl Version {
    pub(crate) fn new(revision: &Arc<Revision>) -> Version {
        let revision = Arc::clone(revision);
        Version {
            number: revision.revision,
            revision,
            suspension: None,
            has_served: false,
            failure: None,
        }
    }

    /// A stateless replica is replaced for new ceilings or a new health check, so that a mistake in them causes no outage.
    pub(crate) fn includes(&self, other: &Revision) -> bool {
        let own = &self.revision;
        let is_checked_alike = settings(own).health == settings(other).health
            && settings(own).health_host == settings(other).health_host;
        own.instance_key() == other.instance_key()
            && (is_stateful(own) || (is_checked_alike && ceilings(own) == ceilings(other)))
    }

    /// Takes a revision that it includes. A deploy or resume ends the pause after a failure.
    pub(crate) fn adopt(&mut self, revision: &Arc<Revision>) {
        (self.revision, self.failure) = (Arc::clone(revision), None);
    }

    pub(crate) fn mark_healthy(&mut self, now: Instant) {
        self.has_served = true;
        if let Some(failure) = &mut self.failure {
            failure.recovered_at.get_or_insert(now);
        }
    }

    /// The cause of the last failure, unless a replica has become healthy since.
    pub(crate) fn error(&self) -> Option<&str> {
        self.failure.as_ref().filter(|it| it.recovered_at.is_none()).map(|it| it.cause.as_str())
    }

    pub(crate) fn is_backing_off(&self, now: Instant) -> bool {
        self.failure.as_ref().is_some_and(|it| now < it.retry_at)
    }

    /// Replicas that started together and fail together count once. A first crash is retried at once.
    pub(crate) fn fail(&mut self, replica: &Replica, cause: String, now: Instant) {
        let is_recent = |it: &&Failure| it.recovered_at.is_none_or(|at| now - at < STABLE_AFTER);
        let count = match self.failure.as_ref().filter(is_recent) {
            Some(earlier) if replica.created_at < earlier.at => return,
            Some(earlier) => earlier.count.saturating_add(1),
            None => u32::from(replica.phase <= Phase::Starting),
        };
        let pause = match count {
            0 => Duration::ZERO,
            _ => doubled(BACKOFF_MIN, count - 1, BACKOFF_MAX),
        };
        self.failure =
            Some(Failure { cause, count, at: now, retry_at: now + pause, recovered_at: None });
    }
}
