//! When each request is due. At a fixed rate the schedule never depends on responses, which is
//! what avoids coordinated omission. A backlog is only a due time in the past; it takes no memory.

use std::time::Duration;

use nilas_base::{Monotonic, Rng};

use crate::statistic::uniform;

/// The arrival process.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Pace {
    /// Closed loop: a request is due as soon as a connection is free.
    Saturate,
    /// Open loop: so many requests a second, evenly spaced.
    Constant(f64),
    /// Open loop: so many a second on average, with exponential gaps.
    Poisson(f64),
}

/// What ends a phase.
#[derive(Clone, Copy, Debug)]
pub(super) enum Limit {
    Time(Duration),
    Requests(u64),
}

/// A thread takes every `threads`-th request of a stream.
#[derive(Clone, Copy, Debug)]
pub(super) struct Share {
    pub(super) thread: usize,
    pub(super) threads: usize,
}

impl Share {
    pub(super) const WHOLE: Share = Share { thread: 0, threads: 1 };
}

/// One thread's requests of one phase.
pub(super) struct Schedule {
    pub(super) began: Monotonic,
    pub(super) limit: Limit,
    pace: Pace,
    share: Share,
    issued: u64,
    offset_seconds: f64,
    rng: Rng,
}

impl Schedule {
    pub(super) fn new(pace: Pace, share: Share, limit: Limit, began: Monotonic, seed: u64) -> Self {
        let rng = Rng::from_seed(!seed);
        Schedule { began, limit, pace, share, issued: 0, offset_seconds: 0.0, rng }
    }

    /// When the next request is due; `None` at the end of the phase.
    pub(super) fn next(&mut self, now: Monotonic) -> Option<Monotonic> {
        let (thread, threads) = (self.share.thread as f64, self.share.threads as f64);
        if self.issued == 0 {
            self.began = now;
        }
        let offset = match self.pace {
            Pace::Saturate => now.since(self.began),
            Pace::Constant(rate) => {
                Duration::from_secs_f64((self.issued as f64 * threads + thread) / rate)
            }
            Pace::Poisson(rate) => {
                self.offset_seconds -= (1.0 - uniform(&mut self.rng)).ln() * threads / rate;
                Duration::from_secs_f64(self.offset_seconds)
            }
        };
        self.issued += 1;
        let is_within = match self.limit {
            Limit::Time(duration) => offset < duration,
            Limit::Requests(count) => self.issued <= count,
        };
        is_within.then(|| self.began.after(offset))
    }
}
