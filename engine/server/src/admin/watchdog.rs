//! Detects shards that make no progress: a thread that has hung or panicked, or calls that never return.
//! It runs on the admin port's thread, so it needs nothing from a shard but its heartbeat counter.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use nilas_cache::metrics::ShardCells;

use super::{AdminState, Phase};

const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// Checks without a heartbeat after which a shard is stalled. Checks are counted instead of time, so that a pause of
/// the whole process or machine raises no alarm.
const SILENT_CHECKS_MAX: u32 = 10;

/// Whether any shard is stalled.
#[derive(Default)]
pub(super) struct Watchdog(AtomicBool);

impl Watchdog {
    pub(super) fn is_stalled(&self) -> bool {
        self.0.load(Ordering::Relaxed)
    }
}

/// Checks the shards until the future is dropped, and logs each change.
pub(super) async fn run(state: &AdminState) {
    let mut watches: Vec<ShardWatch> = Vec::new();
    loop {
        tokio::time::sleep(CHECK_INTERVAL).await;
        // The shards of a draining node end before the admin port does.
        let (Some(node), Phase::Ready) = (state.node.get(), state.lifecycle.phase()) else {
            continue;
        };
        let shards = node.metrics.shards();
        watches.resize_with(shards.len(), ShardWatch::default);
        for (shard, (watch, cells)) in watches.iter_mut().zip(shards).enumerate() {
            match (watch.cause, watch.check(cells)) {
                (None, Some(cause)) => tracing::error!(
                    shard,
                    "a shard has stopped making progress ({cause}); requests may hang and /healthz fails. \
                     Restart the node if it does not recover"
                ),
                (Some(_), None) => tracing::warn!(shard, "the shard is making progress again"),
                _ => {}
            }
        }
        state
            .watchdog
            .0
            .store(watches.iter().any(|watch| watch.cause.is_some()), Ordering::Relaxed);
    }
}

#[derive(Default)]
struct ShardWatch {
    heartbeats: u64,
    silent_checks: u32,
    /// Why the shard is stalled, if it is.
    cause: Option<&'static str>,
}

impl ShardWatch {
    fn check(&mut self, cells: &ShardCells) -> Option<&'static str> {
        let before = std::mem::replace(&mut self.heartbeats, cells.heartbeats.get());
        self.silent_checks = if before == self.heartbeats { self.silent_checks + 1 } else { 0 };
        self.cause = if self.silent_checks >= SILENT_CHECKS_MAX {
            Some("its thread is not running")
        } else {
            (cells.calls_blocked.get() > 0).then_some("its calls to other shards get no reply")
        };
        self.cause
    }
}

#[cfg(test)]
mod tests {
    use nilas_cache::metrics::Metrics;

    use super::*;

    #[test]
    fn silence_and_blocked_calls_are_stalls_until_they_end() {
        let (_, counters) = Metrics::new(1);
        let (shard, mut watch) = (&counters[0], ShardWatch::default());
        shard.heartbeat(false);
        for _ in 0..SILENT_CHECKS_MAX {
            assert_eq!(watch.check(shard.cells()), None);
        }
        assert_eq!(watch.check(shard.cells()), Some("its thread is not running"));
        shard.heartbeat(true);
        assert_eq!(watch.check(shard.cells()), Some("its calls to other shards get no reply"));
        shard.heartbeat(false);
        assert_eq!(watch.check(shard.cells()), None);
    }
}
