//! A table's balance: what clients took from it, less what was fetched for it; and when a negative balance is a problem.
//!
//! A first read or a warming job fetches more than it serves, and later reads repay that. So a negative balance alone is
//! no [`Loss`]. In a cluster one member fetches what another serves, so only the sum over all members can be judged.

use nilas_base::MIB;
use serde::{Deserialize, Serialize};

/// The complete hours that a node remembers, in addition to the current one.
pub const HOURS: usize = 6;
/// Smaller losses are not worth a warning.
const LOSS_BYTES_MIN: u64 = 16 * MIB;
/// Fewer reads are too few to judge by.
const READS_MIN: u64 = 100;
/// A first read with open-ended ranges may fetch four times what it takes.
const OVERFETCH_FACTOR: u64 = 5;
/// Clients are expected to cause one more origin request for so many bytes.
const PART_BYTES: u64 = 8 * MIB;
/// Fewer lost requests in an hour are not worth a warning.
const LOSS_REQUESTS_MIN: u64 = 1000;

/// The reads of one table in some period.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Reads {
    /// Clients' GET and HEAD requests.
    pub served_requests: u64,
    /// The bytes that clients took.
    pub served_bytes: u64,
    /// The GET and HEAD requests that the origin responded to.
    pub origin_requests: u64,
    /// The bytes that it sent.
    pub origin_bytes: u64,
    /// The part of those that no client's read caused: warming, and prefetch after commits.
    pub warming_bytes: u64,
    /// The part of `served_bytes` that was no hit.
    #[serde(default)]
    pub missed_bytes: u64,
}

/// In the order of the fields, without misses.
impl From<[u64; 5]> for Reads {
    fn from(counts: [u64; 5]) -> Reads {
        let [served_requests, served_bytes, origin_requests, origin_bytes, warming_bytes] = counts;
        Reads {
            served_requests,
            served_bytes,
            origin_requests,
            origin_bytes,
            warming_bytes,
            missed_bytes: 0,
        }
    }
}

impl Reads {
    /// Combines each count with its counterpart.
    #[must_use]
    pub fn combine(self, other: Reads, with: fn(u64, u64) -> u64) -> Reads {
        Reads {
            served_requests: with(self.served_requests, other.served_requests),
            served_bytes: with(self.served_bytes, other.served_bytes),
            origin_requests: with(self.origin_requests, other.origin_requests),
            origin_bytes: with(self.origin_bytes, other.origin_bytes),
            warming_bytes: with(self.warming_bytes, other.warming_bytes),
            missed_bytes: with(self.missed_bytes, other.missed_bytes),
        }
    }

    /// Negative if the origin got more requests than without the cache.
    pub fn saved_requests(&self) -> i64 {
        self.served_requests.wrapping_sub(self.origin_requests).cast_signed()
    }

    /// Negative if the origin sent more than clients took.
    pub fn saved_bytes(&self) -> i64 {
        self.served_bytes.wrapping_sub(self.origin_bytes).cast_signed()
    }

    fn plus(self, other: Reads) -> Reads {
        self.combine(other, u64::saturating_add)
    }
}

/// One table's reads.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct TableBalance {
    /// The folder above its `data/` and `metadata/`, as `s3://BUCKET/PATH`.
    pub location: String,
    /// Its name, if a watched catalog has it.
    pub table: Option<String>,
    /// Since the node started to count the table.
    #[serde(flatten)]
    pub total: Reads,
    /// By hour of the clock, from the current one backwards.
    pub hours: [Reads; HOURS + 1],
}

/// How the cache loses on a table, with the reads that show it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Loss {
    /// In this hour and the last, clients' reads saved almost no requests, and fetched many times what they took.
    Overfetch(Reads),
    /// In each of the last [`HOURS`] hours, the node fetched half as much again as clients took, or sent half as many
    /// requests again as their reads needed. That includes warming.
    Lasting(Reads),
}

impl TableBalance {
    /// Adds what another node has counted for the same location.
    pub fn add(&mut self, other: &TableBalance) {
        self.location.clone_from(&other.location);
        self.table = self.table.take().or_else(|| other.table.clone());
        self.total = self.total.plus(other.total);
        for (hour, other) in self.hours.iter_mut().zip(other.hours) {
            *hour = hour.plus(other);
        }
    }

    /// The loss that an operator should act on, if there is one.
    pub fn loss(&self) -> Option<Loss> {
        let recent = self.hours[0].plus(self.hours[1]);
        let for_clients = recent.origin_bytes.saturating_sub(recent.warming_bytes);
        // A first look at many footers also fetches far more than it takes, but it saves requests.
        let saves_requests = recent.origin_requests < recent.served_requests / 10 * 9;
        if recent.served_requests >= READS_MIN
            && !saves_requests
            && for_clients.saturating_sub(LOSS_BYTES_MIN) / OVERFETCH_FACTOR > recent.served_bytes
        {
            return Some(Loss::Overfetch(recent));
        }
        let complete = &self.hours[1..];
        let loses = |hour: &Reads| {
            let needed_requests = hour.served_requests + hour.served_bytes / PART_BYTES;
            hour.origin_bytes.saturating_sub(LOSS_BYTES_MIN) / 3 * 2 > hour.served_bytes
                || hour.origin_requests.saturating_sub(LOSS_REQUESTS_MIN) / 3 * 2 > needed_requests
        };
        let sum = complete.iter().copied().fold(Reads::default(), Reads::plus);
        complete.iter().all(loses).then_some(Loss::Lasting(sum))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A table with the same reads in some of its hours. Sizes are in MiB.
    fn table(hours: std::ops::Range<usize>, mut counts: [u64; 5]) -> TableBalance {
        [1, 3, 4].into_iter().for_each(|bytes| counts[bytes] *= MIB);
        let mut table = TableBalance::default();
        table.hours[hours].fill(counts.into());
        table
    }

    #[test]
    fn what_later_reads_may_repay_is_no_loss() {
        for (what, table) in [
            ("just warmed", table(0..1, [0, 0, 5000, 9000, 9000])),
            ("warmed for hours", table(0..6, [200, 1, 5000, 9000, 9000])),
            ("a first scan with open-ended ranges", table(0..1, [900, 1000, 2000, 4000, 0])),
            ("a first look at footers", table(0..1, [3000, 2, 1000, 64, 0])),
            ("a few lookups", table(0..1, [20, 0, 20, 40, 0])),
            ("a small loss", table(0..7, [100, 0, 100, 7, 0])),
            ("scans that never repeat", table(0..7, [900, 1000, 900, 1300, 0])),
            ("downloads in parts", table(0..7, [900, 900_000, 120_000, 900_000, 0])),
            ("a loss that has ended", table(2..7, [900, 24, 900, 700, 0])),
        ] {
            assert_eq!(table.loss(), None, "{what}");
        }
    }

    #[test]
    fn a_large_loss_shows_at_once_and_a_smaller_one_when_it_lasts() {
        let lookups = table(1..2, [500, 0, 500, 31, 0]);
        assert_eq!(lookups.loss(), Some(Loss::Overfetch(lookups.hours[1])));
        for counts in [[900, 1000, 900, 2000, 0], [0, 0, 50, 100, 100], [900, 1000, 3000, 1000, 0]]
        {
            assert!(matches!(table(1..7, counts).loss(), Some(Loss::Lasting(_))), "{counts:?}");
        }
    }

    #[test]
    fn a_member_that_fetches_for_others_loses_only_on_its_own() {
        let mut owner = table(0..7, [0, 0, 500, 1000, 0]);
        assert!(owner.loss().is_some());
        owner.add(&table(0..7, [900, 3000, 0, 0, 0]));
        assert_eq!((owner.loss(), owner.hours[0].saved_bytes()), (None, 2000 << 20));
    }
}
