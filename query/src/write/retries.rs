//! The waits between commit attempts, within the table's `commit.retry.*` properties.

use std::time::Duration;

use nilas_base::{Clock, Monotonic, Rng};

use super::random;
use crate::error::{ErrorKind, Result};
use crate::lakehouse::{Table, TableName};

/// The retries that a statement has left.
pub struct Retries {
    left: usize,
    wait: Duration,
    wait_max: Duration,
    total_max: Duration,
    clock: Clock,
    start: Monotonic,
    jitter: Rng,
}

impl Retries {
    /// Starts the clock of `commit.retry.total-timeout-ms`.
    pub fn new(table: &Table) -> Result<Self> {
        let (properties, clock) = (table.metadata.table_properties(), Clock::system());
        Ok(Self {
            left: properties.commit_num_retries()?,
            wait: Duration::from_millis(properties.commit_min_retry_wait_ms()?),
            wait_max: Duration::from_millis(properties.commit_max_retry_wait_ms()?),
            total_max: Duration::from_millis(properties.commit_total_retry_timeout_ms()?),
            start: clock.now(),
            clock,
            jitter: Rng::from_seed(u64::from_le_bytes(random()?)),
        })
    }

    /// Waits for the next attempt, or returns false if there is none.
    pub async fn wait(&mut self) -> bool {
        // Up to double, so that the losers of a race do not meet again.
        let percent = 100 + self.jitter.below(100) as u32;
        let wait = (self.wait.saturating_mul(percent) / 100).min(self.wait_max);
        if self.left == 0 || self.clock.now().since(self.start) + wait > self.total_max {
            return false;
        }
        self.left -= 1;
        self.wait = self.wait.saturating_mul(2);
        tokio::time::sleep(wait).await;
        true
    }

    /// Waits after a conflict, or fails if no attempt is left.
    pub async fn after_conflict(&mut self, name: &TableName) -> Result<()> {
        if self.wait().await {
            return Ok(());
        }
        Err(ErrorKind::Conflict.error(format!(
            "other writers kept changing {name}, and nothing was committed; try again, or raise \
             the table's commit.retry.num-retries and commit.retry.total-timeout-ms"
        )))
    }
}
