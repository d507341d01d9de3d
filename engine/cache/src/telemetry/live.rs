//! The recent past, kept in memory for the admin port: history, slow requests, hottest keys.
//! Only the control runtime and the admin port take its lock.

use std::collections::VecDeque;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use nilas_base::{Clock, UnixMillis};
use nilas_iceberg::mapper::Mapper;

use super::history::{Point, Reading};
use super::record::Record;
use super::top::Window;
use super::{Queues, Telemetry};
use crate::metrics::Metrics;

const INTERVAL: Duration = Duration::from_secs(1);
/// Ten minutes.
const POINTS_MAX: usize = 600;
/// Slow requests that are kept, and that a shard may queue in an interval.
const SLOW_REQUESTS_MAX: usize = 100;
/// Samples that a shard may queue in an interval.
const QUEUED_SAMPLES_MAX: usize = 512;

/// The recent past.
#[derive(Default)]
pub struct Live {
    pub(crate) slow: Queues,
    pub top: Queues,
    recent: Mutex<Recent>,
}

#[derive(Default)]
struct Recent {
    history: VecDeque<Point>,
    slow: VecDeque<Record>,
    top: Window,
}

impl Live {
    pub(crate) fn new(shards: usize) -> Live {
        let [slow, top] = [SLOW_REQUESTS_MAX, QUEUED_SAMPLES_MAX].map(|it| Queues::new(shards, it));
        Live { slow, top, recent: Mutex::default() }
    }

    /// The points after `since_ms`, oldest first.
    pub fn history(&self, since_ms: u64) -> Vec<Point> {
        self.recent().history.iter().filter(|it| it.time_ms > since_ms).copied().collect()
    }

    /// The latest slow requests, newest first.
    pub fn slow_requests(&self, rows_max: usize) -> Vec<Record> {
        self.recent().slow.iter().take(rows_max).copied().collect()
    }

    /// The hottest keys and tables.
    pub fn top(&self, index: &Mapper, rows_max: usize, now: UnixMillis) -> serde_json::Value {
        self.recent().top.report(index, rows_max, now)
    }

    /// Locks the recent data, after adding the records that the shards have queued.
    fn recent(&self) -> MutexGuard<'_, Recent> {
        let mut recent = self.recent.lock().unwrap_or_else(PoisonError::into_inner);
        for record in self.slow.drain() {
            let place = recent.slow.partition_point(|it| it.ended > record.ended);
            recent.slow.insert(place, record);
            recent.slow.truncate(SLOW_REQUESTS_MAX);
            self.slow.settle(1, true);
        }
        for record in self.top.drain() {
            recent.top.add(&record);
            self.top.settle(1, true);
        }
        recent
    }
}

/// Drains the queues and extends the history, also that of the tables' counters, until the node stops.
pub(crate) async fn follow(telemetry: Telemetry, metrics: Metrics, clock: Clock) {
    let mut before = Reading::take(&metrics, &clock);
    loop {
        tokio::time::sleep(INTERVAL).await;
        metrics.tables.tick(clock.wall());
        let reading = Reading::take(&metrics, &clock);
        let history = &mut telemetry.live().recent().history;
        if history.len() == POINTS_MAX {
            history.pop_front();
        }
        history.push_back(reading.since(&before, clock.wall().0));
        before = reading;
    }
}
