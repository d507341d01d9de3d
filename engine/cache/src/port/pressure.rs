//! Whether clients need the node now. Each shard looks at itself ten times a second; work that nobody waits for
//! (commits, hints, prefetch) asks before each step. Under pressure it goes on at one step a beat, all of it on the
//! same beat: never starved, and so rarely in a request's way that the 99th percentile does not see it.

use std::rc::Weak;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use nilas_base::Clock;
use nilas_shards::runnable_time;

use crate::call::Call;
use crate::shard::Shard;

/// Between two looks of a shard, and between two steps of background work under pressure.
const BEAT: Duration = Duration::from_millis(100);
/// How long pressure lasts after a shard saw it.
const HOLD: Duration = Duration::from_millis(300);
/// The share of the time that a shard which serves clients wants its core, from which it is busy. What it gets would not
/// do: that is least when background work takes most.
const BUSY_SHARE: f64 = 0.5;
/// Clients' reads that wait on one shard for the origin, the device or memory, from which it is busy as well.
const WAITING_READS_MAX: usize = 16;

/// The node's pressure; clones are the same.
#[derive(Clone)]
pub struct Pressure(Arc<Shared>);

struct Shared {
    clock: Clock,
    until_ns: AtomicU64,
    yields: AtomicU64,
}

impl Pressure {
    /// None so far.
    pub fn new(clock: Clock) -> Pressure {
        Pressure(Arc::new(Shared { clock, until_ns: 0.into(), yields: 0.into() }))
    }

    /// Waits for the next beat if clients need the node; else returns at once.
    pub async fn give_way(&self) {
        if let Some(wait) = self.wait() {
            self.0.yields.fetch_add(1, Ordering::Relaxed);
            tokio::time::sleep(wait).await;
        }
    }

    /// How often background work has waited.
    pub fn yields(&self) -> u64 {
        self.0.yields.load(Ordering::Relaxed)
    }

    fn wait(&self) -> Option<Duration> {
        let (now_ns, beat_ns) = (self.0.clock.now().0, BEAT.as_nanos() as u64);
        let is_on = now_ns < self.0.until_ns.load(Ordering::Relaxed);
        is_on.then(|| Duration::from_nanos(beat_ns - now_ns % beat_ns))
    }

    fn raise(&self) {
        self.0.until_ns.store(self.0.clock.now().after(HOLD).0, Ordering::Relaxed);
    }

    /// Looks at a shard for as long as it lives, on its thread.
    pub async fn watch(self, shard: Weak<Shard>) {
        let mut before = (self.0.clock.now(), Duration::ZERO, 0);
        while let Some(shard) = shard.upgrade() {
            let spent = runnable_time().unwrap_or_default();
            let now = (self.0.clock.now(), spent, shard.s3.requests_begun.get());
            let works = now.1.saturating_sub(before.1) > now.0.since(before.0).mul_f64(BUSY_SHARE);
            if (works && now.2 > before.2) || waiting_reads(&shard) >= WAITING_READS_MAX {
                self.raise();
            }
            before = now;
            let pause = shard.reactor.sleep(BEAT);
            drop(shard);
            pause.await;
        }
    }
}

fn waiting_reads(shard: &Shard) -> usize {
    let is_clients = |call: &Call| matches!(call, Call::Read(read) if !read.want.is_own);
    let for_bytes = shard.waiting.borrow().values().flatten().filter(|it| is_clients(it)).count();
    let for_versions: usize = shard.flights.borrow().values().map(|it| it.clients()).sum();
    for_bytes + for_versions + shard.lines.borrow().waiting()
}

#[cfg(test)]
mod tests {
    use nilas_base::{Monotonic, UnixMillis};

    use super::*;

    #[test]
    fn background_work_waits_for_a_common_beat_and_only_under_pressure() {
        let clock = Clock::simulated(UnixMillis(0));
        let pressure = Pressure::new(clock.clone());
        assert_eq!(pressure.wait(), None);
        pressure.raise();
        for (at_ms, wait_ms) in [(30, Some(70)), (99, Some(1)), (100, Some(100)), (300, None)] {
            clock.advance_to(Monotonic(at_ms * 1_000_000));
            assert_eq!(pressure.wait(), wait_ms.map(Duration::from_millis));
        }
    }
}
