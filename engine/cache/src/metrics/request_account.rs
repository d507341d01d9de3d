//! The account that bounds the node's own origin requests: footers, scan prefetch, read-ahead and the HEADs after uploads.
//!
//! Each request of a client earns a fifth more than one origin request, and so do each 8 MiB that clients move. Every
//! origin request of the cache or the relay is charged, except for background jobs, which have their own limits. So hits
//! pay for most, and a prefetch that is read costs nothing in the end. The balance is computed from the shards' counters,
//! because a hit must not write to memory that shards share.

use std::sync::Arc;
use std::sync::atomic::AtomicI64;
use std::sync::atomic::Ordering::Relaxed;

use nilas_base::MIB;

use super::label::PeerCount;
use super::{Cell, ShardCells};

/// The balance counts fifths of a request.
const REQUEST: i64 = 5;
const EARNED_PER_REQUEST: i64 = 6;
const BYTES_PER_REQUEST: u64 = 8 * MIB;
const OPENING_BALANCE: i64 = 4 * REQUEST;
/// Older savings lapse, so that one workload does not pay for a much later one.
const BALANCE_MAX: i64 = 10_000 * REQUEST;
/// Larger debts are forgiven. They come from reads that had to be divided, or that no S3 client sent.
const BALANCE_MIN: i64 = -8 * REQUEST;

/// One node's account.
pub(super) struct RequestAccount {
    shards: Arc<[Arc<ShardCells>]>,
    /// What is added to the counters' result: the opening balance and forgiven debts, less lapsed savings.
    correction: AtomicI64,
}

impl RequestAccount {
    pub(super) fn new(shards: Arc<[Arc<ShardCells>]>) -> RequestAccount {
        RequestAccount { shards, correction: AtomicI64::new(OPENING_BALANCE) }
    }

    /// Whether the balance covers one more request.
    pub(super) fn has_request(&self) -> bool {
        let counted: i64 = self.shards.iter().map(|cells| saved(cells)).sum();
        let balance = counted + self.correction.load(Relaxed);
        let limited = balance.clamp(BALANCE_MIN, BALANCE_MAX);
        if limited != balance {
            self.correction.store(limited - counted, Relaxed);
        }
        limited >= REQUEST
    }
}

/// What one shard has earned, less what it has been charged.
fn saved(cells: &ShardCells) -> i64 {
    let bytes = cells.sent_bytes.iter().map(Cell::get).sum::<u64>()
        + cells.received_bytes.get()
        + cells.peer.counts[PeerCount::SentBytes.index()].get();
    let needed = cells.requests_begun.get() + bytes / BYTES_PER_REQUEST;
    EARNED_PER_REQUEST * needed.cast_signed() - REQUEST * cells.charged_requests.get().cast_signed()
}

#[cfg(test)]
mod tests {
    use crate::metrics::{Metrics, ShardCounters};

    /// Sends the node's own requests for as long as the account pays, and counts them.
    fn spend(shard: &ShardCounters) -> usize {
        let send = || shard.has_saved_request().then(|| shard.charge_request());
        std::iter::from_fn(send).count()
    }

    #[test]
    fn a_miss_on_any_shard_pays_for_a_fifth_of_a_request_and_a_hit_for_more_than_one() {
        let (_, shards) = Metrics::new(2);
        assert_eq!(spend(&shards[0]), 4);
        for _ in 0..100 {
            shards[1].request_begun();
            shards[0].charge_request();
        }
        assert_eq!(spend(&shards[0]), 20);
        (0..100).for_each(|_| shards[1].request_begun());
        assert_eq!(spend(&shards[0]), 120);
    }

    #[test]
    fn large_savings_lapse_and_large_debts_are_forgiven() {
        let (_, shards) = Metrics::new(1);
        (0..20_000).for_each(|_| shards[0].request_begun());
        assert_eq!(spend(&shards[0]), 10_000);
        (0..1000).for_each(|_| shards[0].charge_request());
        assert_eq!(spend(&shards[0]), 0);
        (0..10).for_each(|_| shards[0].request_begun());
        assert_eq!(spend(&shards[0]), 4);
    }
}
