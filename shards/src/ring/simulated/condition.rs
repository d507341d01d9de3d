//! The parameters of the simulated network: delays, fragmentation, window size and connection
//! resets.

use std::time::Duration;

/// How packets travel from one host's address to another's.
#[derive(Clone, Copy, Debug, Default)]
pub struct LinkCondition {
    /// Added to every delay.
    pub latency: Duration,
    /// Whether packets, also those of connects, are silently held until the link heals.
    pub is_cut: bool,
}

/// The network's parameters, which apply until they are replaced.
#[derive(Clone, Copy, Debug)]
pub struct NetworkCondition {
    /// The longest normal delay between two sockets.
    pub delay_us_max: u64,
    /// One in this many packets is slow.
    pub slow_one_in: u64,
    /// The longest delay of a slow packet.
    pub slow_delay_us_max: u64,
    /// The most packets into which one send is split.
    pub pieces_max: usize,
    /// The most bytes that one end may have sent and the other not yet read. A send blocks beyond
    /// that.
    pub window_bytes: usize,
    /// One in this many transmissions is lost and resets its connection at both ends. `None` means
    /// never.
    pub reset_one_in: Option<u64>,
}

impl Default for NetworkCondition {
    fn default() -> NetworkCondition {
        NetworkCondition {
            delay_us_max: 300,
            slow_one_in: 64,
            slow_delay_us_max: 20_000,
            pieces_max: 4,
            window_bytes: 256 << 10,
            reset_one_in: None,
        }
    }
}
