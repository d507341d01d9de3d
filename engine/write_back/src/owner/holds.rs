//! Finds the keys of a partition that hold something up, for the status. Uploads and relayed writes that are simply
//! under way are left out.

use std::time::Duration;

use nilas_base::Monotonic;
use nilas_ec::partition::{Action, Attempt, KeyState, Name, Timer};

use super::Partition;
use crate::status::{Hold, HoldKind};

/// The holds that a partition names.
const HOLDS_MAX: usize = 16;
/// An upload is reported after so many failures in a row, or after any once its key has been dirty for this long.
const FAILURES_MIN: u32 = 3;
const DIRTY_AGE_MS_MIN: u64 = 10_000;
/// A relayed write is reported once its node has said nothing of it for this long.
const RELAY_SILENCE_MIN: Duration = Duration::from_secs(10);

impl Partition {
    /// The first holds, and the number of the others.
    pub(super) fn holds(&self) -> (Vec<Hold>, u64) {
        let state = self.state();
        let mut holds = Vec::new();
        for (name, key) in state.keys() {
            holds.extend(self.attempt_hold(name, key));
            holds.extend(self.retry_hold(name, key));
        }
        for (timer, due) in &state.timers {
            if let Timer::Relay(name, _) = timer {
                holds.extend(self.relay_hold(name, *due));
            }
        }
        let omitted = Hold::keep_first(&mut holds, HOLDS_MAX);
        (holds, omitted)
    }

    /// An attempt is unresolved once it has a timer. The one that ends last decides.
    fn attempt_hold(&self, name: &Name, key: &KeyState) -> Option<Hold> {
        let state = self.state();
        let unresolved = key.attempts.iter().filter_map(|attempt| {
            let due = *state.timers.get(&Timer::Attempt(name.clone(), attempt.id))?;
            let alone = KeyState { version: key.version.clone(), attempts: vec![attempt.clone()] };
            Some((alone.is_delayed(), due, attempt))
        });
        let (delays, due, attempt) = unresolved.max_by_key(|(delays, due, _)| (*delays, *due))?;
        let (kind, effect) = match delays {
            true => (HoldKind::Delayed, "the newest write, flushes and a drain wait"),
            false => (HoldKind::Unresolved, "relayed writes and a drain wait"),
        };
        let reason = format!("an earlier {} may still reach the origin; {effect}", noun(attempt));
        Some(self.describe_hold(name, kind, reason, Some(due)))
    }

    fn retry_hold(&self, name: &Name, key: &KeyState) -> Option<Hold> {
        let (failures, cause) = self.last_failure(name)?;
        let is_lasting = failures >= FAILURES_MIN || self.dirty_age_ms(name)? >= DIRTY_AGE_MS_MIN;
        if !is_lasting || key.is_delayed() || self.stuck_reason(name).is_some() {
            return None;
        }
        let reason = format!("{cause} (try {failures}); flushes and a drain wait");
        Some(self.describe_hold(name, HoldKind::Retrying, reason, None))
    }

    /// The timer runs for two holds from each renewal, and for one from an ambiguous end.
    fn relay_hold(&self, name: &Name, due: Monotonic) -> Option<Hold> {
        let (remaining, hold) = (due.since(self.service.local.now()), self.service.hold());
        let cause = if remaining <= hold {
            "a relayed write had no definite outcome"
        } else if remaining + RELAY_SILENCE_MIN <= 2 * hold {
            "a relayed write is still running, or its node has failed"
        } else {
            return None;
        };
        let reason = format!("{cause}; new writes are relayed too");
        Some(self.describe_hold(name, HoldKind::Relayed, reason, Some(due)))
    }

    fn dirty_age_ms(&self, name: &Name) -> Option<u64> {
        let since_ms = self.state().version(name)?.dirty_since_ms;
        Some(self.service.shard.reactor.clock().wall().0.saturating_sub(since_ms))
    }

    fn describe_hold(
        &self,
        name: &Name,
        kind: HoldKind,
        reason: String,
        due: Option<Monotonic>,
    ) -> Hold {
        let clock = self.service.shard.reactor.clock();
        let remaining_ms = due.map(|due| due.since(clock.now()).as_millis() as u64);
        Hold {
            bucket: name.bucket.clone(),
            key: name.key.clone(),
            kind,
            reason,
            until_ms: remaining_ms.map(|remaining_ms| clock.wall().0 + remaining_ms),
            remaining_ms,
            dirty_age_ms: self.dirty_age_ms(name),
        }
    }
}

fn noun(attempt: &Attempt) -> &'static str {
    match attempt.action {
        Action::Upload(_) => "upload",
        Action::Complete(_) => "completion or unconditional upload",
        Action::Delete => "delete",
    }
}
