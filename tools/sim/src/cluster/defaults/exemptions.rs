//! The only cases in which a node with default settings may give a response that the origin no longer would. In each, an
//! earlier response of the origin still stands.
//!
//! 1. A range whose `If-Match` names the cached version is served for [`PINNED_TIME`].
//! 2. An identity's permission for a write-once file lasts for [`AUTHORISATION_TTL`].
//! 3. A write-once file that was overwritten or deleted is served until its next confirmation. That is due after
//!    [`AUTHORISATION_TTL`] and after a restart, and cannot take place while the origin is down.

use std::time::Duration;

use super::judge::Comparison;
use crate::cluster::history::Confirmation;
use crate::cluster::judge::BREAKER_TIME_MAX;
use crate::cluster::timeline::Period;
use crate::key::Nature;

const PINNED_TIME: Duration = Duration::from_secs(5);
const AUTHORISATION_TTL: Duration = Duration::from_secs(300);
/// A node counts both limits on its own clock, from when it has received the origin's response.
const DELIVERY_TIME_MAX: Duration = Duration::from_millis(500);
/// How long a member uses what the owner node has confirmed, even if that node ends meanwhile.
const LEASE_TIME: Duration = Duration::from_secs(3);

impl Comparison<'_> {
    /// Whether the read may still get the version that the origin confirmed then.
    pub(super) fn version_stands(&self, earlier: &Confirmation) -> bool {
        let is_due = !self.is_within(AUTHORISATION_TTL, earlier) || self.has_restarted(earlier);
        self.is_pinned_to(earlier) || (self.is_write_once() && (!is_due || self.is_in_outage()))
    }

    /// Whether the read may still get what the origin allowed then.
    pub(super) fn permission_stands(&self, earlier: &Confirmation) -> bool {
        earlier.identity == self.identity
            && (self.is_pinned_to(earlier)
                || (self.is_write_once() && self.is_within(AUTHORISATION_TTL, earlier)))
    }

    fn is_pinned_to(&self, earlier: &Confirmation) -> bool {
        let etag = self.history.writes[earlier.write.0].version.map(|version| version.etag());
        self.query.range.is_some()
            && self.query.if_match == etag.as_deref()
            && self.is_within(PINNED_TIME, earlier)
    }

    fn is_write_once(&self) -> bool {
        self.history.keys[self.read.key.0].nature != Nature::Mutable
    }

    fn is_within(&self, limit: Duration, earlier: &Confirmation) -> bool {
        let received = self.history.timeline.unpaused_for(DELIVERY_TIME_MAX, earlier.at);
        self.read.period.start <= received.after(limit)
    }

    fn has_restarted(&self, earlier: &Confirmation) -> bool {
        let lease = if self.scenario.is_standalone { Duration::ZERO } else { LEASE_TIME };
        self.read.period.start.since(self.history.timeline.ended_at(earlier.node)) > lease
    }

    fn is_in_outage(&self) -> bool {
        self.history.timeline.origin_outages.iter().any(|outage| {
            Period { end: outage.end.after(BREAKER_TIME_MAX), ..*outage }.overlaps(self.read.period)
        })
    }
}
