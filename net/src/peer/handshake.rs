//! The start of a connection. The dialer sends `Hello` and gets `Welcome` or `Rejected`. Unless it is a data
//! connection, the dialer then sends `Introduce` and gets `Resume`, after which each side counts the other as a member.

use std::net::SocketAddr;

use rkyv::{Archive, Deserialize, Serialize};

/// The longest name of a node.
pub const NAME_BYTES_MAX: usize = 253;

/// A message of the handshake.
#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub enum Handshake {
    /// Who dials, and why.
    Hello(Hello),
    /// Who accepts.
    Welcome {
        /// Its name.
        name: String,
        /// See [`Member::incarnation`].
        incarnation: u64,
        /// The rank that the dialer must exceed, if its name is recorded as dead or as another incarnation's.
        rank_to_beat: Option<u64>,
    },
    /// The sender closes the connection.
    Rejected(Rejection),
    /// The dialer as a member.
    Introduce {
        /// The dialer.
        member: Member,
        /// As in `Welcome`, for the acceptor.
        rank_to_beat: Option<u64>,
    },
    /// The acceptor as a member, and where the dialer's events are to continue.
    Resume {
        /// The acceptor.
        member: Member,
        /// Its other live members, for a dialer that joins.
        others: Vec<Member>,
        /// The last event that it has applied of the dialer's incarnation; `None` at first contact.
        seen: Option<u64>,
        /// How long it has been running.
        uptime_ms: u64,
    },
}

/// The first message of a connection.
#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct Hello {
    /// Identifies the dialer's origins.
    pub origin_id: [u8; 16],
    /// The dialer's name.
    pub name: String,
    /// See [`Member::incarnation`].
    pub incarnation: u64,
    /// The node that the dialer wants to reach; `None` for a seed.
    pub expected_name: Option<String>,
    /// What the connection is for.
    pub purpose: Purpose,
    /// How long the dialer tolerates silence while it waits for a response.
    pub timeout_ms: u32,
}

/// What a connection is for.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub enum Purpose {
    /// The introduction alone, with a seed or a member that was declared dead.
    Join,
    /// The dialer's gossip and invalidations.
    Control,
    /// The dialer's reads.
    Data,
}

/// Why a node refuses another.
#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub enum Rejection {
    /// Their origins differ.
    Origin,
    /// The dialer expected another node at this address.
    Name {
        /// The name that it expected.
        expected: String,
        /// The name of the node that listens there.
        actual: String,
    },
    /// Two running nodes have this name.
    Duplicate(String),
    /// The cluster has as many members as it can have.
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
    /// Where it accepts peer connections.
    pub address: SocketAddr,
    /// Its share of the keys while it is active, relative to the other weights.
    pub weight: u64,
    /// Whether it owns keys.
    pub state: MemberState,
    /// When it became active, in milliseconds since 1970; zero if it never did.
    pub active_since_ms: u64,
}

/// The stages of a member's life, in order. It receives invalidations in all of them.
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
    /// It is catching up or recovering its cache device, and owns nothing yet.
    Starting,
    /// It owns keys.
    Active,
    /// It owns nothing, and hands its cached data to the new owners.
    Draining,
    /// The same, while it shuts down.
    Leaving,
}
