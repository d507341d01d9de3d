//! The messages of a control connection. All go from the dialer to the acceptor, except `Ack`. A connection first
//! carries the dialer's layout, holds, progress and open events, then `Start`, then its events in order.

use rkyv::{Archive, Deserialize, Serialize};

#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub enum Control {
    /// A packet of the membership protocol.
    Gossip(Vec<u8>),
    /// An event with its number. Each incarnation numbers its events from one.
    Event(u64, Event),
    /// Events follow in order from here.
    Start {
        /// The number of the first event. The receiver has a gap if it has not seen the previous
        /// one.
        next: u64,
        /// The sender's latest event: the receiver has caught up once it has applied it.
        head: u64,
    },
    /// A write with an unknown outcome may still take effect for this many milliseconds.
    Hold(Scope, u32),
    /// The latest events that the sender has received from other nodes.
    Progress(Vec<Progress>),
    /// A digest of the members and weights by which the sender now places keys.
    Placement(u64),
    /// The sender's write-back layout, if it has one.
    Layout(LayoutUse),
    /// A table has a new commit.
    Hint(Hint),
    /// The sender has stopped serving.
    Leave,
    /// The receiver has applied everything up to an event.
    Ack {
        /// The number of that event.
        seen: u64,
        /// The latest purge that the receiver could not make durable, or zero.
        failed_purge: u64,
    },
}

/// A change that all members must apply.
#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub enum Event {
    /// A write is about to be relayed.
    BeginWrite(Scope),
    /// A write has ended. It repeats the scope for receivers that missed the start.
    EndWrite {
        /// The number of its `BeginWrite`.
        begin: u64,
        /// The objects that the write may have changed.
        scope: Scope,
        /// Whether the write may still take effect.
        is_ambiguous: bool,
    },
    /// Purge part of this bucket, and fetch none of that part from peers until `EndPurge`.
    BeginPurge(String, PurgeTarget),
    /// The purge that started with this event has ended.
    EndPurge(u64),
}

/// The objects that a write may change.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Archive, Serialize, Deserialize)]
pub struct Scope {
    pub bucket: String,
    /// `None` means the whole bucket.
    pub keys: Option<Vec<String>>,
}

/// The part of a bucket that is purged.
#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub enum PurgeTarget {
    Key(String),
    Prefix(String),
    Bucket,
}

/// The latest event of an incarnation that a node knows of.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct Progress {
    pub incarnation: u64,
    /// The event's number.
    pub number: u64,
    /// Time since the event was received.
    pub age_ms: u64,
}

/// The write-back layout of a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct LayoutUse {
    /// A digest of the layout's location.
    pub id: [u8; 16],
    /// Whether keys may be dirty; `None` until the node has read the layout.
    pub has_policy: Option<bool>,
}

/// Names a table to refresh from its catalog now.
#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct Hint {
    /// The catalog's name in the configuration.
    pub catalog: String,
    /// The levels of the namespace.
    pub namespace: Vec<String>,
    pub table: String,
}
