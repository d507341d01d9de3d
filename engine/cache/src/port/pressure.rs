//! Detects when clients keep most of the node's shards busy. Background work (commits, hints, warming) then runs in
//! steps that are aligned to a common tick. It is never starved, and delays requests too rarely to affect the 99th
//! percentile.

use std::rc::Weak;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::time::Duration;

use nilas_base::{Clock, MIB};
use nilas_shards::runnable_time;
use tokio::sync::Mutex;

use crate::call::Call;
use crate::shard::Shard;

/// The interval between two load samples of a shard, and between two steps of background work under pressure.
const TICK: Duration = Duration::from_millis(100);
/// How long pressure lasts after a shard saw it.
const HOLD: Duration = Duration::from_millis(300);
/// A shard that serves clients is busy if it is runnable for more than this fraction of the time. CPU time would not
/// work, because it is lowest when background work takes the most.
const BUSY_SHARE: f64 = 0.5;
/// A shard is also busy when this many client reads wait on it for the origin, the device or memory.
const WAITING_READS_MAX: usize = 16;
/// The data that background work may load under pressure, per shard and tick.
const TICK_BYTES_PER_SHARD: u64 = 2 * MIB;

/// The node's pressure state; clones share it.
#[derive(Clone)]
pub struct Pressure(Arc<Shared>);

struct Shared {
    clock: Clock,
    until_ns: AtomicU64,
    yields: AtomicU64,
    shards: AtomicUsize,
    /// The sum of the shards' loads. A load is the number of waiting reads, up to [`WAITING_READS_MAX`] for a busy shard.
    load: AtomicUsize,
    /// Bytes that may still be loaded before the next tick.
    credit_bytes: Mutex<u64>,
}

impl Pressure {
    pub fn new(clock: Clock) -> Pressure {
        Pressure(Arc::new(Shared {
            clock,
            until_ns: 0.into(),
            yields: 0.into(),
            shards: 0.into(),
            load: 0.into(),
            credit_bytes: Mutex::new(0),
        }))
    }

    /// Waits for the next tick if the node is under pressure, and otherwise returns immediately.
    pub async fn give_way(&self) {
        if let Some(wait) = self.wait() {
            self.0.yields.fetch_add(1, Ordering::Relaxed);
            tokio::time::sleep(wait).await;
        }
    }

    /// Limits the rate at which background work loads data while the node is under pressure.
    pub async fn admit(&self, bytes: u64) {
        if self.wait().is_none() {
            return;
        }
        let mut credit_bytes = self.0.credit_bytes.lock().await;
        if *credit_bytes < bytes {
            self.give_way().await;
            *credit_bytes += TICK_BYTES_PER_SHARD * self.0.shards.load(Ordering::Relaxed) as u64;
        }
        *credit_bytes = credit_bytes.saturating_sub(bytes);
    }

    /// How often background work has waited.
    pub fn yields(&self) -> u64 {
        self.0.yields.load(Ordering::Relaxed)
    }

    fn wait(&self) -> Option<Duration> {
        let (now_ns, tick_ns) = (self.0.clock.now().0, TICK.as_nanos() as u64);
        let is_on = now_ns < self.0.until_ns.load(Ordering::Relaxed);
        is_on.then(|| Duration::from_nanos(tick_ns - now_ns % tick_ns))
    }

    fn raise(&self) {
        self.0.until_ns.store(self.0.clock.now().after(HOLD).0, Ordering::Relaxed);
    }

    /// Replaces one shard's load. A busy shard raises the pressure if the whole node is more than half loaded.
    fn update_load(&self, old: usize, new: usize) {
        self.0.load.fetch_add(new, Ordering::Relaxed);
        let total = self.0.load.fetch_sub(old, Ordering::Relaxed) - old;
        let full = WAITING_READS_MAX * self.0.shards.load(Ordering::Relaxed);
        if new == WAITING_READS_MAX && 2 * total > full {
            self.raise();
        }
    }

    /// Samples a shard's load until the shard is dropped. It must run on the shard's thread.
    pub async fn watch(self, shard: Weak<Shard>) {
        let mut before = (self.0.clock.now(), Duration::ZERO, 0);
        let mut load = 0;
        self.0.shards.fetch_add(1, Ordering::Relaxed);
        while let Some(shard) = shard.upgrade() {
            let spent = runnable_time().unwrap_or_default();
            let now = (self.0.clock.now(), spent, shard.s3.requests_begun.get());
            let works = now.1.saturating_sub(before.1) > now.0.since(before.0).mul_f64(BUSY_SHARE);
            let new_load = match works && now.2 > before.2 {
                true => WAITING_READS_MAX,
                false => waiting_reads(&shard).min(WAITING_READS_MAX),
            };
            self.update_load(load, new_load);
            load = new_load;
            before = now;
            let pause = shard.reactor.sleep(TICK);
            drop(shard);
            pause.await;
        }
    }
}

fn waiting_reads(shard: &Shard) -> usize {
    let is_clients = |call: &Call| matches!(call, Call::Read(read) if !read.want.is_own);
    let for_bytes =
        shard.owner.waiting.borrow().values().flatten().filter(|it| is_clients(it)).count();
    let for_versions: usize = shard.home.flights.borrow().values().map(|it| it.clients()).sum();
    for_bytes + for_versions + shard.owner.lines.borrow().waiting()
}

#[cfg(test)]
mod tests {
    use nilas_base::{Monotonic, UnixMillis};

    use super::*;

    #[test]
    fn pressure_needs_more_than_half_of_the_shards() {
        for shards in [1, 2, 3, 16] {
            let pressure = Pressure::new(Clock::simulated(UnixMillis(0)));
            pressure.0.shards.store(shards, Ordering::Relaxed);
            for busy in 1..=shards {
                pressure.update_load(0, WAITING_READS_MAX);
                assert_eq!(pressure.wait().is_some(), 2 * busy > shards, "{busy} of {shards}");
            }
        }
    }

    #[test]
    fn background_work_waits_for_a_common_tick_and_only_under_pressure() {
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
