//! The start of a connection. The dialer sends `Hello` and gets `Welcome` or `Rejected`. Unless it is a data
//! connection, the dialer then sends `Introduce` and gets `Resume`, after which each side counts the other as a member.

use std::net::SocketAddr;

use rkyv::{Archive, Deserialize, Serialize};

/// The longest name of a node.
pub const NAME_BYTES_MAX: usize = 253;

#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub enum Handshake {
    /// Identifies the dialer and the connection's purpose.
    Hello(Hello),
    /// Identifies the acceptor.
    Welcome {
        name: String,
        /// See [`Member::incarnation`].
        incarnation: u64,
        /// The rank that the dialer must exceed, if its name is recorded as dead or as another incarnation's.
        rank_to_beat: Option<u64>,
    },
    /// The sender closes the connection.
    Rejected(Rejection),
    /// Describes the dialer as a member.
    Introduce {
        member: Member,
        /// As in `Welcome`, for the acceptor.
        rank_to_beat: Option<u64>,
    },
    /// Describes the acceptor as a member, and tells the dialer where to resume its events.
    Resume {
        member: Member,
        /// The acceptor's other live members, for a dialer that is joining.
        others: Vec<Member>,
        /// The last event of the dialer's incarnation that the acceptor has applied; `None` at
        /// first contact.
        seen: Option<u64>,
        /// The acceptor's uptime.
        uptime_ms: u64,
    },
}

#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct Hello {
    /// Identifies the dialer's origins.
    pub origin_id: [u8; 16],
    pub name: String,
    /// See [`Member::incarnation`].
    pub incarnation: u64,
    /// The node that the dialer wants to reach; `None` for a seed.
    pub expected_name: Option<String>,
    pub purpose: Purpose,
    /// The dialer's idle timeout while it waits for a response.
    pub timeout_ms: u32,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub enum Purpose {
    /// Only the handshake, with a seed or with a member that was declared dead.
    Join,
    /// The dialer's gossip and invalidations.
    Control,
    /// The dialer's reads.
    Data,
}

/// Why a node refuses another.
#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub enum Rejection {
    /// The nodes have different origins.
    Origin,
    /// The dialer expected another node at this address.
    Name {
        expected: String,
        /// The name of the node that listens there.
        actual: String,
    },
    /// Two running nodes have this name.
    Duplicate(String),
    /// The cluster has reached its member limit.
    Full,
}

/// A node as gossip describes it.
#[derive(
    Clone,
    Debug,
    PartialEq,
    Eq,
    Archive,
    Serialize,
    Deserialize,
    serde::Serialize,
    serde::Deserialize,
)]
pub struct Member {
    /// Unique in the cluster; placement depends on it.
    pub name: String,
    /// Random, and new at each start.
    pub incarnation: u64,
    /// Orders the descriptions of one name: the highest is current.
    pub rank: u64,
    /// The address for peer connections.
    pub address: SocketAddr,
    /// The member's relative share of the keys while it is active.
    pub weight: u64,
    pub state: MemberState,
    /// When the member became active, in Unix milliseconds; zero if it never did.
    pub active_since_ms: u64,
}

/// The lifecycle of a member, in order. A member receives invalidations in every state.
#[derive(
    Clone,
    Copy,
    Debug,
    PartialEq,
    Eq,
    PartialOrd,
    Ord,
    Archive,
    Serialize,
    Deserialize,
    serde::Serialize,
    serde::Deserialize,
)]
pub enum MemberState {
    /// Catching up or recovering its cache device. Owns no keys yet.
    Starting,
    /// Owns keys.
    Active,
    /// Owns no keys, and hands its cached data to the new owners.
    Draining,
    /// As `Draining`, while shutting down.
    Leaving,
}
