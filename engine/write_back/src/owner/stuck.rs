//! Decides when a key counts as stuck: at once if its upload will fail until somebody acts, and otherwise when it has
//! kept failing for a minute. An origin that cannot be reached says nothing about a key, and makes none stuck.

use std::time::Duration;

use nilas_base::Monotonic;

use super::send::SendFailure;

/// A key is stuck once it has failed for so long, and so many times in a row.
const FAILING_TIME_MIN: Duration = Duration::from_secs(60);
const FAILURES_MIN: u32 = 3;

/// A key's failures since its last success.
pub(super) struct Failing {
    since: Monotonic,
    count: u32,
    /// The version that failed last.
    sequence: u64,
    reason: &'static str,
}

impl Failing {
    /// The state after one more failure.
    pub(super) fn after(
        earlier: Option<Failing>,
        failure: &SendFailure,
        sequence: u64,
        now: Monotonic,
    ) -> Option<Failing> {
        let reason = match failure {
            SendFailure::Down | SendFailure::Stuck(_) => return None,
            _ => reason(failure),
        };
        let (since, count) = earlier.map_or((now, 0), |it| (it.since, it.count));
        Some(Failing { since, count: count.saturating_add(1), sequence, reason })
    }

    /// Why the version with this sequence number is stuck, if it is.
    pub(super) fn stuck_reason(&self, sequence: u64, now: Monotonic) -> Option<&'static str> {
        let has_lasted = self.count >= FAILURES_MIN && now.since(self.since) >= FAILING_TIME_MIN;
        (has_lasted && self.sequence == sequence).then_some(self.reason)
    }
}

/// The reason that the status shows for a repeated failure.
pub(super) fn reason(failure: &SendFailure) -> &'static str {
    match failure {
        SendFailure::Condition => "the origin keeps failing the condition of its upload",
        SendFailure::UploadLost | SendFailure::PartLost => "the origin keeps losing its parts",
        SendFailure::Conflict => "the origin keeps responding with status 409 (a conflict)",
        SendFailure::Ambiguous | SendFailure::Failed => {
            "the origin keeps failing with a server error or without a response"
        }
        SendFailure::Declined | SendFailure::Down | SendFailure::Stuck(_) => {
            "its upload keeps being throttled or failing"
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_version_is_stuck_after_a_minute_of_failures_but_not_after_an_outage() {
        let at = |seconds| Monotonic(0).after(Duration::from_secs(seconds));
        let failing = (0..3).fold(None, |earlier, second| {
            Failing::after(earlier, &SendFailure::Ambiguous, 7, at(second))
        });
        let is_stuck = |sequence, second| {
            failing.as_ref().unwrap().stuck_reason(sequence, at(second)).is_some()
        };
        assert_eq!([is_stuck(7, 59), is_stuck(7, 60), is_stuck(8, 60)], [false, true, false]);
        assert!(Failing::after(failing, &SendFailure::Down, 7, at(61)).is_none());
    }
}
