//! A circuit breaker. It opens after sustained failures, and rejects requests for a while. Then it admits one probe at
//! a time, until one succeeds. It is a state machine without a clock of its own.

use std::time::Duration;

use nilas_base::{Monotonic, Rng, doubled};

/// Consecutive failures that open the breaker.
const FAILURES_MIN: u32 = 8;
/// How long failures other than timeouts must last, because a reset of all connections at once is not an outage.
const FAILING_TIME_MIN: Duration = Duration::from_millis(500);
/// A timeout counts as this many failures, because it has already taken long.
const TIMEOUT_WEIGHT: u32 = 4;
/// The breaker also opens if the moving average of the error rate exceeds this.
const ERROR_PERCENT_MAX: u64 = 80;
/// Outcomes over which the error rate is taken.
const ERROR_RATE_OUTCOMES: u64 = 64;
/// An error rate of 100 % in fixed-point units.
const ERROR_RATE_ONE: u64 = 1 << 20;
/// How long the breaker first stays open. Each failed probe doubles the time.
const OPEN_TIME_MIN: Duration = Duration::from_secs(1);
const OPEN_TIME_MAX: Duration = Duration::from_secs(8);
/// If no request comes for this long once a probe is due, the failures are too old to reject requests by. All are then
/// admitted until the first outcome.
const IDLE_TIME_MAX: Duration = Duration::from_secs(1);

/// A request's outcome, as the breaker counts it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Verdict {
    /// The origin works. This includes responses to client errors.
    Well,
    /// The origin failed.
    Ill,
    /// The request timed out.
    Silent,
    /// The outcome says nothing about the origin's health.
    Neutral,
}

/// A change of the breaker's state.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Change {
    Opened,
    Closed,
}

/// The permit of an admitted request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Pass {
    /// The breaker's count of state changes when it issued the permit. Outcomes with an older count are ignored.
    generation: u64,
}

#[derive(Debug)]
enum State {
    Closed(Record),
    Open { until: Monotonic, open_time: Duration, is_probed: bool },
}

/// The recent outcomes while the breaker is closed.
#[derive(Debug)]
struct Record {
    failures: u32,
    failing_since: Monotonic,
    outcomes: u64,
    error_rate: u64,
    /// Since when the error rate has been too high.
    erring_since: Option<Monotonic>,
}

#[derive(Debug)]
pub(crate) struct Breaker {
    state: State,
    generation: u64,
}

impl Record {
    const EMPTY: Record = Record {
        failures: 0,
        failing_since: Monotonic(0),
        outcomes: 0,
        error_rate: 0,
        erring_since: None,
    };

    /// Records an outcome, and returns whether the breaker must open.
    fn note(&mut self, verdict: Verdict, now: Monotonic) -> bool {
        let weight = match verdict {
            Verdict::Neutral => return false,
            Verdict::Well => 0,
            Verdict::Ill => 1,
            Verdict::Silent => TIMEOUT_WEIGHT,
        };
        self.outcomes += 1;
        self.error_rate -= self.error_rate / ERROR_RATE_OUTCOMES;
        self.error_rate += u64::from(weight.min(1)) * ERROR_RATE_ONE / ERROR_RATE_OUTCOMES;
        let errs_often = self.outcomes > ERROR_RATE_OUTCOMES
            && self.error_rate > ERROR_RATE_ONE * ERROR_PERCENT_MAX / 100;
        let erring_since = *self.erring_since.get_or_insert(now);
        self.erring_since = errs_often.then_some(erring_since);
        if weight == 0 {
            self.failures = 0;
            return false;
        }
        if self.failures == 0 {
            self.failing_since = now;
        }
        self.failures = self.failures.saturating_add(weight);
        let has_lasted = |since: Monotonic| now.since(since) >= FAILING_TIME_MIN;
        (self.failures >= FAILURES_MIN && (weight > 1 || has_lasted(self.failing_since)))
            || (errs_often && has_lasted(erring_since))
    }
}

impl Breaker {
    /// Creates a closed breaker.
    pub(crate) fn new() -> Breaker {
        Breaker { state: State::Closed(Record::EMPTY), generation: 0 }
    }

    /// Admits a request, or returns the time until the next probe.
    pub(crate) fn admit(&mut self, now: Monotonic) -> Result<Pass, Duration> {
        let generation = self.generation;
        match &mut self.state {
            State::Closed(_) => Ok(Pass { generation }),
            State::Open { until, is_probed, .. } if *until <= now && !*is_probed => {
                *is_probed = now.since(*until) <= IDLE_TIME_MAX;
                Ok(Pass { generation })
            }
            State::Open { until, .. } => Err(until.since(now)),
        }
    }

    /// Whether requests pass freely.
    pub(crate) fn is_closed(&self) -> bool {
        matches!(self.state, State::Closed(_))
    }

    /// Whether a pass was issued since the breaker last opened or closed.
    pub(crate) fn is_current(&self, pass: Pass) -> bool {
        pass.generation == self.generation
    }

    /// Records the outcome of an admitted request. Every pass must be returned here.
    pub(crate) fn settle(
        &mut self,
        pass: Pass,
        verdict: Verdict,
        now: Monotonic,
        rng: &mut Rng,
    ) -> Option<Change> {
        if !self.is_current(pass) {
            return None;
        }
        match &mut self.state {
            State::Closed(record) => {
                let is_too_many = record.note(verdict, now);
                is_too_many.then(|| {
                    self.generation += 1;
                    self.state = opened(now, OPEN_TIME_MIN, rng);
                    Change::Opened
                })
            }
            State::Open { open_time, is_probed, .. } => match verdict {
                Verdict::Well => {
                    self.generation += 1;
                    self.state = State::Closed(Record::EMPTY);
                    Some(Change::Closed)
                }
                // The next request is the probe.
                Verdict::Neutral => {
                    *is_probed = false;
                    None
                }
                Verdict::Ill | Verdict::Silent => {
                    self.state = opened(now, doubled(*open_time, 1, OPEN_TIME_MAX), rng);
                    None
                }
            },
        }
    }
}

/// Open for three quarters of `open_time` to all of it, so that many nodes do not probe at once.
fn opened(now: Monotonic, open_time: Duration, rng: &mut Rng) -> State {
    let quarter = open_time.as_nanos() as u64 / 4;
    let wait = Duration::from_nanos(3 * quarter + rng.below(quarter + 1));
    State::Open { until: now.after(wait), open_time, is_probed: false }
}

#[cfg(test)]
mod tests {
    use super::*;

    struct World {
        breaker: Breaker,
        rng: Rng,
        now: Monotonic,
    }

    impl World {
        fn new() -> World {
            World { breaker: Breaker::new(), rng: Rng::from_seed(3), now: Monotonic(1) }
        }

        fn wait(&mut self, duration: Duration) {
            self.now = self.now.after(duration);
        }

        fn request(&mut self, verdict: Verdict) -> Option<Change> {
            let pass = self.breaker.admit(self.now).expect("it is let through");
            self.breaker.settle(pass, verdict, self.now, &mut self.rng)
        }

        fn open(&mut self) {
            for _ in 1..FAILURES_MIN {
                assert_eq!(self.request(Verdict::Ill), None);
            }
            self.wait(FAILING_TIME_MIN);
            assert_eq!(self.request(Verdict::Ill), Some(Change::Opened));
        }
    }

    #[test]
    fn failures_in_a_row_open_it_once_they_last() {
        let mut world = World::new();
        for _ in 0..50 {
            assert_eq!(world.request(Verdict::Ill), None, "a burst is no outage");
        }
        assert_eq!(world.request(Verdict::Well), None);
        world.open();
        assert!(world.breaker.admit(world.now).is_err());
    }

    #[test]
    fn two_time_outs_open_it() {
        let mut world = World::new();
        assert_eq!(world.request(Verdict::Silent), None);
        assert_eq!(world.request(Verdict::Silent), Some(Change::Opened));
    }

    #[test]
    fn it_lets_one_probe_through_at_a_time_and_closes_on_its_success() {
        let mut world = World::new();
        world.open();
        world.wait(OPEN_TIME_MIN);
        let probe = world.breaker.admit(world.now).expect("a probe");
        assert!(world.breaker.admit(world.now).is_err(), "one is enough");
        let change = world.breaker.settle(probe, Verdict::Neutral, world.now, &mut world.rng);
        assert_eq!(change, None);
        assert_eq!(world.request(Verdict::Ill), None);
        assert!(world.breaker.admit(world.now.after(OPEN_TIME_MIN)).is_err(), "twice as long now");
        world.wait(2 * OPEN_TIME_MIN);
        assert_eq!(world.request(Verdict::Well), Some(Change::Closed));
        assert!(world.breaker.is_closed());
    }

    #[test]
    fn after_an_idle_time_it_admits_all_requests_until_one_fails() {
        let mut world = World::new();
        world.open();
        world.wait(Duration::from_secs(60));
        assert!((0..5).all(|_| world.breaker.admit(world.now).is_ok()));
        assert_eq!(world.request(Verdict::Ill), None);
        assert!(world.breaker.admit(world.now).is_err());
    }

    #[test]
    fn a_success_between_failures_keeps_it_closed_unless_nearly_all_fail() {
        let mut world = World::new();
        for number in 0..1000 {
            world.wait(Duration::from_millis(100));
            let verdict = if number % 4 == 0 { Verdict::Well } else { Verdict::Ill };
            assert_eq!(world.request(verdict), None, "three of four fail");
        }
        let opened = (0..1000).any(|number| {
            world.wait(Duration::from_millis(100));
            let verdict = if number % 6 == 0 { Verdict::Well } else { Verdict::Ill };
            world.request(verdict) == Some(Change::Opened)
        });
        assert!(opened, "five of six fail");
    }

    #[test]
    fn outcomes_of_requests_admitted_before_it_opened_are_ignored() {
        let mut world = World::new();
        let old = world.breaker.admit(world.now).expect("it is closed");
        world.open();
        let change = world.breaker.settle(old, Verdict::Well, world.now, &mut world.rng);
        assert_eq!(change, None);
        assert!(!world.breaker.is_closed());
    }
}
