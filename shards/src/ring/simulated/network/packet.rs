//! What travels through the simulated network.
//! Packets are ordered by their time of arrival, and then in the order in which they were sent.

use std::net::SocketAddr;

use nilas_base::Monotonic;

use crate::io::endpoint::EndpointKey;
use crate::ring::Token;

pub(super) struct UnderWay {
    pub(super) at: Monotonic,
    pub(super) sequence: u64,
    pub(super) what: What,
}

pub(super) enum What {
    Connect { ring: usize, token: Token, address: SocketAddr },
    Bytes { to: EndpointKey, bytes: Vec<u8> },
    End { to: EndpointKey },
    Reset { to: EndpointKey },
}

impl PartialEq for UnderWay {
    fn eq(&self, other: &UnderWay) -> bool {
        self.sequence == other.sequence
    }
}

impl Eq for UnderWay {}

impl PartialOrd for UnderWay {
    fn partial_cmp(&self, other: &UnderWay) -> Option<std::cmp::Ordering> {
        Some(self.cmp(other))
    }
}

impl Ord for UnderWay {
    fn cmp(&self, other: &UnderWay) -> std::cmp::Ordering {
        (self.at, self.sequence).cmp(&(other.at, other.sequence))
    }
}
