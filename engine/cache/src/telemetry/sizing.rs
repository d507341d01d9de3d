//! The estimate of what other cache sizes would fetch. Each shard's `sampler` puts the accesses to a sample of the data
//! blocks into one queue, which keeps their order. The control runtime feeds them to `nilas_shards::sizing`.

mod sampler;

use std::collections::VecDeque;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use crossbeam_queue::ArrayQueue;
use nilas_base::{Clock, Monotonic};
use nilas_service::sizing::{SizeEstimate, SizePoint};
use nilas_shards::sizing::{Access, CacheShape, OriginBytes, SIZE_FACTORS, SizeSimulation};

pub(crate) use sampler::{BlockSampler, note_fetch, note_load, note_peer_read, note_read};

use super::Telemetry;

/// With `BUSY_INTERVAL`, this is enough for 600,000 accesses a second.
const QUEUED_ACCESSES_MAX: usize = 32 << 10;
const BUSY_INTERVAL: Duration = Duration::from_millis(50);
const IDLE_INTERVAL: Duration = Duration::from_millis(250);
const DAY: Duration = Duration::from_hours(24);
/// A report covers the current day of the node's run, and this many days before it.
const PAST_DAYS_MAX: usize = 7;

/// The estimate of one node.
pub(crate) struct SizeEstimator {
    shape: CacheShape,
    /// The setting that `shape` follows from: the data budget of the devices, or else of the memory.
    size_bytes: u64,
    queue: ArrayQueue<Access>,
    /// The simulation's sampling threshold, copied here for the shards.
    hash_max: AtomicU64,
    dropped_accesses: AtomicU64,
    /// The data that clients have read, from all blocks, by shard.
    served_bytes: Box<[ShardBytes]>,
    /// Shards never take this lock.
    state: Mutex<State>,
}

/// Only its shard writes it, so it has a cache line of its own.
#[derive(Default)]
#[repr(align(128))]
struct ShardBytes(AtomicU64);

struct State {
    simulation: SizeSimulation,
    /// The totals at the start of each day that a report covers, the oldest first.
    days: VecDeque<Totals>,
}

#[derive(Clone, Copy)]
struct Totals {
    at: Monotonic,
    served_bytes: u64,
    dropped_accesses: u64,
    origin_bytes: OriginBytes,
}

impl SizeEstimator {
    pub(crate) fn new(shape: CacheShape, size_bytes: u64, shards: u16, now: Monotonic) -> Self {
        let simulation = SizeSimulation::new(shape);
        let origin_bytes = OriginBytes::default();
        let start = Totals { at: now, served_bytes: 0, dropped_accesses: 0, origin_bytes };
        SizeEstimator {
            shape,
            size_bytes,
            queue: ArrayQueue::new(QUEUED_ACCESSES_MAX),
            hash_max: simulation.hash_max().into(),
            dropped_accesses: AtomicU64::new(0),
            served_bytes: (0..shards).map(|_| ShardBytes::default()).collect(),
            state: Mutex::new(State { simulation, days: VecDeque::from([start]) }),
        }
    }

    /// Queues an access, or drops and counts it; never waits.
    fn push(&self, access: Access) {
        // A push into a full queue would spin on the slot that a preempted consumer is still reading.
        let is_full = self.queue.len() + self.served_bytes.len() >= QUEUED_ACCESSES_MAX;
        if is_full || self.queue.push(access).is_err() {
            self.dropped_accesses.fetch_add(1, Relaxed);
        }
    }

    /// Simulates what is queued now.
    fn catch_up(&self, now: Monotonic) -> MutexGuard<'_, State> {
        let mut state = self.state.lock().unwrap_or_else(PoisonError::into_inner);
        state.simulation.set_time(now);
        for access in (0..self.queue.len()).map_while(|_| self.queue.pop()) {
            state.simulation.access(access);
        }
        self.hash_max.store(state.simulation.hash_max(), Relaxed);
        if state.days.back().is_some_and(|day| now.since(day.at) >= DAY) {
            let totals = self.totals(&state, now);
            state.days.push_back(totals);
            if state.days.len() > PAST_DAYS_MAX + 1 {
                state.days.pop_front();
            }
        }
        state
    }

    fn totals(&self, state: &State, at: Monotonic) -> Totals {
        Totals {
            at,
            served_bytes: self.served_bytes.iter().map(|it| it.0.load(Relaxed)).sum(),
            dropped_accesses: self.dropped_accesses.load(Relaxed),
            origin_bytes: state.simulation.origin_bytes(),
        }
    }

    /// Includes every read that has been responded to.
    fn report(&self, now: Monotonic) -> SizeEstimate {
        let state = self.catch_up(now);
        let (start, end) = (state.days[0], self.totals(&state, now));
        let first_bytes = (end.origin_bytes.first - start.origin_bytes.first) as u64;
        let point = |(index, factor): (usize, f64)| {
            let repeated = end.origin_bytes.repeated[index] - start.origin_bytes.repeated[index];
            let size_bytes = (self.size_bytes as f64 * factor) as u64;
            SizePoint::new(factor, size_bytes, first_bytes + repeated as u64)
        };
        SizeEstimate {
            tier: if self.shape.is_device { "disk" } else { "memory" }.to_owned(),
            seconds: now.since(start.at).as_secs(),
            sampled_share: state.simulation.sampled_share(),
            dropped_samples: end.dropped_accesses - start.dropped_accesses,
            served_bytes: end.served_bytes - start.served_bytes,
            first_read_bytes: first_bytes,
            sizes: SIZE_FACTORS.into_iter().enumerate().map(point).collect(),
        }
    }
}

impl Telemetry {
    /// What other cache sizes would have fetched; `None` if the estimate is off, or no shard has started.
    pub fn size_estimate(&self, now: Monotonic) -> Option<SizeEstimate> {
        Some(self.0.sizing.get()?.report(now))
    }
}

/// Keeps the simulation up to date until the node stops.
pub(super) async fn follow(telemetry: Telemetry, clock: Clock) {
    loop {
        let estimator: Option<&Arc<SizeEstimator>> = telemetry.0.sizing.get();
        let is_busy = estimator.is_some_and(|it| !it.queue.is_empty());
        drop(estimator.map(|it| it.catch_up(clock.now())));
        tokio::time::sleep(if is_busy { BUSY_INTERVAL } else { IDLE_INTERVAL }).await;
    }
}

#[cfg(test)]
mod tests {
    use nilas_base::{ByteRange, GIB, MIB};
    use nilas_shards::eviction::EvictionKind;
    use nilas_shards::sizing::AccessKind;

    use super::*;

    fn estimator() -> SizeEstimator {
        let shape = CacheShape::new(GIB, MIB, 64 << 10, EvictionKind::DEFAULT);
        SizeEstimator::new(shape, GIB, 1, Monotonic(0))
    }

    fn fetch(hash: u64) -> Access {
        Access::new(hash, ByteRange::new(0, MIB), MIB, AccessKind::Fetched)
    }

    #[test]
    fn a_report_covers_the_current_day_and_seven_before() {
        let estimator = estimator();
        for day in 0..30 {
            let midnight = Monotonic(0).after(day * DAY);
            drop(estimator.catch_up(midnight));
            estimator.push(fetch(day.into()));
            let report = estimator.report(midnight.after(DAY / 2));
            let past_days = u64::from(day.min(7));
            assert_eq!(report.seconds, past_days * DAY.as_secs() + DAY.as_secs() / 2);
            assert_eq!(report.first_read_bytes, (past_days + 1) * MIB);
        }
    }

    #[test]
    fn accesses_that_find_the_queue_full_are_counted() {
        let estimator = estimator();
        (0..QUEUED_ACCESSES_MAX + 9).for_each(|_| estimator.push(fetch(1)));
        assert_eq!(estimator.report(Monotonic(0)).dropped_samples, 10);
    }
}
