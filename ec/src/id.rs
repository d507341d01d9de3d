//! The identifiers that stores, records and the layout share.

use std::fmt;

use serde::{Deserialize, Serialize};

/// A node's store. It is drawn at random when the file is formatted, so a wiped store is another store.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct StoreId(pub u64);

impl fmt::Display for StoreId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:016x}", self.0)
    }
}

/// A log. Write-back's partitions are the lowest numbers.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct StreamId(pub u64);

/// A blob, and the write that staged it. Only the writer of this term can commit it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct BlobId {
    /// The log whose records name it.
    pub stream: StreamId,
    /// The term in which it was staged.
    pub term: u64,
    /// Its number within the term.
    pub number: u64,
}

/// One fragment's share of one stripe.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct ChunkId {
    /// The blob.
    pub blob: BlobId,
    /// The stripe, from zero.
    pub stripe: u32,
    /// The fragment: data first, then parity.
    pub fragment: u8,
}

/// Where a replica or a fragment is.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Holder {
    /// The store, which alone identifies it.
    pub store: StoreId,
    /// The node that had the store. If that node has another one now, this one is lost and not just offline.
    pub node: String,
}
