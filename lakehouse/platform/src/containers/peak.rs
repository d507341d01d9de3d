//! The highest value of the last minute.

use std::collections::VecDeque;
use std::time::Duration;

use tokio::time::Instant;

const WINDOW: Duration = Duration::from_secs(60);

/// The samples that can still become the peak. Their times rise, and their values fall.
#[derive(Default)]
pub(super) struct Peak(VecDeque<(Instant, u64)>);

impl Peak {
    /// Adds a sample, and returns the peak.
    pub(crate) fn record(&mut self, now: Instant, value: u64) -> u64 {
        self.0.retain(|&(time, earlier)| earlier > value && now - time < WINDOW);
        self.0.push_back((now, value));
        self.0[0].1
    }
}
