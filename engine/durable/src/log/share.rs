//! How much of a lane a named log may fill. The share of all named logs is divided equally among their kinds, and then
//! among the logs of each kind, so that no number of devices takes more than half from the WAL streams. A log that is
//! open on this node, empty and without clients takes no part. Those of other nodes count as in use.

use nilas_ec::layout::Term;
use nilas_ec::{LogName, StreamId};

use super::Log;
use crate::{Local, View};

/// The named logs of a lane share one part in so many of it. A takeover copies them, which takes as much again.
const LANE_SHARE_DIVISOR: u64 = 8;

/// Another log in the same lane of the same store.
struct Neighbour<'a> {
    kind: &'a str,
    is_in_use: bool,
    /// What it holds, as far as this node knows.
    bytes: u64,
}

impl Local {
    /// Divides a log's lane again. A user calls this on the home shard when the log has got its first client, has lost
    /// its last one, or has released records.
    pub fn rebalance_lane(&self, name: &LogName) {
        let (view, lanes) = (self.view(), self.node.superblock.lanes);
        let lane = name.stream(1).lane(lanes);
        for log in self.logs.borrow().values() {
            if log.stream.is_named() && log.stream.lane(lanes) == lane && log.is_in_use(self) {
                log.follow_share(self, &view);
            }
        }
    }
}

impl Log {
    fn is_in_use(&self, local: &Local) -> bool {
        let name = self.name();
        self.start() < self.end() || local.user(Some(name)).is_some_and(|user| user.is_busy(name))
    }

    /// Sets the limit of a named log.
    pub(super) fn follow_share(&self, local: &Local, view: &View) {
        let (own, term) = (&local.node.superblock, self.term());
        let shares_store = |other: &Term| {
            other.replicas.iter().any(|it| term.replicas.iter().any(|to| to.store == it.store))
        };
        let is_in_lane = |stream: StreamId| stream.lane(own.lanes) == self.stream.lane(own.lanes);
        let others = view.layout.logs.iter().filter(|(stream, entry)| {
            **stream != self.stream
                && is_in_lane(**stream)
                && entry.active.as_ref().is_some_and(shares_store)
        });
        let neighbours = others.filter_map(|(stream, entry)| {
            let (kind, log) = (&entry.name.as_ref()?.kind, local.open_log(*stream));
            let is_in_use = log.as_ref().is_none_or(|log| log.is_in_use(local));
            Some(Neighbour { kind, is_in_use, bytes: log.map_or(0, |log| log.bytes()) })
        });
        let reports = term.replicas.iter().filter_map(|it| view.directory.find(it.store)?.report());
        let smallest = reports.map(|report| report.bytes).fold(own.bytes, u64::min);
        let share = smallest / u64::from(own.lanes) / LANE_SHARE_DIVISOR;
        let bytes_max = limit(share, &self.name().kind, &Vec::from_iter(neighbours));
        if self.bytes_max.replace(bytes_max) < bytes_max {
            self.has_changed.notify_waiters();
        }
    }
}

/// The part of `share` for a log of this kind.
fn limit(share: u64, kind: &str, neighbours: &[Neighbour<'_>]) -> u64 {
    let mut kinds: Vec<&str> =
        neighbours.iter().filter(|it| it.is_in_use).map(|it| it.kind).chain([kind]).collect();
    let of_kind = kinds.iter().filter(|other| **other == kind).count() as u64;
    kinds.sort_unstable();
    kinds.dedup();
    let fair = share / kinds.len() as u64 / of_kind;
    // A neighbour may still hold what it was allowed while it was alone. In an origin outage it cannot give that back,
    // and this log must then make do with what is left, or else with an equal part among all logs.
    let left = share.saturating_sub(neighbours.iter().map(|it| it.bytes).sum());
    fair.min(left.max(share / (neighbours.len() as u64 + 1)))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn devices(in_use: usize, bytes: u64) -> Vec<Neighbour<'static>> {
        let device = |number| {
            let is_in_use = number < in_use;
            Neighbour { kind: "block", is_in_use, bytes: if is_in_use { bytes } else { 0 } }
        };
        (0..15).map(device).collect()
    }

    #[test]
    fn idle_logs_take_nothing_and_another_kind_takes_at_most_half() {
        assert_eq!(limit(1600, "wal", &devices(0, 0)), 1600);
        assert_eq!(limit(1600, "wal", &devices(15, 10)), 800);
        assert_eq!(limit(1600, "block", &devices(3, 10)), 400);
    }

    #[test]
    fn a_log_does_not_get_what_a_neighbour_still_holds() {
        assert_eq!(limit(1600, "block", &devices(1, 1300)), 300);
        assert_eq!(limit(1600, "block", &devices(1, 1600)), 100);
    }
}
