//! Estimates how much of a response the client has consumed (*taken*). The bytes sent are a poor measure: the two
//! sockets and the client's own buffer can hold several MiB that the engine will never read.
//!
//! The client's kernel acknowledges bytes that its program may never read, but it also advertises the free space in its
//! buffer. A receive window that has shrunk from its largest size shows unread bytes. The kernel advertises a new
//! window by itself only once that has doubled, so the free space may be up to twice the advertised amount.

use std::cell::Cell;

use nilas_base::{ByteRange, MIB};

use crate::metrics::{ShardCounters, Tier};
use crate::s3::client::Client;

/// More than the sockets at both ends usually hold.
const UNCOUNTED_BYTES_MAX: u64 = 16 * MIB;

/// Measures the client's progress through one response.
pub(super) struct ProgressMeter {
    /// What the connection had sent before the response.
    sent_before_bytes: u64,
    window_bytes_max: Cell<u64>,
}

/// Offsets in the object.
#[derive(Clone, Copy, Debug)]
pub(super) struct Progress {
    /// The bytes before this offset have reached the client's kernel.
    pub(super) acknowledged_end: u64,
    /// The client's program has probably read no further.
    pub(super) taken_end: u64,
    pub(super) is_reset: bool,
}

impl ProgressMeter {
    pub(super) fn new(client: &Client) -> ProgressMeter {
        ProgressMeter { sent_before_bytes: client.sent_bytes(), window_bytes_max: Cell::new(0) }
    }

    /// Queries the socket's TCP state. `sent` is the range of the body that was passed to the connection. The response
    /// head and TLS framing count as body, which adds less than one percent.
    pub(super) fn measure(&self, client: &Client, sent: ByteRange) -> Progress {
        let delivery = client.delivery();
        self.window_bytes_max.update(|max| max.max(delivery.window_bytes));
        let unread_bytes = self.window_bytes_max.get().saturating_sub(2 * delivery.window_bytes);
        let acknowledged_bytes =
            delivery.acknowledged_bytes.saturating_sub(self.sent_before_bytes).min(sent.len());
        Progress {
            acknowledged_end: sent.start + acknowledged_bytes,
            taken_end: sent.start + acknowledged_bytes.saturating_sub(unread_bytes),
            is_reset: delivery.is_reset,
        }
    }
}

/// The latest bytes of a response, which do not count as served until the client is known to have taken them.
pub(super) struct ServedBytes {
    tier: Tier,
    uncounted_bytes: u64,
}

impl ServedBytes {
    pub(super) fn new(tier: Tier) -> ServedBytes {
        ServedBytes { tier, uncounted_bytes: 0 }
    }

    /// The source of the bytes that are not counted yet.
    pub(super) fn tier(&self) -> Tier {
        self.tier
    }

    /// Adds bytes that are about to be sent. Returns how many earlier ones now count as served.
    #[inline]
    pub(super) fn add(&mut self, counters: &ShardCounters, tier: Tier, bytes: u64) -> u64 {
        let mut served_bytes = 0;
        if tier != self.tier || self.uncounted_bytes > UNCOUNTED_BYTES_MAX {
            let kept_bytes = if tier == self.tier { UNCOUNTED_BYTES_MAX } else { 0 };
            served_bytes = self.settle(counters, kept_bytes);
            *self = ServedBytes { tier, uncounted_bytes: kept_bytes };
        }
        self.uncounted_bytes += bytes;
        served_bytes
    }

    /// Removes bytes of the last `add`, which were not sent after all.
    pub(super) fn take_back(&mut self, bytes: u64) {
        self.uncounted_bytes -= bytes;
    }

    /// Counts all but the last `untaken_bytes`, and returns their number.
    #[inline]
    pub(super) fn settle(&self, counters: &ShardCounters, untaken_bytes: u64) -> u64 {
        let served_bytes = self.uncounted_bytes.saturating_sub(untaken_bytes);
        counters.sent(self.tier, served_bytes);
        served_bytes
    }
}
