//! The waits between commit attempts, within the table's `commit.retry.*` properties.

use std::time::Duration;

use iceberg::spec::TableProperties;
use nilas_base::{Backoff, Clock, Monotonic, Rng};

use super::random;
use crate::error::{ErrorKind, Result};
use crate::lakehouse::{CommitOutcome, Table, TableName};

/// Races that a commit may lose if the table does not limit its retries. A process that commits without a gap wins
/// about eight of nine, and each of them means that the table has made progress.
const LOST_RACES_MAX: usize = 100;

/// The retries that a statement has left.
pub(crate) struct Retries {
    left: usize,
    /// Lost races that do not count as retries.
    races_left: usize,
    backoff: Backoff,
    wait_min: Duration,
    wait_max: Duration,
    total_max: Duration,
    clock: Clock,
    start: Monotonic,
    jitter: Rng,
}

impl Retries {
    /// Starts the clock of `commit.retry.total-timeout-ms`.
    pub(crate) fn new(table: &Table) -> Result<Self> {
        let (properties, clock) = (table.metadata.table_properties(), Clock::system());
        let is_limited =
            table.metadata.properties().contains_key(TableProperties::PROPERTY_COMMIT_NUM_RETRIES);
        let wait_min = Duration::from_millis(properties.commit_min_retry_wait_ms()?);
        let wait_max = Duration::from_millis(properties.commit_max_retry_wait_ms()?);
        Ok(Self {
            left: properties.commit_num_retries()?,
            races_left: if is_limited { 0 } else { LOST_RACES_MAX },
            backoff: Backoff::new(wait_min, wait_max),
            wait_min,
            wait_max,
            total_max: Duration::from_millis(properties.commit_total_retry_timeout_ms()?),
            start: clock.now(),
            clock,
            jitter: Rng::from_seed(u64::from_le_bytes(random()?)),
        })
    }

    /// Waits for the next attempt, or returns false if there is none.
    pub(crate) async fn wait(&mut self) -> bool {
        // Up to double, so that the losers of a race do not meet again.
        let percent = 100 + self.jitter.below(100) as u32;
        let wait = (self.backoff.pause().saturating_mul(percent) / 100).min(self.wait_max);
        if self.left == 0 || !self.has_time_for(wait) {
            return false;
        }
        self.left -= 1;
        self.backoff.advance();
        tokio::time::sleep(wait).await;
        true
    }

    /// Waits after a conflict, or fails if no attempt is left.
    pub(crate) async fn after_conflict(&mut self, name: &TableName) -> Result<()> {
        if self.wait().await {
            return Ok(());
        }
        Err(ErrorKind::Conflict.error(format!(
            "other writers kept changing {name}, and nothing was committed; try again, or allow \
             more than the default of 4 retries with ALTER TABLE t SET TBLPROPERTIES \
             ('commit.retry.num-retries' = 100, 'commit.retry.max-wait-ms' = 1000), within \
             commit.retry.total-timeout-ms"
        )))
    }

    /// Waits after another commit came first, if only the commit has to be repeated and not the statement.
    /// The wait does not grow, since that would hand the table to whoever has waited least.
    pub(crate) async fn after_lost_race(&mut self, name: &TableName) -> Result<()> {
        let percent = self.jitter.below(100) as u32;
        let wait = (self.wait_min.saturating_mul(percent) / 100).min(self.wait_max);
        if self.races_left == 0 || !self.has_time_for(wait) {
            return self.after_conflict(name).await;
        }
        self.races_left -= 1;
        tokio::time::sleep(wait).await;
        Ok(())
    }

    /// Waits after a commit that the table does not show as applied, or fails if it is not to be repeated.
    pub(crate) async fn after(&mut self, outcome: CommitOutcome, name: &TableName) -> Result<()> {
        let CommitOutcome::Failed(failure) = outcome else {
            return self.after_conflict(name).await;
        };
        if failure.may_repeat && self.wait().await { Ok(()) } else { Err(failure.error) }
    }

    fn has_time_for(&self, wait: Duration) -> bool {
        self.clock.now().since(self.start) + wait <= self.total_max
    }
}
