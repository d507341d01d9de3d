//! The packets of the simulated network. They are ordered by arrival time, then by the order in
//! which they were sent.

use std::net::SocketAddr;

use nilas_base::Monotonic;

use crate::io::endpoint::EndpointKey;
use crate::ring::Token;

pub(super) struct ScheduledPacket {
    pub(super) at: Monotonic,
    pub(super) sequence: u64,
    pub(super) packet: Packet,
}

pub(super) enum Packet {
    Connect { ring: usize, token: Token, address: SocketAddr },
    Bytes { to: EndpointKey, bytes: Vec<u8> },
    End { to: EndpointKey },
    Reset { to: EndpointKey },
}

impl PartialEq for ScheduledPacket {
    fn eq(&self, other: &ScheduledPacket) -> bool {
        self.sequence == other.sequence
    }
}

impl Eq for ScheduledPacket {}

impl PartialOrd for ScheduledPacket {
    fn partial_cmp(&self, other: &ScheduledPacket) -> Option<std::cmp::Ordering> {
        Some(self.cmp(other))
    }
}

impl Ord for ScheduledPacket {
    fn cmp(&self, other: &ScheduledPacket) -> std::cmp::Ordering {
        (self.at, self.sequence).cmp(&(other.at, other.sequence))
    }
}
