//! Decides when the trusted time follows the system's clock. There is no I/O here.
//!
//! A small difference is followed at once. A larger one is a jump, in either direction, and is followed only after the
//! clock has kept it for a *probation*. The probation counts only time that was seen to pass, and adds up over restarts.

use std::time::Duration;

use serde::{Deserialize, Serialize};

const DIFFERENCE_TICKS_MAX: u32 = 10;
/// Half an hour by default, which leaves a lake that runs for an hour a day the other half for its work.
const PROBATION_TICKS_MIN: u32 = 30;
/// A longer jump is less plausible. Each day of it takes a tick, so a year takes six hours by default.
const JUMP_MS_PER_TICK: u64 = 86_400_000;

#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub(super) struct Trust {
    pub(super) trusted_ms: i64,
    jump: Option<Jump>,
}

#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
struct Jump {
    /// How far the system's clock has been ahead, or behind if negative, at every reading since the jump.
    offset_ms: i64,
    seen_ms: i64,
}

impl Trust {
    pub(super) fn new(trusted_ms: i64) -> Self {
        Self { trusted_ms, jump: None }
    }

    pub(super) fn has_jump(&self) -> bool {
        self.jump.is_some()
    }

    /// Takes a reading of the system's clock, `elapsed_ms` of running time after the last.
    pub(super) fn advance(&mut self, elapsed_ms: i64, system_ms: i64, tick: Duration) {
        self.trusted_ms = self.trusted_ms.saturating_add(elapsed_ms);
        let offset_ms = system_ms.saturating_sub(self.trusted_ms);
        if Duration::from_millis(offset_ms.unsigned_abs()) <= tick * DIFFERENCE_TICKS_MAX {
            *self = Self::new(system_ms);
            return;
        }
        self.jump = Some(match self.jump {
            Some(jump) if jump.offset_ms.signum() == offset_ms.signum() => Jump {
                offset_ms: std::cmp::min_by_key(jump.offset_ms, offset_ms, |it| it.unsigned_abs()),
                seen_ms: jump.seen_ms.saturating_add(elapsed_ms),
            },
            _ => Jump { offset_ms, seen_ms: 0 },
        });
    }

    /// That of the present jump, if there is one.
    pub(super) fn probation(&self, tick: Duration) -> Option<Duration> {
        let ticks = self.jump?.offset_ms.unsigned_abs() / JUMP_MS_PER_TICK;
        Some(tick * u32::try_from(ticks).unwrap_or(u32::MAX).max(PROBATION_TICKS_MIN))
    }

    pub(super) fn has_lasted(&self, probation: Duration) -> bool {
        self.jump.is_some_and(|jump| i128::from(jump.seen_ms) >= probation.as_millis() as i128)
    }

    /// Does nothing unless the probation is over.
    pub(super) fn follow_jump(&mut self, tick: Duration) {
        if let Some(jump) = self.jump
            && self.probation(tick).is_some_and(|it| self.has_lasted(it))
        {
            *self = Self::new(self.trusted_ms.saturating_add(jump.offset_ms));
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const TICK: Duration = Duration::from_secs(60);
    const MINUTE_MS: i64 = 60_000;
    const DAY_MS: i64 = 1440 * MINUTE_MS;

    /// Starts the lake at `system_ms`, and runs it.
    fn run(trust: &mut Trust, system_ms: i64, minutes: i64) {
        trust.advance(0, system_ms, TICK);
        for minute in 1..=minutes {
            trust.advance(MINUTE_MS, system_ms + minute * MINUTE_MS, TICK);
            trust.follow_jump(TICK);
        }
    }

    #[test]
    fn a_lake_that_runs_briefly_each_day_keeps_up() {
        for (minutes, lag_max_ms) in [(60, 0), (10, 6 * DAY_MS)] {
            let mut trust = Trust::new(0);
            for day in 1..100 {
                run(&mut trust, day * DAY_MS, minutes);
                let lag_ms = day * DAY_MS + minutes * MINUTE_MS - trust.trusted_ms;
                assert!((0..=lag_max_ms).contains(&lag_ms), "{lag_ms} on day {day}");
            }
        }
    }

    #[test]
    fn a_year_takes_six_hours_in_either_direction() {
        for system_ms in [365 * DAY_MS, -365 * DAY_MS] {
            let mut trust = Trust::new(0);
            run(&mut trust, system_ms, 364);
            assert_eq!(trust.trusted_ms, 364 * MINUTE_MS);
            run(&mut trust, system_ms + 364 * MINUTE_MS, 1);
            assert_eq!(trust, Trust::new(system_ms + 365 * MINUTE_MS));
        }
    }

    proptest! {
        #[test]
        fn a_clock_that_is_wrong_for_less_than_half_an_hour_never_takes_the_time_ahead(
            runs in prop::collection::vec((0..3 * DAY_MS, -900..900_i64, 0..29_i64, 0..90_i64), 1..20),
        ) {
            let (mut trust, mut true_ms) = (Trust::new(0), 0);
            for (stopped_ms, wrong_days, wrong_minutes, right_minutes) in runs {
                // The lake has caught up before the clock goes wrong.
                true_ms += stopped_ms;
                run(&mut trust, true_ms, 61);
                true_ms += 61 * MINUTE_MS;
                run(&mut trust, true_ms + wrong_days * DAY_MS, wrong_minutes);
                true_ms += wrong_minutes * MINUTE_MS;
                prop_assert_eq!(trust.trusted_ms, true_ms);
                run(&mut trust, true_ms, right_minutes);
                true_ms += right_minutes * MINUTE_MS;
                prop_assert_eq!(trust, Trust::new(true_ms));
            }
        }
    }
}
