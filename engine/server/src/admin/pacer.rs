//! The admin thread's CPU budget. Within it nothing waits. Beyond it, work queues in lanes, each first come, first
//! served and each with a guaranteed rate, so that a flood in one lane does not starve probes or scrapes.
//! Requests are delayed rather than rejected: a quick rejection only invites the next request.

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::{Mutex, OnceLock, PoisonError};
use std::time::Duration;

use nilas_base::{Clock, Monotonic};
use nilas_cache::metrics::Metrics;
use nilas_config::CpuShares;

/// From this rate of S3 requests the node is busy.
const BUSY_REQUESTS_PER_SECOND: f64 = 1000.0;
/// How often that rate is measured, and how often a waiting request checks the budget.
const CHECK_INTERVAL: Duration = Duration::from_millis(250);
/// Seconds' worth of budget that can be saved up, or owed.
const BURST_SECONDS: f64 = 10.0;
/// Shorter sleeps would spend the budget on waking up.
const PAUSE_MIN: Duration = Duration::from_millis(20);

/// A class of work that queues separately.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Lane {
    Accept,
    Probe,
    Scrape,
    /// The dashboard's files and catalog events, which need no token.
    Public,
    Api,
    /// Pages whose cost grows with the number of tables or files.
    Report,
    /// Unauthorised requests, unknown paths, and requests sent back to back.
    Bulk,
}

const LANES: [&str; 7] = ["accept", "probe", "scrape", "public", "api", "report", "bulk"];

impl Lane {
    /// The longest time between two admissions.
    fn interval_max(self, is_backlogged: bool) -> Duration {
        Duration::from_millis(match self {
            Lane::Accept => 20,
            // These share one rendering of the page.
            Lane::Scrape if is_backlogged => 50,
            Lane::Probe | Lane::Public => 50,
            Lane::Scrape | Lane::Api => 200,
            Lane::Report | Lane::Bulk => 5000,
        })
    }
}

/// A token bucket of CPU seconds.
struct Budget {
    shares: CpuShares,
    share: f64,
    balance_s: f64,
    /// When it was last updated, and the thread's CPU time then.
    updated: Option<(Monotonic, Duration)>,
    /// When S3 requests were last counted, and their count.
    counted: (Monotonic, u64),
}

impl Budget {
    fn new(shares: CpuShares) -> Budget {
        let (share, counted) = (shares.idle, (Monotonic(0), 0));
        Budget { shares, share, balance_s: share * BURST_SECONDS, updated: None, counted }
    }

    /// How long until the balance is positive again, if it is not.
    fn debt(
        &mut self,
        now: Monotonic,
        cpu: Duration,
        requests: impl Fn() -> u64,
    ) -> Option<Duration> {
        let uncounted = now.since(self.counted.0);
        if uncounted >= CHECK_INTERVAL {
            let (_, before) = std::mem::replace(&mut self.counted, (now, requests()));
            let rate = (self.counted.1 - before) as f64 / uncounted.as_secs_f64();
            self.share =
                if rate < BUSY_REQUESTS_PER_SECOND { self.shares.idle } else { self.shares.busy };
        }
        let (then, cpu_then) = self.updated.replace((now, cpu)).unwrap_or((now, cpu));
        let earned_s = now.since(then).as_secs_f64() * self.share;
        let (spent_s, limit_s) =
            (cpu.saturating_sub(cpu_then).as_secs_f64(), self.share * BURST_SECONDS);
        self.balance_s = (self.balance_s + earned_s - spent_s).clamp(-limit_s, limit_s);
        // A share of zero never repays.
        let debt =
            Duration::try_from_secs_f64(-self.balance_s / self.share).unwrap_or(Duration::MAX);
        (self.balance_s <= 0.0).then_some(debt)
    }
}

/// Admits accepts and requests. All calls must come from the one thread that serves the port.
pub(super) struct Pacer {
    budget: Mutex<Budget>,
    /// Each lane's last admission. The lock is fair, so it is also the queue.
    lanes: [tokio::sync::Mutex<Option<Monotonic>>; LANES.len()],
    delayed: [AtomicU64; LANES.len()],
    metrics: OnceLock<Metrics>,
    clock: Clock,
}

impl Pacer {
    pub(super) fn new(shares: CpuShares, clock: Clock) -> Pacer {
        let (lanes, delayed, metrics) = Default::default();
        Pacer { budget: Mutex::new(Budget::new(shares)), lanes, delayed, metrics, clock }
    }

    /// From now on `metrics` tell whether the node is busy.
    pub(super) fn watch(&self, metrics: &Metrics) {
        self.metrics.get_or_init(|| metrics.clone());
    }

    /// Waits for a turn; true if others were already waiting in the lane.
    pub(super) async fn admit(&self, lane: Lane) -> bool {
        let queue = &self.lanes[lane as usize];
        let (mut last, is_backlogged) = match queue.try_lock() {
            Ok(last) => (last, false),
            Err(_) => (self.delay(lane, queue.lock()).await, true),
        };
        let due = last.map_or(Monotonic(0), |at| at.after(lane.interval_max(is_backlogged)));
        if !is_backlogged && let Some(pause) = self.pause(due) {
            self.delay(lane, tokio::time::sleep(pause)).await;
        }
        while let Some(pause) = self.pause(due) {
            tokio::time::sleep(pause).await;
        }
        *last = Some(self.clock.now());
        is_backlogged
    }

    async fn delay<F: Future>(&self, lane: Lane, wait: F) -> F::Output {
        self.delayed[lane as usize].fetch_add(1, Relaxed);
        wait.await
    }

    fn pause(&self, due: Monotonic) -> Option<Duration> {
        let (now, requests) =
            (self.clock.now(), || self.metrics.get().map_or(0, Metrics::all_requests));
        let mut budget = self.budget.lock().unwrap_or_else(PoisonError::into_inner);
        let debt = budget.debt(now, cpu_time(), requests)?;
        (now < due).then(|| debt.clamp(PAUSE_MIN, CHECK_INTERVAL).min(due.since(now)))
    }

    /// How much work of each lane had to wait.
    pub(super) fn delayed(&self) -> impl Iterator<Item = (&'static str, u64)> {
        LANES.into_iter().zip(self.delayed.iter().map(|count| count.load(Relaxed)))
    }
}

/// Of the calling thread.
pub(super) fn cpu_time() -> Duration {
    nilas_shards::processor_time().unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_flood_gets_the_idle_share_until_the_node_is_busy_and_again_afterwards() {
        let mut budget = Budget::new(CpuShares { busy: 0.002, idle: 0.25 });
        let (mut now, mut cpu, mut requests) = (Monotonic(0), Duration::ZERO, 0);
        let step = Duration::from_millis(1);
        for (requests_per_step, seconds) in [(0, 27.0..28.0), (5, 0.19..0.3), (0, 24.5..25.5)] {
            let before = cpu;
            for _ in 0..100_000 {
                (now, requests) = (now.after(step), requests + requests_per_step);
                if budget.debt(now, cpu, || requests).is_none() {
                    cpu += step;
                }
            }
            assert!(seconds.contains(&(cpu - before).as_secs_f64()), "{:?}", cpu - before);
        }
    }
}
