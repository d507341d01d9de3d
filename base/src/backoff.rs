//! Pauses that double after each failure, up to a limit. Callers add their own jitter.

use std::time::Duration;

/// Doubles `wait` the given number of `times`, up to `wait_max`. A `wait` above that limit is
/// returned unchanged.
pub fn doubled(wait: Duration, times: u32, wait_max: Duration) -> Duration {
    wait.saturating_mul(1_u32.checked_shl(times).unwrap_or(u32::MAX)).min(wait_max.max(wait))
}

/// The pauses of one retry loop.
#[derive(Clone, Debug)]
pub struct Backoff {
    min: Duration,
    max: Duration,
    pause: Duration,
}

impl Backoff {
    /// The first pause is `min`.
    pub const fn new(min: Duration, max: Duration) -> Backoff {
        Backoff { min, max, pause: min }
    }

    /// The pause that [`Backoff::advance`] returns next.
    pub fn pause(&self) -> Duration {
        self.pause
    }

    /// Returns the pause for this failure, and doubles it for the next.
    pub fn advance(&mut self) -> Duration {
        let pause = self.pause;
        self.pause = doubled(pause, 1, self.max);
        pause
    }

    /// Starts again at the first pause, as after a success.
    pub fn reset(&mut self) {
        self.pause = self.min;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    #[test]
    fn pauses_double_up_to_the_limit_until_they_are_reset() {
        let mut backoff = Backoff::new(SECOND, 10 * SECOND);
        for (times, seconds) in (0..).zip([1, 2, 4, 8, 10, 10]) {
            assert_eq!(backoff.pause(), seconds * SECOND);
            assert_eq!(backoff.advance(), doubled(SECOND, times, 10 * SECOND));
        }
        backoff.reset();
        assert_eq!(backoff.advance(), SECOND);
    }

    #[test]
    fn extreme_values_neither_overflow_nor_shorten_the_wait() {
        assert_eq!(doubled(SECOND, u32::MAX, 10 * SECOND), 10 * SECOND);
        assert_eq!(doubled(Duration::MAX, 1, Duration::MAX), Duration::MAX);
        assert_eq!(doubled(20 * SECOND, 3, 10 * SECOND), 20 * SECOND);
    }
}
