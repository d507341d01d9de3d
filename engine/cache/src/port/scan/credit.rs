//! The account that bounds what prefetch wastes. It starts empty and earns a quarter of the bytes that clients need
//! from the origin. A prefetch is paid for in full, and refunded once it is read. So the bytes that are never read
//! cannot exceed a quarter of the needed ones, however wrong the predictions are. `metrics::request_account` bounds the
//! requests.

use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU64};

const EARNING_DIVISOR: u64 = 4;
/// The balance is at most 1/N of the memory for data.
const MEMORY_DIVISOR: u64 = 8;
const BALANCE_BYTES_MAX: u64 = 256 << 20;

/// One node's account, in bytes.
#[derive(Debug, Default)]
pub struct Credit {
    balance: AtomicU64,
    balance_max: u64,
    is_suspended: AtomicBool,
    unread_bytes_max: u64,
    spent: AtomicU64,
    refunded: AtomicU64,
}

impl Credit {
    /// An empty account for a node with `data_bytes` of memory for data.
    pub fn new(data_bytes: u64) -> Credit {
        let unread_bytes_max = data_bytes / MEMORY_DIVISOR;
        let balance_max = unread_bytes_max.min(BALANCE_BYTES_MAX);
        Credit { balance_max, unread_bytes_max, ..Credit::default() }
    }

    /// Credits the account for bytes that a client needed from the origin.
    pub fn earn(&self, needed_bytes: u64) {
        self.add(needed_bytes / EARNING_DIVISOR);
    }

    /// Pays for a prefetch; returns false if the balance is too low.
    pub fn spend(&self, bytes: u64) -> bool {
        let is_paid = !self.is_suspended.load(Relaxed)
            && self.balance.fetch_update(Relaxed, Relaxed, |it| it.checked_sub(bytes)).is_ok();
        if is_paid {
            self.spent.fetch_add(bytes, Relaxed);
        }
        is_paid
    }

    /// Pays for nothing until a miss or a used prefetch has added to the balance. Hits save requests, but a warm query
    /// must not start the prefetch that a cold one could not afford.
    pub(super) fn suspend(&self) {
        self.is_suspended.store(true, Relaxed);
    }

    /// Returns the cost of a prefetch that a client has read.
    pub fn refund(&self, bytes: u64) {
        self.refunded.fetch_add(bytes, Relaxed);
        self.add(bytes);
    }

    /// Drops the balance, so that one workload does not pay for a much later one.
    pub fn clear(&self) {
        self.balance.store(0, Relaxed);
    }

    pub fn balance_bytes(&self) -> u64 {
        self.balance.load(Relaxed)
    }

    /// How far the node may be ahead of one table's readers. It is half of what can be protected from eviction.
    pub fn unread_bytes_max(&self) -> u64 {
        self.unread_bytes_max
    }

    /// The total of prefetched bytes.
    pub fn spent_bytes(&self) -> u64 {
        self.spent.load(Relaxed)
    }

    /// The prefetched bytes that clients have read.
    pub fn refunded_bytes(&self) -> u64 {
        self.refunded.load(Relaxed)
    }

    fn add(&self, bytes: u64) {
        if bytes > 0 {
            self.is_suspended.store(false, Relaxed);
        }
        self.balance.update(Relaxed, Relaxed, |it| (it + bytes).min(self.balance_max));
    }
}
