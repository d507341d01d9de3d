//! When each process ran, and when the world kept nodes from reaching each other. The judge decides from these facts,
//! and not from what the nodes claim, whether all members could acknowledge a write and when contact was restored.

use std::time::Duration;

use nilas_base::Monotonic;

/// How long after a partition or pause the members are expected to acknowledge each other's writes again.
pub(crate) const SETTLE_TIME: Duration = Duration::from_secs(5);
/// The end of what has not ended.
pub(crate) const NEVER: Monotonic = Monotonic(u64::MAX);

/// A process, by the order of the starts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct ProcessId(pub usize);

/// A period of time, with both ends.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Period {
    pub start: Monotonic,
    pub end: Monotonic,
}

impl Period {
    pub(crate) fn overlaps(self, other: Period) -> bool {
        self.start <= other.end && other.start <= self.end
    }
}

/// See the module. All lists are ordered by start.
#[derive(Default)]
pub(crate) struct Timeline {
    /// By process.
    pub lives: Vec<Period>,
    /// Partitions, pauses, resets, and starts of nodes that may not find all others at once.
    pub disruptions: Vec<Period>,
    pub pauses: Vec<(ProcessId, Period)>,
    pub origin_outages: Vec<Period>,
}

impl Timeline {
    /// Two nodes that start together may both be ready before they know of each other. One that joins a settled
    /// cluster has no such excuse.
    pub(crate) fn start_process(&mut self, now: Monotonic) -> ProcessId {
        let moment = Period { start: now, end: now };
        let follows_a_start = self.lives.last().is_some_and(|it| now.since(it.start) < SETTLE_TIME);
        if follows_a_start || !self.is_settled(moment) {
            self.disruptions.push(moment);
        }
        self.lives.push(Period { start: now, end: NEVER });
        ProcessId(self.lives.len() - 1)
    }

    pub(crate) fn ended_at(&self, process: ProcessId) -> Monotonic {
        self.lives[process.0].end
    }

    /// Whether all running nodes could reach each other throughout a period, and for [`SETTLE_TIME`] before it.
    pub(crate) fn is_settled(&self, period: Period) -> bool {
        self.disruptions
            .iter()
            .all(|it| period.end < it.start || it.end.after(SETTLE_TIME) <= period.start)
    }

    pub(crate) fn has_start(&self, period: Period) -> bool {
        self.lives.iter().any(|life| (period.start..=period.end).contains(&life.start))
    }

    /// When all nodes have first been in contact for `duration` without a break, from `start` on.
    pub(crate) fn contact_for(&self, duration: Duration, mut start: Monotonic) -> Monotonic {
        for disruption in &self.disruptions {
            if disruption.overlaps(Period { start, end: start.after(duration) }) {
                start = disruption.end;
            }
        }
        start.after(duration)
    }

    /// When `duration` has first passed from `start` on without any node being paused.
    pub(crate) fn unpaused_for(&self, duration: Duration, mut start: Monotonic) -> Monotonic {
        for (_, pause) in &self.pauses {
            if pause.overlaps(Period { start, end: start.after(duration) }) {
                start = pause.end;
            }
        }
        start.after(duration)
    }

    /// How much of a period a process was paused.
    pub(crate) fn paused_time(&self, process: ProcessId, period: Period) -> Duration {
        let pauses = self.pauses.iter().filter(|(paused, _)| *paused == process);
        pauses.map(|(_, it)| it.end.min(period.end).since(it.start.max(period.start))).sum()
    }
}
